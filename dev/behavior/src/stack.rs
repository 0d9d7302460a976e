//! The engine under test and the layers around it, as the command line has them.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use leasehold::url::EngineUrl;
use leasehold::{Engine, Env};
use leasehold_chaos::{Chaos, Plan};

/// A layer around an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layer {
    /// `chaos=SEED`
    Chaos(u64),
    /// `fault-injection`: this applies to the engine's servers, a cluster of three, and does not wrap the engine. One server
    /// after the other is killed, paused or partitioned.
    FaultInjection,
}

impl FromStr for Layer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=').map(|(layer, seed)| (layer, seed.parse())) {
            Some(("chaos", Ok(seed))) => Ok(Self::Chaos(seed)),
            None if text == "fault-injection" => Ok(Self::FaultInjection),
            _ => Err(format!(
                "`{text}` is not a layer; there is `chaos=SEED`, where SEED is a number, and `fault-injection`"
            )),
        }
    }
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chaos(seed) => write!(f, "chaos={seed}"),
            Self::FaultInjection => f.write_str("fault-injection"),
        }
    }
}

/// Which faults a chaos layer may inject.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weather {
    /// Every fault that a client must tolerate.
    Any,
    /// No duplicates of a request after its reply. A duplicate `join` that arrives after its `leave` stays queued for its
    /// TTL. Rule 3 of the contract allows that, but the tests of the other rules cannot wait so long.
    NoLateCopies,
}

/// An engine and the layers around it, the outermost last: `sqlite:temp+chaos=7`. `quorum:5` is a quorum of five memory
/// engines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stack {
    /// An engine URL, except that `sqlite:` is followed by the directory for the tests' databases, or by `temp`. For
    /// `redis:temp`, `redlock:temp` and so on, the suite starts the servers.
    pub(crate) engine: String,
    pub(crate) layers: Vec<Layer>,
}

impl FromStr for Stack {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A scheme may have a `+` in it: `redis+cluster:`.
        let scheme = text.find(':').unwrap_or(0);
        let (engine, layers) = text.split_at(text[scheme..].find('+').map_or(text.len(), |at| scheme + at));
        let engine = engine.to_owned();
        EngineUrl::parse(&engine).map_err(|e| e.to_string())?;
        Ok(Self { engine, layers: layers.split('+').skip(1).map(str::parse).collect::<Result<_, _>>()? })
    }
}

impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.engine)?;
        self.layers.iter().try_for_each(|layer| write!(f, "+{layer}"))
    }
}

/// Adds an option, such as `timeout=1s`, to an engine's URL.
pub(crate) fn with_option(url: &str, option: &str) -> String {
    format!("{url}{}{option}", if url.contains('?') { '&' } else { '?' })
}

impl Stack {
    /// The engine's scheme.
    pub(crate) fn scheme(&self) -> &str {
        self.engine.split_once(':').map_or("", |(scheme, _)| scheme)
    }

    /// Whether the engine is the routing engine.
    pub(crate) fn is_routed(&self) -> bool {
        self.scheme().starts_with("tiers")
    }

    /// Whether the engine is the record engine on a table in memory, which only the suite can open.
    pub(crate) fn is_record(&self) -> bool {
        self.scheme() == "record"
    }

    /// Whether the engine is a client of the lock service.
    pub(crate) fn is_service(&self) -> bool {
        self.scheme().starts_with("service") || self.scheme().starts_with("leasehold")
    }

    /// Whether faults are injected, into the requests or into the servers.
    pub(crate) fn has_faults(&self) -> bool {
        !self.layers.is_empty()
    }

    /// Whether its servers are under fault injection.
    pub(crate) fn has_server_faults(&self) -> bool {
        self.layers.contains(&Layer::FaultInjection)
    }

    /// A short name for tests and files, such as `sqlite+chaos`. It tells external servers apart, because fewer tests can
    /// run on servers that the suite has not started.
    pub(crate) fn label(&self) -> String {
        let url = if self.engine.contains("://") { "-url" } else { "" };
        let layers = self.layers.iter().map(|layer| match layer {
            Layer::Chaos(_) => "+chaos",
            Layer::FaultInjection => "+fault-injection",
        });
        [self.scheme(), url].into_iter().chain(layers).collect()
    }

    /// Wraps an engine in the layers. `nth` is the engine's number within its test, so that each engine gets its own seed.
    pub(crate) fn wrap(
        &self,
        engine: Arc<dyn Engine>,
        env: &Env,
        nth: u64,
        weather: Weather,
    ) -> Arc<dyn Engine> {
        self.layers.iter().fold(engine, |inner, layer| match layer {
            Layer::Chaos(seed) => {
                let mut plan = Plan::seeded(seed.wrapping_mul(1_000_003).wrapping_add(nth));
                if weather == Weather::NoLateCopies {
                    plan.doubled_late = 0;
                }
                Arc::new(Chaos::new(inner, env.clone(), plan))
            }
            Layer::FaultInjection => inner,
        })
    }
}
