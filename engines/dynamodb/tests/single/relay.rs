//! A proxy between an engine and a server. It records requests, and can drop, delay or replace responses.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::clock::{BootClock, Clock};
use leasehold_testkit::mock::{HttpMock, Request, Response, forward, header, response};
use serde_json::{Value, json};

pub(crate) struct Relay {
    mock: HttpMock,
    server: SocketAddr,
    faults: Arc<Mutex<Faults>>,
}

/// What happens to the server's responses.
#[derive(Default)]
struct Faults {
    /// The operations whose next response is lost.
    lose: VecDeque<String>,
    latency: Duration,
    /// The `Date` header that replaces the server's.
    date: Option<String>,
}

impl Relay {
    pub(crate) fn before(server: SocketAddr) -> Self {
        let faults = Arc::<Mutex<Faults>>::default();
        let shared = Arc::clone(&faults);
        let mock = HttpMock::start_async(move |request| relay(server, request, Arc::clone(&shared)));
        Self { mock, server, faults }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.mock.addr()
    }

    /// The operations of the requests since the last call.
    pub(crate) fn take_operations(&self) -> Vec<String> {
        self.mock.take_requests().iter().map(operation).collect()
    }

    /// Sends the requests since the last call of `take_operations` again, as if they arrived after their retries.
    pub(crate) async fn repeat(&self) {
        for request in self.mock.take_requests() {
            forward(self.server, request).await.unwrap();
        }
    }

    /// The server applies the next such operation, and the connection breaks before the response.
    pub(crate) fn lose_answer_to(&self, operation: &str) {
        self.faults.lock().unwrap().lose.push_back(operation.to_owned());
    }

    /// The next request is not forwarded, and gets this error.
    pub(crate) fn refuse_with(&self, error: &str) {
        self.reply_with(400, &refusal(error));
    }

    /// The next request is not forwarded, and gets this response.
    pub(crate) fn reply_with(&self, status: u16, body: &impl ToString) {
        self.mock.reply(response(status, body.to_string()));
    }

    /// Forwards this many requests before a response that is queued after this call.
    pub(crate) fn forward(&self, requests: usize) {
        self.mock.pass(requests);
    }

    /// Holds back every response for this long.
    pub(crate) fn set_latency(&self, latency: Duration) {
        self.faults.lock().unwrap().latency = latency;
    }

    /// Replaces the `Date` header of every response.
    pub(crate) fn set_date(&self, date: &str) {
        self.faults.lock().unwrap().date = Some(date.to_owned());
    }
}

/// The body of an error response.
pub(crate) fn refusal(code: &str) -> Value {
    json!({ "__type": format!("com.amazonaws.dynamodb.v20120810#{code}"), "message": "so it says" })
}

fn operation(request: &Request) -> String {
    let target = header(request, "x-amz-target").unwrap_or_default();
    target.rsplit('.').next().unwrap_or_default().to_owned()
}

async fn relay(server: SocketAddr, request: Request, faults: Arc<Mutex<Faults>>) -> Option<Response> {
    let (is_lost, latency, date) = {
        let mut faults = faults.lock().unwrap();
        let is_lost = faults.lose.front() == Some(&operation(&request)) && faults.lose.pop_front().is_some();
        (is_lost, faults.latency, faults.date.clone())
    };
    let mut response = forward(server, request).await.ok().filter(|_| !is_lost)?;
    if let Some(date) = date {
        response.headers_mut().insert("date", date.parse().unwrap());
    }
    BootClock.sleep_until(BootClock.now() + latency).await;
    Some(response)
}
