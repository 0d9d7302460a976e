//! A bucket in memory. It records every request, and can give responses that the stores available for testing never give.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold_testkit::mock::{HttpMock, Request, Response, header, response, response_with};

pub(crate) struct Mock {
    pub(crate) server: HttpMock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The version and the text of each path.
    objects: HashMap<String, (usize, String)>,
    writes: usize,
    /// Further headers for every response that is not scripted.
    pub(crate) headers: Vec<(&'static str, String)>,
    /// The name of a condition header that the mock ignores, as a faulty store would.
    pub(crate) ignored: &'static str,
    /// If set, `If-Match` matches only if the version is enclosed in this text instead of in double quotes.
    pub(crate) quote: Option<&'static str>,
    pub(crate) is_read_only: bool,
}

impl Mock {
    pub(crate) fn start() -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        Self { server: HttpMock::start(move |request| shared.lock().unwrap().respond(&request)), state }
    }

    pub(crate) fn url(&self) -> String {
        format!(
            "s3://key:secret@bucket/app?region=eu-central-1&timeout=60s&endpoint=http://{}",
            self.server.addr()
        )
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The methods of the requests since the last call.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.server.take_requests().iter().map(|request| request.method().to_string()).collect()
    }

    /// The next request gets this error, and is not applied.
    pub(crate) fn refuse(&self, status: u16, code: &str) {
        self.server.reply(response(status, error(code)));
    }
}

/// The body of an error response.
pub(crate) fn error(code: &str) -> String {
    format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>so it says</Message></Error>")
}

impl State {
    fn respond(&mut self, request: &Request) -> Response {
        let (status, version, body) = self.apply(request);
        let etag = version.map(|version| ("etag", format!("\"{version}\"")));
        let headers = self.headers.iter().chain(&etag).map(|(name, value)| (*name, value.as_str()));
        response_with(status, &headers.collect::<Vec<_>>(), body)
    }

    /// Returns the status, the version and the body.
    fn apply(&mut self, request: &Request) -> (u16, Option<usize>, String) {
        let path = request.uri().to_string();
        let condition = |name: &str| header(request, name).filter(|_| name != self.ignored);
        let (must_be_new, expected) = (condition("if-none-match").is_some(), condition("if-match"));
        let quote = self.quote.unwrap_or("\"");
        match (request.method().as_str(), self.objects.get(&path)) {
            ("GET", Some((version, text))) => (200, Some(*version), text.clone()),
            ("GET", None) => (404, None, error("NoSuchKey")),
            _ if self.is_read_only => (403, None, error("AccessDenied")),
            (_, None) if expected.is_some() => (404, None, error("NoSuchKey")),
            (_, Some((version, _)))
                if must_be_new || expected.is_some_and(|etag| etag != format!("{quote}{version}{quote}")) =>
            {
                (412, None, error("PreconditionFailed"))
            }
            _ => {
                self.writes += 1;
                self.objects.insert(path, (self.writes, request.body().clone()));
                (200, Some(self.writes), String::new())
            }
        }
    }
}
