//! The public engine: how it connects, and what it guarantees.

use std::sync::LazyLock;
use std::time::Duration;

use leasehold_core::engine::{ClockKind, Durability, EngineInfo, Reach, TokensRise, Wakeups};
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;
use leasehold_core::kit::ordered::Ordered;
use leasehold_core::url::warning;
use leasehold_core::{Env, ErrorKind, Result};
use serde_json::Value;

use crate::config::Config;
use crate::connection::client::Http;
use crate::connection::transport::{Kind, Request};
use crate::connection::{api, checks};
use crate::error;
use crate::queue::state::Inner;
use crate::store::Kv;

/// The Consul engine; [`open`] creates it.
pub type Consul = Ordered<Kv>;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("consul");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    info.clock = ClockKind::Session;
    info.wakeups = Wakeups::Push;
    info.ttl_min = Duration::from_secs(10);
    info.ttl_max = Duration::from_secs(24 * 3600);
    // Each distinct TTL needs its own session, so TTLs are rounded to whole seconds.
    info.ttl_step = Duration::from_secs(1);
    info.batch_max = 1000;
    info.shared = true;
    info.orders_foreign = true;
    info.shared_fate = true;
    info.session_per_ttl = true;
    // Consul ends a session between once and twice its TTL after the last heartbeat.
    info.dead_ttls = 2;
    info.tokens_rise = TokensRise::Consensus;
    info
});

/// The engine's features and guarantees on a cluster.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Connects to the first server that answers, and checks whether it belongs to a cluster.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for an unusable token or certificate file, or a failed TLS handshake; [`ErrorKind::Unavailable`] if no
/// server answers. A missing leader or an unknown token is reported by the first request for a lock.
///
/// # Panics
/// Outside of a tokio runtime.
///
/// # Cancel safety
/// If the future is dropped, its connections close within the timeout.
pub async fn open(mut config: Config, env: Env) -> Result<Consul> {
    let Some(credentials) = config.credentials.take() else { return connect(config, env, false).await };
    let completed = credentials.complete(config.clone());
    let has_new_token = completed.token != config.token;
    match connect(completed, env.clone(), has_new_token).await {
        // The variables may be meant for another cluster, and must not break a URL that works without them.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Denied) => {
            let names = credentials.names();
            config.warnings.push(warning(
                format!("connected without {names}, because of this error: {error}"),
                "unset them if they are not needed",
            ));
            connect(config, env, false).await.map_err(|_| error.with("environment", names))
        }
        opened => opened,
    }
}

async fn connect(mut config: Config, env: Env, check_token: bool) -> Result<Consul> {
    let http = Http::new(&config, env.clone())?;
    let peers = api::peers("connect", &http, &config).await?;
    // Only an unknown token fails here. Any other failure is reported by the first request for a lock.
    if check_token && let Ok(answer) = http.call(Kind::Read, Request::get("acl/token/self")).await {
        if error::is_unknown_token(&error::body_text(&answer)) {
            return Err(error::refused("connect", &answer));
        }
        config.warnings.extend(namespace_warning(&answer.body).filter(|_| config.ns.is_none()));
    }
    let mut info = INFO.clone();
    info.warn(config.warnings.clone());
    if peers.len() == 1 {
        single_server(&mut info, &http, config.dc.as_deref()).await;
    }
    Ok(Ordered::new(Kv(Inner::new(&config, info, http, env.clone())), env))
}

/// Warns if the token belongs to a namespace. Consul Enterprise takes the namespace from the token, so a token from the
/// environment can make the same URL refer to different locks.
fn namespace_warning(token: &[u8]) -> Option<Finding> {
    let token: Value = serde_json::from_slice(token).ok()?;
    let namespace = token["Namespace"].as_str().filter(|namespace| !matches!(*namespace, "" | "default"))?;
    Some(warning(
        format!(
            "the token from the environment puts the locks into the namespace `{namespace}`, where clients without it do not see them"
        ),
        "write `ns=` in the engine URL",
    ))
}

/// Lowers the guarantees to those of a single server.
async fn single_server(info: &mut EngineInfo, http: &Http, dc: Option<&str>) {
    info.tokens_rise = TokensRise::WithData;
    let agent = http.call(Kind::Read, Request::get("agent/self")).await;
    let agent = agent.ok().and_then(|answer| serde_json::from_slice::<Value>(&answer.body).ok());
    let (durability, finding) = checks::single_server(agent.and_then(|agent| checks::dev_mode(&agent, dc)));
    info.durability = durability;
    info.warn(Some(finding).filter(|finding| finding.severity >= Severity::Warning));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only Consul Enterprise has namespaces, so this cannot be tested against a test server.
    #[test]
    fn a_token_of_another_namespace_causes_a_warning() {
        assert!(namespace_warning(br#"{"Namespace":"team"}"#).unwrap().message.contains("`team`"));
        for same in [r#"{"Namespace":"default"}"#, "{}", "ACL support disabled"] {
            assert_eq!(namespace_warning(same.as_bytes()), None, "{same}");
        }
    }
}
