//! Runs a credential plug-in: the `exec` command that the kubeconfigs of EKS, GKE and AKS use to get credentials.

use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use jiff::Timestamp;
use leasehold_core::system::{MORE_DESCRIPTORS, is_out_of_descriptors};
use leasehold_core::url::format_duration;
use leasehold_core::{Env, Error, ErrorKind, Result, text};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::process::{ChildStderr, Command};
use tokio::sync::watch;

use super::tls::Pem;
use crate::error::{excerpt, invalid};

/// How long a plug-in may run.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// How long to wait for the rest of a failed plug-in's stderr.
const STDERR_GRACE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Plugin {
    pub(super) command: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    pub(super) install_hint: Option<String>,
}

/// A plug-in's credentials.
pub(super) struct Issued {
    pub(super) token: Option<String>,
    pub(super) identity: Option<(Pem, Pem)>,
    /// How long the credentials are valid; `None` if they are valid until the server rejects them.
    pub(super) lifetime: Option<Duration>,
}

impl Plugin {
    /// Runs the plug-in, and parses its credentials. Errors never quote its standard output, which contains the secrets.
    pub(super) async fn run(&self, env: &Env, timeout: Duration) -> Result<Issued> {
        let name = format!("the credential plug-in `{}`", self.command.display());
        let (sender, mut stderr) = watch::channel(Vec::new());
        let output = env.clock.in_time(env.now() + timeout, self.output(sender)).await.ok_or_else(|| {
            let (limit, words) = (format_duration(timeout), excerpt(&stderr.borrow()));
            let message =
                format!("{name} did not finish within {limit}; if it waits for a login, run kubectl first");
            let error = Error::new(ErrorKind::Unavailable, "connect", message);
            if words.is_empty() { error } else { error.with("stderr", words) }
        })?;
        let (status, stdout) = output.map_err(|why| {
            let hint = excerpt(
                self.install_hint.as_deref().unwrap_or("install it, or correct its `command`").as_bytes(),
            );
            let hint = if is_out_of_descriptors(&why) { MORE_DESCRIPTORS } else { &hint };
            invalid(format!("cannot run {name}: {why}; {hint}"))
        })?;
        let denied = |message: String| Error::new(ErrorKind::Denied, "connect", message);
        if stdout.len() as u64 > OUTPUT_BYTES_MAX {
            return Err(denied(format!(
                "{name} printed more than {} MiB; check its `args`",
                OUTPUT_BYTES_MAX >> 20
            )));
        }
        if !status.success() {
            let ended = async { while stderr.changed().await.is_ok() {} };
            env.clock.in_time(env.now() + STDERR_GRACE, ended).await;
            let words = excerpt(&stderr.borrow());
            return Err(denied(format!("{name} failed ({status}): {words}; check that kubectl can log in")));
        }
        parse(&stdout, Duration::from_micros(env.clock.wall_micros())).ok_or_else(|| {
            denied(format!(
                "{name} did not print a valid `ExecCredential` with a token or a client certificate; check its `args`"
            ))
        })
    }

    /// Runs the plug-in, and returns its status and standard output. This does not wait for stderr to close, because a browser
    /// or a daemon that the plug-in has started may keep it open.
    async fn output(&self, stderr: watch::Sender<Vec<u8>>) -> io::Result<(ExitStatus, Vec<u8>)> {
        let mut command = Command::new(&self.command);
        command.args(&self.arguments).envs(self.variables.iter().cloned()).kill_on_drop(true);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if let Some(pipe) = child.stderr.take() {
            tokio::spawn(drain(pipe, stderr));
        }
        let mut stdout = Vec::new();
        if let Some(pipe) = child.stdout.take() {
            pipe.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut stdout).await?;
        }
        Ok((child.wait().await?, stdout))
    }
}

/// Publishes the first 4 KiB of stderr in `start`. It reads and discards the rest, so that the writers neither block nor get
/// SIGPIPE.
async fn drain(mut pipe: ChildStderr, start: watch::Sender<Vec<u8>>) {
    let mut buffer = [0; 4096];
    while let Ok(read @ 1..) = pipe.read(&mut buffer).await {
        start.send_modify(|start| start.extend(&buffer[..read.min(buffer.len() - start.len())]));
    }
}

/// Parses an `ExecCredential`. `now` is the time since 1970.
fn parse(output: &[u8], now: Duration) -> Option<Issued> {
    let json: Value = serde_json::from_str(&text::decode(output).ok()?).ok()?;
    let text = |key| json["status"][key].as_str().filter(|text| !text.is_empty());
    let pem = |key| text(key).map(|text| Pem::Data(text.into()));
    let (token, identity) =
        (text("token").map(str::to_owned), pem("clientCertificateData").zip(pem("clientKeyData")));
    let lifetime = match text("expirationTimestamp") {
        Some(time) => Some(
            Duration::try_from(time.parse::<Timestamp>().ok()?.as_duration())
                .unwrap_or_default()
                .saturating_sub(now),
        ),
        None => None,
    };
    (token.is_some() || identity.is_some()).then_some(Issued { token, identity, lifetime })
}
