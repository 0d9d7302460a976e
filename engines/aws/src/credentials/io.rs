//! The files, commands and HTTP requests that providers of credentials need.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Request, Response, Uri};
use leasehold_core::Clock;
use leasehold_core::kit::http::Pool;
use leasehold_core::kit::retry::Attempts;
use reqsign_core::{CommandExecute, CommandOutput, Error, FileRead, HttpSend, Result};

use crate::error::causes;
use crate::variable;

/// The value of `AWS_ENDPOINT_URL_SERVICE`, without a trailing slash.
pub(super) fn service_endpoint(service: &str) -> Option<String> {
    variable(&format!("AWS_ENDPOINT_URL_{service}")).map(|url| url.trim_end_matches('/').to_owned())
}

/// Reads small local files, such as a token, in the caller's task. `tokio::fs` would panic if no thread can start.
#[derive(Debug)]
pub(super) struct Files;

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        std::fs::read(path).map_err(|e| Error::unexpected("failed to read file").with_source(e))
    }
}

/// Runs a profile's `credential_process`, given as program and arguments. The provider's own split ignores quotes.
#[derive(Debug)]
pub(super) struct Process(pub(super) Vec<String>);

impl CommandExecute for Process {
    async fn command_execute(&self, _: &str, _: &[&str]) -> Result<CommandOutput> {
        let (program, arguments) =
            self.0.split_first().ok_or_else(|| Error::config_invalid("`credential_process` is empty"))?;
        // An abandoned command is killed, or the next would run beside it.
        let output = tokio::process::Command::new(program).args(arguments).kill_on_drop(true).output().await;
        let output =
            output.map_err(|e| Error::unexpected(format!("cannot run `{program}`")).with_source(e))?;
        let status = output.status.code().unwrap_or(-1);
        Ok(CommandOutput { status, stdout: output.stdout, stderr: output.stderr })
    }
}

/// Sends the requests of the providers of credentials.
#[derive(Debug)]
pub(super) struct Plain {
    pub(super) pool: Pool,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) timeout: Duration,
}

impl HttpSend for Plain {
    async fn http_send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>> {
        let failed = |why: String| Error::unexpected(why).set_retryable(true);
        if let Some(url) = sts_override(request.uri()) {
            *request.uri_mut() = url.parse().map_err(|_| failed("the STS endpoint is not a URL".into()))?;
        }
        let until = self.clock.now() + self.timeout;
        match self.clock.in_time(until, self.pool.send(request, &Attempts::default())).await {
            Some(Ok(response)) => Ok(Response::from_parts(response.head, response.body)),
            Some(Err(failure)) => Err(failed(causes(&failure))),
            None => Err(failed("no answer in time".into())),
        }
    }
}

/// Where the environment redirects a request to STS; the providers only know AWS's own endpoints.
fn sts_override(uri: &Uri) -> Option<String> {
    let path =
        uri.path_and_query().filter(|_| uri.host().is_some_and(|host| host.starts_with("sts.")))?.as_str();
    // A web identity keeps working where `AWS_ENDPOINT_URL` points to a server that has no STS.
    let general = || variable("AWS_ENDPOINT_URL").filter(|_| path.contains("Action=AssumeRole&"));
    Some(format!("{}{path}", service_endpoint("STS").or_else(general)?.trim_end_matches('/')))
}
