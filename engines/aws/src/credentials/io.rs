//! The variables, files, commands and HTTP requests that providers of credentials need.

use std::collections::HashMap;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use hyper::body::Bytes;
use hyper::{Request, Response, StatusCode};
use leasehold_core::Clock;
use leasehold_core::kit::http::Pool;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::text::{self, FILE_BYTES_MAX};
use reqsign_core::{CommandExecute, CommandOutput, Error, FileRead, HttpSend, Result, StaticEnv};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::environment::variable;
use crate::error::{causes, excerpt};
use crate::profile::Profile;

/// The minimum timeout of a request to a provider. The instance metadata service has a lower one, because it may be unreachable
/// by design.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);
const IMDS_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The prefixes of STS's error codes for transient failures. STS sends those with status 400, so the status does not identify
/// them.
const TRANSIENT_CODES: [&str; 4] = ["IDPCommunicationError", "Throttl", "RequestThrottled", "RequestTimeout"];

/// Builds the environment that the library's providers see. It adds the profile's settings, because they read no profile, and it
/// leaves out empty variables, because they would treat those as set.
pub(super) fn variables(profile: &Profile) -> StaticEnv {
    let names = env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| name.starts_with("AWS_"));
    let mut envs: HashMap<_, _> =
        names.filter_map(|name| variable(&name).map(|value| (name, value))).collect();
    let is_ipv6 = profile
        .setting("ec2_metadata_service_endpoint_mode")
        .is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
    let metadata =
        profile.setting("ec2_metadata_service_endpoint").map(|url| url.trim_end_matches('/').to_owned());
    for (name, value) in [
        (
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            metadata.or_else(|| is_ipv6.then(|| "http://[fd00:ec2::254]".into())),
        ),
        (
            "AWS_EC2_METADATA_DISABLED",
            variable("AWS_EC2_METADATA_DISABLED").map(|value| value.to_ascii_lowercase()),
        ),
        ("AWS_SESSION_TOKEN", variable("AWS_SESSION_TOKEN").or_else(|| variable("AWS_SECURITY_TOKEN"))),
    ] {
        envs.extend(value.map(|value| (name.to_owned(), value)));
    }
    if envs.contains_key("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        envs.remove("AWS_CONTAINER_AUTHORIZATION_TOKEN");
    }
    StaticEnv { home_dir: env::home_dir(), envs }
}

/// Reads small local files, such as a token, with blocking I/O in the caller's task. It avoids `tokio::fs`, which would panic if
/// no thread can be started.
#[derive(Debug)]
pub(super) struct Files;

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        text::read_bytes(path, FILE_BYTES_MAX)
            .map_err(|e| Error::unexpected(format!("cannot read `{path}`")).with_source(e))
    }
}

/// Runs a profile's `credential_process`, given as a program and its arguments. The arguments that the library passes are
/// ignored, because it splits the command without regard to quotes.
#[derive(Debug)]
pub(super) struct Process(pub(super) Vec<String>);

impl CommandExecute for Process {
    async fn command_execute(&self, _: &str, _: &[&str]) -> Result<CommandOutput> {
        let (program, arguments) =
            self.0.split_first().ok_or_else(|| Error::config_invalid("`credential_process` is empty"))?;
        let run = async {
            let mut command = tokio::process::Command::new(program);
            // A command that is given up is killed, so that it does not run in parallel with the next attempt.
            command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
            let mut child = command.spawn()?;
            let (stdout, stderr) = (output(child.stdout.take()), output(child.stderr.take()));
            tokio::try_join!(child.wait(), stdout, stderr)
        };
        let (status, stdout, stderr) =
            run.await.map_err(|e| Error::unexpected(format!("cannot run `{program}`")).with_source(e))?;
        Ok(CommandOutput { status: status.code().unwrap_or(-1), stdout, stderr })
    }
}

async fn output(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe
        && pipe.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).await? as u64 > FILE_BYTES_MAX
    {
        return Err(io::Error::other("its output is larger than the limit of 1 MiB; check the command"));
    }
    Ok(bytes)
}

/// Sends the requests of the providers of credentials.
#[derive(Debug)]
pub(super) struct HttpSender {
    pool: Pool,
    clock: Arc<dyn Clock>,
    timeout: Duration,
    metadata_timeout: Duration,
    /// The configured endpoint of STS. Requests are redirected to it, because the library's providers know only AWS's own
    /// endpoints.
    sts: Option<String>,
    /// Whether `sts` comes from the endpoint setting for all services. Such a server may not offer STS.
    is_sts_general: bool,
}

impl HttpSender {
    /// `timeout` is the engine's request timeout, from which the providers' timeouts are derived.
    pub(super) fn new(pool: Pool, clock: Arc<dyn Clock>, timeout: Duration, profile: &Profile) -> Self {
        let seconds =
            profile.setting("metadata_service_timeout").and_then(|seconds| seconds.parse::<u16>().ok());
        let configured = Duration::from_secs(seconds.unwrap_or(0).into());
        let (timeout, sts) = (timeout / 3 * 2, profile.endpoint("sts"));
        Self {
            pool,
            clock,
            timeout: timeout.max(TIMEOUT_MIN),
            metadata_timeout: timeout.max(IMDS_TIMEOUT_MIN).max(configured),
            is_sts_general: sts != profile.service_endpoint("sts"),
            sts,
        }
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let failed = |why: String| Error::unexpected(why).set_retryable(true);
        let timeout =
            if request.uri().path().starts_with("/latest/") { self.metadata_timeout } else { self.timeout };
        match self
            .clock
            .in_time(self.clock.now() + timeout, self.pool.send(request, &Attempts::default()))
            .await
        {
            Some(Ok(response)) => Ok(Response::from_parts(response.head, response.body)),
            Some(Err(failure)) => Err(failed(causes(&failure))),
            None => Err(failed("no answer in time".into())),
        }
    }
}

impl HttpSend for HttpSender {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let uri = request.uri();
        let path = uri.path_and_query().filter(|_| uri.host().is_some_and(|host| host.starts_with("sts.")));
        if let Some((sts, path)) = self.sts.as_ref().zip(path) {
            let mut redirected = request.clone();
            *redirected.uri_mut() = format!("{sts}{path}")
                .parse()
                .map_err(|_| Error::config_invalid("the STS endpoint is not a URL"))?;
            let response = mark_transient(self.send(redirected).await?);
            // A request with a web identity falls back to AWS's own STS, if the endpoint for all services turns out not to offer
            // STS.
            let may_fall_back =
                self.is_sts_general && request.body().starts_with(b"Action=AssumeRoleWithWebIdentity");
            let lacks_sts = response.status().is_client_error()
                && !String::from_utf8_lossy(response.body()).contains("<ErrorResponse");
            if !(may_fall_back && lacks_sts) {
                return Ok(response);
            }
        }
        self.send(request).await.map(mark_transient)
    }
}

/// Rewrites a transient failure as a 503 with a plain-text body, because that is the only response that all of the library's
/// providers treat as transient.
fn mark_transient(mut response: Response<Bytes>) -> Response<Bytes> {
    let (status, text) = (response.status(), String::from_utf8_lossy(response.body()));
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
    if matches!(status.as_u16(), 408 | 429 | 500..)
        || TRANSIENT_CODES.iter().any(|start| code.starts_with(start))
    {
        *response.body_mut() =
            format!("the provider responded with {status} {}", excerpt(code.as_bytes())).into();
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}
