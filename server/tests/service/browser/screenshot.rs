//! The colour schemes, and the picture in `docs/service.md`.

use serde_json::json;

use super::{Page, Waiters, hold};
use crate::support::Service;

/// Replaces the history in each overview with an example, because a real one takes ten minutes.
const EXAMPLE_HISTORY: &str = "{
    const parse = Response.prototype.json;
    Response.prototype.json = async function () {
        const answer = await parse.call(this);
        if (answer.history) answer.history.samples = Array.from({length: 119}, (_, index) => {
            const peak = (at, width) => Math.exp(-(((index - at) / width) ** 2));
            const waiters = Math.round(2 + 24 * peak(62, 9) + 6 * peak(122, 16) + Math.sin(index / 3) + (index * 7 % 5) / 3);
            return {age_ms: 595000 - 5000 * index, waiters, contended: Math.ceil(waiters / 4)};
        });
        return answer;
    };
}";

/// The visible texts whose contrast is below the 4.5 of WCAG AA.
const FAINT_TEXTS: &str = "(() => {
    const luminance = (colour) => colour.match(/[\\d.]+/g).slice(0, 3).map(value => ((value / 255 + 0.055) / 1.055) ** 2.4)
        .reduce((sum, value, index) => sum + value * [0.2126, 0.7152, 0.0722][index], 0.05);
    const background = (node) => getComputedStyle(node).backgroundColor.startsWith('rgba')
        ? background(node.parentElement) : getComputedStyle(node).backgroundColor;
    const ratio = (node) => luminance(getComputedStyle(node).color) / luminance(background(node));
    return [...document.querySelectorAll('body *')]
        .filter(node => node.checkVisibility() && node.textContent && Math.max(ratio(node), 1 / ratio(node)) < 4.5)
        .map(node => node.textContent);
})()";

/// With `LEASEHOLD_SCREENSHOT=FILE`, it also writes the picture.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn text_has_enough_contrast_in_light_and_dark() {
    let service = Service::start().await;
    let (http, mut waiters) = (&service.http, Waiters::default());
    let locks = [
        ("billing/invoices/2026-12", json!({"owner": "billing-2:4121", "ttl_ms": 900_000}), 0),
        ("catalog/search-index", json!({"owner": "search-1:880", "mode": "read", "ttl_ms": 300_000}), 0),
        ("catalog/search-index", json!({"owner": "search-2:912", "mode": "read"}), 0),
        ("deploy/production", json!({"owner": "ci-runner-7:2250", "payload": "release 4.18.2"}), 1),
        ("inventory/sku-20417", json!({"owner": "checkout-5:311", "ttl_ms": 240_000}), 6),
        ("inventory/sku-88302", json!({"owner": "checkout-1:298", "ttl_ms": 240_000}), 2),
        ("leader/scheduler", json!({"owner": "scheduler-0:17", "ttl_ms": 360_000}), 0),
        ("video/encoders", json!({"owner": "media-3:5530", "of": 8, "permits": 3, "ttl_ms": 1_800_000}), 0),
    ];
    for (name, request, waiting) in locks {
        hold(http, name, request).await;
        (0..waiting).for_each(|index| waiters.add(http, name, &format!("checkout-{index}:304")));
    }
    let page = Page::at("about:blank");
    page.devtools("Page.addScriptToEvaluateOnNewDocument", json!({"source": EXAMPLE_HISTORY}));
    page.open(&format!("http://{}/", service.address));
    page.shows(".totals dd", &["7", "8", "9", "3", "0"]);
    if let Some(file) = std::env::var_os("LEASEHOLD_SCREENSHOT") {
        page.shows_match("#locks .since", r" 1\ds$");
        std::fs::write(file, page.screenshot()).unwrap();
    }
    page.click("[data-key='deploy/production'] .name");
    page.shows("#details .payload", &["release 4.18.2"]);
    page.click("#holders .unlock");
    let backgrounds = ["light", "dark"].map(|scheme| {
        let feature = json!({"name": "prefers-color-scheme", "value": scheme});
        page.devtools("Emulation.setEmulatedMedia", json!({"features": [feature]}));
        assert_eq!(page.eval(FAINT_TEXTS), json!([]), "{scheme}");
        page.eval("getComputedStyle(document.body).backgroundColor")
    });
    assert_ne!(backgrounds[0], backgrounds[1]);
    page.assert_clean();
}
