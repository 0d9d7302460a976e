//! An engine's features and guarantees as data. The conformance suite, the manual, `leasehold engines` and `require`
//! all read it.

use crate::examine::{Finding, Severity};
use std::fmt;
use std::time::Duration;

use crate::claim::TTL_MAX;

/// The reason to lock, which determines the suitable engines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// A second holder only duplicates work.
    Efficiency,
    /// A second holder causes damage. Always use a fence at the storage as well.
    Correctness,
}

/// Which failures an engine's locks survive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Durability {
    /// Nothing survives the engine's process.
    Volatile,
    /// A fail-over may lose what was acknowledged.
    AsyncReplicated,
    /// Locks are kept by a majority of independent nodes.
    Quorum,
    /// Locks are on one machine's disk.
    SingleNode,
    /// Locks are in a replicated log.
    Consensus,
}

/// The clock that measures a claim's TTL.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ClockKind {
    /// The server's wall clock, which can jump when it is adjusted.
    ServerWall,
    /// A boot-time clock, which never jumps.
    ServerBoot,
    /// Each waiter's own clock, from when it last saw the claim change.
    Observed,
    /// The server's session timer: a claim expires with its session.
    Session,
}

/// How a waiter learns that it is its turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wakeups {
    /// The engine notifies it.
    Push,
    /// It polls.
    Poll,
}

/// Whether a holder's own deadline is always before the engine's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Validity {
    /// A forward clock step, a stalled leader or a session time-out may end a lease early.
    Estimated,
    /// The holder's deadline always comes first, within the stated clock drift.
    Proven,
}

/// How widely an engine's locks can be shared.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// The tasks and threads of one process.
    Process,
    /// The processes of one machine.
    Host,
    /// Many machines.
    Network,
}

/// What an engine can do and what it guarantees.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
#[non_exhaustive]
pub struct EngineInfo {
    /// The engine's name, which is its URL scheme.
    pub engine: &'static str,
    /// How widely the locks can be shared.
    pub reach: Reach,
    /// Which failures the locks survive.
    pub durability: Durability,
    /// The clock that measures TTLs.
    pub clock: ClockKind,
    /// Whether waiters are notified or poll.
    pub wakeups: Wakeups,
    /// Whether a holder's deadline is proven.
    pub validity: Validity,
    /// The shortest TTL.
    #[serde(rename = "ttl_min_ms", serialize_with = "millis")]
    pub ttl_min: Duration,
    /// The longest TTL.
    #[serde(rename = "ttl_max_ms", serialize_with = "millis")]
    pub ttl_max: Duration,
    /// TTLs are rounded up to a multiple of this.
    #[serde(rename = "ttl_step_ms", serialize_with = "millis")]
    pub ttl_step: Duration,
    /// The most items in one request.
    pub batch_max: usize,
    /// The most waiting claims that one client has at the engine for one lock. Its other waiters queue locally, in FIFO
    /// order. If this is above 16, a client exceeds 16 only while the engine's queue is shorter than twice this number.
    #[serde(skip)]
    pub window: usize,
    /// Whether a waiter costs the engine less than a caller that polls with tries. An overloaded client then keeps queueing.
    #[doc(hidden)]
    #[serde(skip)]
    pub cheap_waiters: bool,
    /// The URL's `min_in_flight`, or 0.
    #[serde(skip)]
    pub min_in_flight: usize,
    /// Whether a claim may take part of the capacity: readers, and semaphore permits unless
    /// [`readers_only`](Self::readers_only) is set.
    pub shared: bool,
    /// Whether the engine has readers but refuses semaphores. That applies to a quorum, because a majority of nodes cannot
    /// count permits, and to PostgreSQL's advisory locks, which have none. See [`permits`](Self::permits).
    pub readers_only: bool,
    /// Whether a mutex and a reader/writer lock with the same name refuse each other. If not, a mutex and a writer wait
    /// for each other, because the later claim joins as the same kind of lock as the earlier one. That would be unsafe
    /// on servers whose other lock clients see only one kind.
    #[serde(skip)]
    pub separate_kinds: bool,
    /// Whether the engine offers minimum holds (`at_least`) and reservations.
    pub at_least: bool,
    /// How far ahead a reservation may end. An engine with reservations must accept a `refresh` for that long, from any client.
    #[serde(skip)]
    pub reservation_max: Duration,
    /// Whether tokens also order the holders that use the server's other lock clients instead of leasehold.
    pub orders_foreign: bool,
    /// Whether a client loses all of its claims when it loses one session.
    pub shared_fate: bool,
    /// Whether each client keeps its own queues. Its own claims are served in FIFO order, and of other clients it sees
    /// only which one holds the lock.
    pub own_queues: bool,
    /// Whether any client of the same data can refresh and release a claim, and not only the client that joined it.
    pub portable_claims: bool,
    /// Whether a request is answered as soon as a majority of independent nodes has answered. The other nodes may apply it later.
    pub majority: bool,
    /// Whether the engine accepts [proposed tokens](crate::Refresh::raise), as the nodes of a quorum must.
    pub raise: bool,
    /// Whether a dead process is noticed before its TTL ends.
    pub notices_death: bool,
    /// The longest time until a dead holder's claim expires, as a multiple of its TTL and apart from the server's
    /// rounding. It counts from the last renewal or, with an [observed](ClockKind::Observed) clock, from when a waiter
    /// first saw that renewal.
    pub dead_ttls: u32,
    /// The condition under which tokens stay monotonic after data loss or rollback.
    pub tokens_rise: TokensRise,
    /// Whether each name leaves a record in the server after its last release. Avoid single-use names on such an engine.
    #[serde(skip)]
    pub keeps_records: bool,
    /// Whether the provider charges for each listing of locks. Avoid periodic listings on such an engine.
    #[serde(skip)]
    pub scans_are_billed: bool,
    /// Whether a client needs a separate server session for each distinct TTL.
    #[serde(skip)]
    pub session_per_ttl: bool,
    /// Whether a crashed client's claim stays until another client has watched it for its TTL. Listings then mark claims that
    /// [look dead](crate::engine::ClaimView::looks_dead), and [`explain_busy`](crate::Engine::explain_busy) is ready at once after a refusal.
    #[serde(skip)]
    pub keeps_dead_claims: bool,
    /// Whether the engine's options forbid [`take_over_dead`](crate::Mutex::take_over_dead) to wait beyond the caller's
    /// timeout.
    #[serde(skip)]
    pub strict_timeout: bool,
    /// Whether this is the client of a lock service. The service sets the default TTL and may restrict names, and the other
    /// fields describe the engine behind it.
    #[serde(skip)]
    pub is_service: bool,
    /// Whether that service is too old to say which principal has made a reservation, so that owner ids cannot be used.
    #[doc(hidden)]
    #[serde(skip)]
    pub hides_principals: bool,
    /// Risks in the URL or the server's configuration, found when the engine was opened. An engine adds them with
    /// [`warn`](Self::warn).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The same warnings as values.
    #[serde(skip)]
    pub findings: Vec<Finding>,
}

/// The condition under which an engine's tokens stay monotonic after data loss or rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TokensRise {
    /// Tokens can fall if the data is lost.
    WithData,
    /// Tokens keep rising as long as the clock is not behind the last token.
    ClockAhead,
    /// Tokens keep rising as long as a majority of nodes keeps its data.
    MinorityLost,
    /// Tokens keep rising as long as the replicated log survives.
    Consensus,
}

fn millis<S: serde::Serializer>(span: &Duration, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_u64(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}

impl EngineInfo {
    /// Whether the times left in a listing are exact, and not only upper bounds. The clock alone does not say that: while a route
    /// moves between two engines, it describes only one of them.
    #[doc(hidden)]
    pub const fn lists_exact_times(&self) -> bool {
        let has_deadlines = matches!(self.clock, ClockKind::ServerWall | ClockKind::ServerBoot);
        has_deadlines && !self.session_per_ttl && !self.keeps_dead_claims
    }

    /// Adds the findings that are not fine to the warnings. A check that could not run leaves a guarantee in doubt, so it counts too.
    pub fn warn(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings.into_iter().filter(|finding| finding.severity > Severity::Fine) {
            self.warnings.push(finding.to_string());
            self.findings.push(finding);
        }
    }

    /// The weakest guarantees. An engine starts from these and overrides what it does better.
    pub const fn least(engine: &'static str) -> Self {
        Self {
            engine,
            reach: Reach::Process,
            durability: Durability::Volatile,
            clock: ClockKind::Observed,
            wakeups: Wakeups::Poll,
            validity: Validity::Estimated,
            ttl_min: Duration::from_millis(100),
            ttl_max: TTL_MAX,
            ttl_step: Duration::from_millis(1),
            batch_max: 1,
            window: 16,
            shared: false,
            cheap_waiters: false,
            min_in_flight: 0,
            readers_only: false,
            separate_kinds: false,
            at_least: false,
            reservation_max: TTL_MAX,
            orders_foreign: false,
            shared_fate: false,
            own_queues: false,
            portable_claims: false,
            majority: false,
            raise: false,
            notices_death: false,
            dead_ttls: 1,
            tokens_rise: TokensRise::WithData,
            keeps_records: false,
            scans_are_billed: false,
            session_per_ttl: false,
            keeps_dead_claims: false,
            strict_timeout: false,
            is_service: false,
            hides_principals: false,
            warnings: Vec::new(),
            findings: Vec::new(),
        }
    }

    /// The purpose that this engine serves.
    pub const fn purpose(&self) -> Purpose {
        match self.durability {
            Durability::Volatile | Durability::AsyncReplicated | Durability::Quorum => Purpose::Efficiency,
            Durability::SingleNode | Durability::Consensus => Purpose::Correctness,
        }
    }

    /// Whether the engine offers semaphores.
    pub const fn permits(&self) -> bool {
        self.shared && !self.readers_only
    }

    /// Why this engine does not give `guarantee`; `None` if it does.
    pub fn lacks(&self, guarantee: Guarantee) -> Option<String> {
        let given = match guarantee {
            Guarantee::Purpose(purpose) => self.purpose() >= purpose,
            Guarantee::Reach(reach) => self.reach >= reach,
            Guarantee::Durability(least) => self.durability >= least,
            Guarantee::ProvenValidity => self.validity == Validity::Proven,
            Guarantee::Push => self.wakeups == Wakeups::Push,
            Guarantee::AtLeast => self.at_least,
            Guarantee::Shared => self.shared,
            Guarantee::OrdersForeign => self.orders_foreign,
            Guarantee::TokensRise(least) => self.tokens_rise >= least,
        };
        (!given).then(|| {
            let has = match guarantee {
                Guarantee::Purpose(_) => format!("it is for {}", word(&self.purpose())),
                Guarantee::Reach(_) => format!("it reaches as far as one {}", word(&self.reach)),
                Guarantee::Durability(_) => format!("its durability is {}", word(&self.durability)),
                Guarantee::ProvenValidity
                    if self.keeps_dead_claims && self.durability != Durability::AsyncReplicated =>
                {
                    "its validity is an estimate unless the engine's URL has `takeover_margin=off`".into()
                }
                Guarantee::ProvenValidity => "its validity is an estimate".into(),
                Guarantee::Push => "its waiters poll".into(),
                Guarantee::AtLeast => "it has no at-least hold".into(),
                Guarantee::Shared => "it has only whole locks".into(),
                Guarantee::OrdersForeign => "its tokens do not order other clients".into(),
                Guarantee::TokensRise(_) => {
                    format!("its tokens rise as long as: {}", word(&self.tokens_rise))
                }
            };
            format!("the engine `{}` does not give {guarantee}: {has}", self.engine)
        })
    }
}

/// The kebab-case name of a value, as `--json` shows it.
pub fn word<T: fmt::Debug>(value: &T) -> String {
    let mut out = String::new();
    for c in format!("{value:?}").chars() {
        if c.is_uppercase() && !out.is_empty() {
            out.push('-');
        }
        out.extend(c.to_lowercase());
    }
    out
}

/// A guarantee that a program can require of its engine when it connects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Guarantee {
    /// The engine serves this reason to lock (correctness includes efficiency).
    Purpose(Purpose),
    /// The locks can be shared at least this widely.
    Reach(Reach),
    /// The locks are at least this durable.
    Durability(Durability),
    /// A holder's own deadline is always before the engine's, within the stated clock drift.
    ProvenValidity,
    /// Waiters are notified and need not poll.
    Push,
    /// The engine offers minimum holds (`at_least`).
    AtLeast,
    /// The engine offers readers. For semaphores, also check [`EngineInfo::permits`].
    Shared,
    /// Tokens also order holders that use the server's other lock clients.
    OrdersForeign,
    /// The engine's [`tokens_rise`](EngineInfo::tokens_rise) is at least this strong.
    TokensRise(TokensRise),
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Purpose(p) => write!(f, "locks for {}", word(p)),
            Self::Reach(r) => write!(f, "locks across one {}", word(r)),
            Self::Durability(d) => write!(f, "durability of {} or better", word(d)),
            Self::ProvenValidity => f.write_str("proven validity"),
            Self::Push => f.write_str("push wake-ups"),
            Self::AtLeast => f.write_str("at-least holds"),
            Self::Shared => f.write_str("readers and semaphores"),
            Self::OrdersForeign => f.write_str("tokens that order other clients"),
            Self::TokensRise(t) => write!(f, "tokens that rise as long as: {}", word(t)),
        }
    }
}
