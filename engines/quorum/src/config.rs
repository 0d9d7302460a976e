//! A quorum's settings, and the validation of its nodes.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::{Engine, Error, ErrorKind, Result};

use crate::rules::Rules;

/// The maximum number of nodes in a quorum.
// Sets of nodes, such as those whose replies are ready, are stored as the bits of a `u64`.
pub const NODES_MAX: usize = u64::BITS as usize;
/// The smallest quorum that tolerates a node failure.
const NODES_MIN: usize = 3;
/// The upper limit of the default node timeout.
const TIMEOUT_MAX: Duration = Duration::from_millis(200);
/// The lower limit of the default node timeout, which allows for a round trip to another site.
const TIMEOUT_MIN: Duration = Duration::from_millis(20);

/// How requests are sent to the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Order {
    /// In parallel: an uncontended lock takes one round trip to the slowest node of the majority.
    #[default]
    Together,
    /// In sequence, as in the original description of Redlock: each node after the previous one has answered or timed
    /// out. A lock takes one round trip for each node, and its lease runs meanwhile.
    OneByOne,
}

impl FromStr for Order {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "together" => Ok(Self::Together),
            "one-by-one" => Ok(Self::OneByOne),
            _ => Err(refuse(
                ErrorKind::InvalidInput,
                format!("unknown order `{text}`; use `ask=together` or `ask=one-by-one`"),
            )),
        }
    }
}

/// The settings of a quorum.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// How requests are sent to the nodes.
    pub order: Order,
    /// How long to wait for one node. It should be several times the round trip to the farthest node, and much less
    /// than the TTL, because the lease runs during the wait. By default a twentieth of the TTL, but at
    /// least 20 ms and at most 200 ms.
    pub timeout: Option<Duration>,
    /// Warnings to add to [`EngineInfo::warnings`](leasehold_core::EngineInfo::warnings), such as those about the URL.
    pub warnings: Vec<Finding>,
    /// Findings about the set of nodes, to add to those of [`Engine::examine`].
    pub findings: Vec<Finding>,
    /// The algorithm's safety rules. Only the simulator changes them, to inject bugs and check that it detects them.
    #[doc(hidden)]
    pub rules: Rules,
}

impl Config {
    /// Sets how requests are sent to the nodes.
    #[must_use]
    pub fn order(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// Sets how long to wait for one node.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// How long to wait for one node's reply about a claim with this TTL.
    pub(crate) fn node_timeout(&self, ttl: Duration) -> Duration {
        self.timeout.unwrap_or_else(|| (ttl / 20).clamp(TIMEOUT_MIN, TIMEOUT_MAX).min(ttl / 2))
    }
}

fn refuse(kind: ErrorKind, message: String) -> Error {
    Error::new(kind, "connect", message)
}

/// Returns an error if the nodes cannot form a quorum, and warnings if the set of nodes is valid but not
/// recommended.
pub(crate) fn check(nodes: &[(String, Arc<dyn Engine>)]) -> Result<Vec<Finding>> {
    let count = nodes.len();
    if count < NODES_MIN {
        return Err(refuse(
            ErrorKind::InvalidInput,
            format!(
                "a quorum needs at least {NODES_MIN} nodes to tolerate a failure, not {count}; list {NODES_MIN} or 5 \
                 independent nodes, or connect to a single server"
            ),
        ));
    }
    if count > NODES_MAX {
        return Err(refuse(
            ErrorKind::InvalidInput,
            format!("a quorum has at most {NODES_MAX} nodes, not {count}; 5 nodes tolerate 2 failures"),
        ));
    }
    for (at, (label, engine)) in nodes.iter().enumerate() {
        if nodes[..at].iter().any(|(other, same)| other == label || Arc::ptr_eq(same, engine)) {
            return Err(refuse(
                ErrorKind::InvalidInput,
                format!("the node `{label}` is listed twice and would have two votes; list each node once"),
            ));
        }
        let info = engine.info();
        if !info.raise {
            return Err(refuse(
                ErrorKind::Unsupported,
                format!(
                    "the node `{label}` cannot be part of a quorum: the engine `{}` does not accept proposed tokens",
                    info.engine
                ),
            ));
        }
    }
    Ok(even_size(count).into_iter().collect())
}

/// Returns a warning if the number of nodes is even.
pub(crate) fn even_size(count: usize) -> Option<Finding> {
    count.is_multiple_of(2).then(|| {
        let message = format!("{count} nodes tolerate no more failures than {}", count - 1);
        Finding::new("replication", Severity::Warning, message, "add a node or remove one")
    })
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Env, Memory};

    use super::*;

    fn nodes(labels: &[&str]) -> Vec<(String, Arc<dyn Engine>)> {
        let memory = || -> Arc<dyn Engine> { Arc::new(Memory::new(Env::system())) };
        labels.iter().map(|label| ((*label).to_owned(), memory())).collect()
    }

    #[test]
    fn invalid_configurations_are_refused_with_a_remedy() {
        let mut same = nodes(&["a", "b", "c"]);
        same[2].1 = Arc::clone(&same[0].1);
        let refused = |nodes: &[(String, Arc<dyn Engine>)]| check(nodes).unwrap_err().to_string();
        insta::assert_debug_snapshot!([
            refused(&nodes(&["a", "b"])),
            refused(&nodes(&["a", "b", "a"])),
            refused(&same),
            check(&nodes(&["a", "b", "c", "d"])).unwrap()[0].to_string(),
            "at-once".parse::<Order>().unwrap_err().to_string(),
        ]);
        assert_eq!(check(&nodes(&["a", "b", "c", "d", "e"])).unwrap(), []);
    }

    #[test]
    fn the_default_node_timeout_is_a_bounded_fraction_of_the_ttl() {
        let timeout = |ms| Config::default().node_timeout(Duration::from_millis(ms)).as_millis();
        assert_eq!([30_000, 1000, 100, 20].map(timeout), [200, 50, 20, 10]);
    }
}
