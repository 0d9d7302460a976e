//! The dashboard at `/`. The static files in `page/` need no bearer token; they fetch their data from [`overview`] and the API.
//! [`locks`] and [`jobs`] build the overview's tables.

mod claims;
mod jobs;
mod locks;
mod overview;
mod paging;

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderName, header};
use axum::routing::get;

use crate::service::Service;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, content type and text of each file.
const FILES: [(&str, &str, &str); 14] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/dashboard/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/dashboard/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/dashboard/api.js", SCRIPT, include_str!("page/api.js")),
    ("/dashboard/app.js", SCRIPT, include_str!("page/app.js")),
    ("/dashboard/chart.js", SCRIPT, include_str!("page/chart.js")),
    ("/dashboard/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/dashboard/engine.js", SCRIPT, include_str!("page/engine.js")),
    ("/dashboard/format.js", SCRIPT, include_str!("page/format.js")),
    ("/dashboard/jobs.js", SCRIPT, include_str!("page/jobs.js")),
    ("/dashboard/locks.js", SCRIPT, include_str!("page/locks.js")),
    ("/dashboard/rows.js", SCRIPT, include_str!("page/rows.js")),
    ("/dashboard/unlock.js", SCRIPT, include_str!("page/unlock.js")),
    ("/dashboard/view.js", SCRIPT, include_str!("page/view.js")),
];

/// The content security policy. It forbids inline code, resources from other origins, framing, and assigning strings as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

pub(crate) fn routes() -> Router<Arc<Service>> {
    let mut router = Router::new().route("/dashboard/overview", get(overview::overview));
    for (path, content_type, text) in FILES {
        router =
            router.route(path, get(async move || (HEADERS, [(header::CONTENT_TYPE, content_type)], text)));
    }
    router
}
