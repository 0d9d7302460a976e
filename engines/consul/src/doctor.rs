//! The checks of `leasehold doctor`: whether all addresses of the URL belong to one cluster, and the servers' health,
//! the token's permissions and other clients' prefixes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use hyper::StatusCode;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::failover::resolve;
use leasehold_core::{ErrorKind, Result};
use serde_json::Value;

use crate::config::Config;
use crate::config::address::Address;
use crate::connection::access::probe;
use crate::connection::api::{self, NODE};
use crate::connection::checks;
use crate::connection::client::Http;
use crate::connection::transport::{Kind, Request};
use crate::error;
use crate::queue::state::Inner;

const OPERATION: &str = "examine";
/// How long a new session may take to create its notification key.
const KEY_CREATION_WAIT: Duration = Duration::from_secs(1);

impl Inner {
    pub(crate) async fn examine(&self) -> Result<Vec<Finding>> {
        let config = &self.config;
        let voters = api::peers(OPERATION, &self.api.http, config).await?.len();
        let agent = self.get("agent/self").await?;
        let mut findings = config.warnings.clone();
        let dev_mode = checks::dev_mode(&agent, config.dc.as_deref());
        findings.push(match voters {
            1 => checks::single_server(dev_mode).1,
            _ => checks::health(&self.get("operator/autopilot/health").await?, voters),
        });
        findings.extend(checks::persistence(dev_mode));
        findings.extend(self.check_addresses().await);
        findings.extend(checks::limits(&agent, self.info.ttl_min));
        findings.push(checks::lock_delay(config.lock_delay));
        findings.push(Finding::fine("clock", "sessions and tokens do not depend on wall clocks"));
        findings.push(self.check_rights().await?);
        findings.extend(self.check_datacenters().await?);
        findings.push(self.check_prefixes().await?);
        Ok(findings)
    }

    /// Reads a JSON endpoint. Returns `null` if the reply is not JSON, for example because the request was denied.
    async fn get(&self, path: &str) -> Result<Value> {
        let answer = self.api.call(OPERATION, Kind::Read, Request::get(path)).await?;
        Ok(serde_json::from_slice(&answer.body).unwrap_or_default())
    }

    /// Checks that each address can serve, and that all addresses belong to one cluster, which they do if they have
    /// Raft peers in common.
    async fn check_addresses(&self) -> Vec<Finding> {
        let (servers, mut findings, mut clusters) = (&self.config.servers, Vec::new(), Vec::new());
        for server in servers {
            // Call the resolver from this task too. A slow DNS lookup is reported only to the task that receives its
            // result, and the pool resolves names in a task of its own.
            resolve(&server.host, server.port).now_or_never();
        }
        for (server, peers) in
            servers.iter().zip(join_all(servers.iter().map(|server| self.peers_of(server))).await)
        {
            match peers {
                Ok(peers) => clusters.push((server, peers)),
                Err(error) => {
                    let message = format!(
                        "the address {server} cannot serve ({error}), so clients cannot fail over to it"
                    );
                    let remedy = "restore it, or remove it from the engine URL";
                    findings.push(Finding::new("replication", Severity::Warning, message, remedy));
                }
            }
        }
        let Some(((first, peers), others)) = clusters.split_first() else { return findings };
        findings.push(match others.iter().find(|(_, other)| other.is_disjoint(peers)) {
            None => Finding::fine(
                "lock-space",
                "all addresses that answer lead to one cluster, which has a leader",
            ),
            Some((second, _)) => {
                let message = format!(
                    "{first} and {second} belong to different clusters, so two clients can hold the same lock"
                );
                let remedy = "name only the addresses of one datacenter, or set `dc=`";
                Finding::new("lock-space", Severity::Unsafe, message, remedy)
            }
        });
        findings
    }

    /// The Raft peers according to one address. Fails if that address knows no leader.
    async fn peers_of(&self, server: &Address) -> Result<BTreeSet<String>> {
        let config = Config { servers: vec![server.clone()], ..self.config.clone() };
        let http = Http::new(&config, self.env.clone())?;
        let peers = api::peers(OPERATION, &http, &config).await?;
        match http.call(Kind::Read, Request::get("status/leader")).await {
            Ok(answer) if answer.body.trim_ascii() == b"\"\"" => Err(error::no_leader(OPERATION)),
            _ => Ok(peers.into_iter().collect()),
        }
    }

    async fn check_rights(&self) -> Result<Finding> {
        const CHECK: &str = "rights";
        let prefix = &self.config.prefix;
        let needed = [
            ("key", probe(prefix), format!("`key_prefix \"{prefix}\"`")),
            ("session", NODE.to_owned(), "`session_prefix \"\"`".to_owned()),
            ("node", NODE.to_owned(), format!("`node \"{NODE}\"`")),
        ];
        let asked =
            needed.each_ref().map(|(resource, segment, _)| self.api.permission(resource, segment, "write"));
        let answer = self.api.authorize(OPERATION, &asked).await?;
        if answer.body.starts_with(b"ACL support disabled") {
            return Ok(Finding::fine(CHECK, "ACLs are disabled, so every client may lock"));
        }
        if answer.status != StatusCode::OK || !self.api.has_token {
            let why = if self.api.has_token {
                error::body_text(&answer)
            } else {
                "the client has no token".to_owned()
            };
            let message = format!("cannot check the permissions ({why})");
            return Ok(Finding::new(
                CHECK,
                Severity::Unknown,
                message,
                "set `token=` or CONSUL_HTTP_TOKEN to a valid token",
            ));
        }
        let allowed: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let missing: Vec<&str> = needed
            .iter()
            .enumerate()
            .filter(|(at, _)| allowed[at]["Allow"] != true)
            .map(|(_, rule)| &*rule.2)
            .collect();
        Ok(match missing[..] {
            [] => Finding::fine(CHECK, "the token has all permissions that locks need"),
            _ => {
                let remedy = format!("grant it `write` on {}", missing.join(", "));
                Finding::new(
                    CHECK,
                    Severity::Warning,
                    "the token lacks permissions, so some or all locks fail",
                    remedy,
                )
            }
        })
    }

    /// Warns if there are several datacenters and the URL has no `dc=`, because the same URL then refers to different
    /// locks in each datacenter.
    async fn check_datacenters(&self) -> Result<Option<Finding>> {
        const REMEDY: &str = "set `dc=` in the engine URL of all clients";
        if self.config.dc.is_some() {
            return Ok(None);
        }
        let Some(count) = self.get("catalog/datacenters").await?.as_array().map(Vec::len) else {
            let message =
                "cannot list the datacenters, and clients in different ones do not exclude each other";
            return Ok(Some(Finding::new("lock-space", Severity::Unknown, message, REMEDY)));
        };
        Ok((count > 1).then(|| {
            let message = format!(
                "there are {count} datacenters, and clients in different ones do not exclude each other"
            );
            Finding::new("lock-space", Severity::Warning, message, REMEDY)
        }))
    }

    /// Looks for clients that use another prefix. Every leasehold session has a notification key under its client's
    /// prefix, so a session without a key under this prefix belongs to such a client. Starting from the sessions avoids
    /// a scan of all keys.
    async fn check_prefixes(&self) -> Result<Finding> {
        const CHECK: &str = "lock-space";
        let prefix = &self.config.prefix;
        let mut others = match self.sessions_without_key().await {
            Err(error) if error.kind() == ErrorKind::Denied => {
                let remedy =
                    format!("grant the token `read` on `key_prefix \"{prefix}\"` and `session_prefix \"\"`");
                return Ok(Finding::new(
                    CHECK,
                    Severity::Unknown,
                    "cannot check other clients' prefixes",
                    remedy,
                ));
            }
            others => others?,
        };
        if !others.is_empty() {
            self.env.clock.sleep_until(self.env.now() + KEY_CREATION_WAIT).await;
            others = &others & &self.sessions_without_key().await?;
        }
        let Some(session) = others.first() else {
            return Ok(Finding::fine(CHECK, "no visible session of leasehold locks under another prefix"));
        };
        let message = format!(
            "other clients, such as that of the session {session}, lock under another prefix than `{prefix}`, and do not exclude these"
        );
        let remedy = "if they protect the same resources, give all clients the same `prefix`";
        Ok(Finding::new(CHECK, Severity::Warning, message, remedy))
    }

    async fn sessions_without_key(&self) -> Result<BTreeSet<String>> {
        let directory = self.keys.notify_key("");
        self.api.require_read(OPERATION, &directory, None).await?;
        let sessions = self.get(&format!("session/node/{NODE}")).await?;
        let keys = BTreeSet::from_iter(self.api.keys(OPERATION, &directory).await?.0);
        let ids = sessions.as_array().into_iter().flatten().filter_map(|session| session["ID"].as_str());
        Ok(ids
            .filter(|id| !self.claims.has(id) && !keys.contains(&self.keys.notify_key(id)))
            .map(str::to_owned)
            .collect())
    }
}
