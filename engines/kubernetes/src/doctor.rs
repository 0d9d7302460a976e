//! The checks of `leasehold doctor`. Those that need no request also run when the engine is opened, and give the warnings in
//! `EngineInfo`.

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::record::document::Kind;
use leasehold_core::{ErrorKind, Result};

use crate::config::Config;
use crate::connection::Connection;
use crate::error::{self, VERBS};
use crate::record::Lease;
use crate::wire::Call;

/// The checks that need no request.
pub(crate) fn at_open(connection: &Connection, config: &Config) -> Vec<Finding> {
    let (access, namespace) = (connection.access(), &connection.namespace);
    let mut findings = config.warnings.clone();
    let place = format!(
        "the locks are the Leases of the namespace `{namespace}` at {}, from {}",
        access.server, access.source
    );
    findings.push(Finding::fine("lock-space", place));
    if access.tls.is_insecure {
        let message =
            "the API server's certificate is not verified, so another server could get the credentials";
        let remedy = "replace `insecure-skip-tls-verify` with `certificate-authority` in the kubeconfig";
        findings.push(Finding::new("tls", Severity::Warning, message, remedy));
    }
    findings
}

/// Runs all checks, including those of [`at_open`].
pub(crate) async fn all(connection: &Connection, config: &Config) -> Result<Vec<Finding>> {
    let mut findings = at_open(connection, config);
    findings.push(clock(connection).await?);
    let denied = denied_verbs(connection).await;
    let may_create =
        !denied.as_ref().is_ok_and(|denied| denied.contains(&"create") || denied.contains(&"update"));
    findings.push(match denied {
        Ok(denied) => rights(&connection.namespace, &denied),
        Err(error) if error.is_transient() => return Err(error),
        Err(error) => {
            let message = format!("cannot check the permissions on Leases: {error}");
            Finding::new("rights", Severity::Unknown, message, "check them with `kubectl auth can-i --list`")
        }
    });
    if may_create {
        findings.push(creation(connection).await?);
    }
    let (rate, locks) = (config.rate, u64::from(config.rate) * 10);
    findings.push(Finding::fine(
        "limits",
        format!(
            "this client sends at most {rate} requests a second, which renew {locks} locks with a TTL of 30 s"
        ),
    ));
    Ok(findings)
}

async fn clock(connection: &Connection) -> Result<Finding> {
    const SECOND: u64 = 1_000_000;
    let before = connection.env.clock.wall_micros();
    connection.send(&Call::discover()).await?;
    let Some(server) = connection.server_clock().map(|clock| clock.seconds().saturating_mul(SECOND)) else {
        let message = "the responses have no `Date` header, so a try never replaces a crashed holder, and after a Lease is \
                       deleted its tokens depend on the clients' clocks";
        return Ok(Finding::new("clock", Severity::Unknown, message, "let the proxy forward that header"));
    };
    // The header is rounded down to a second.
    let mut finding =
        Finding::clock(before.saturating_sub(SECOND), server, connection.env.clock.wall_micros());
    if finding.severity > Severity::Fine {
        finding.message = format!(
            "the server's clock is about {} s {} this machine's. Takeovers by a try, and the tokens after a Lease is deleted, rely \
             on the server's clock",
            server.abs_diff(before) / SECOND,
            if server > before { "ahead of" } else { "behind" }
        );
    }
    Ok(finding)
}

async fn denied_verbs(connection: &Connection) -> Result<Vec<&'static str>> {
    let mut denied = Vec::new();
    for verb in VERBS {
        let review = connection.send(&Call::review(&connection.namespace, verb)).await?.unwrap_or_default();
        if review["status"]["allowed"] != true {
            denied.push(verb);
        }
    }
    Ok(denied)
}

fn rights(namespace: &str, denied: &[&str]) -> Finding {
    let effect = match denied {
        [] => return Finding::fine("rights", format!("these credentials may {} Leases", VERBS.join(", "))),
        ["list"] => "`ls`, `watch` and `top` fail",
        ["watch"] => "waiters poll every second",
        ["list", "watch"] => "`ls`, `watch` and `top` fail, and waiters poll every second",
        _ => "locking fails",
    };
    let message = format!(
        "these credentials may not {} Leases, so {effect}, except for the `resourceNames` of a rule",
        denied.join(", ")
    );
    Finding::new("rights", Severity::Warning, message, error::grant(namespace, None))
}

/// Creates a Lease as a dry run, because only creating one reveals a missing namespace, a full quota or an admission policy that
/// refuses it.
async fn creation(connection: &Connection) -> Result<Finding> {
    let mut call = Call::put("examine", &connection.namespace, &Lease::new(Kind::Lock, "leasehold-doctor"));
    call.path += "?dryRun=All";
    match connection.send(&call).await {
        Ok(_) => Ok(Finding::fine("namespace", "the namespace exists, and accepts new Leases")),
        Err(error) if error.kind() == ErrorKind::Denied => Ok(Finding::new(
            "namespace",
            Severity::Warning,
            error.to_string(),
            "let the namespace accept new Leases, or name another",
        )),
        Err(error) => Err(error),
    }
}
