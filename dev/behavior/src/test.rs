//! What a test is: a function over a setup, what it needs of an engine, and the broken engines that it catches.

use std::pin::Pin;
use std::sync::Arc;

use leasehold::{EngineInfo, Reach};
use leasehold_core::engine::{ClockKind, Durability, TokensRise, Wakeups};

use crate::broken::Break;
use crate::servers;
use crate::servers::nemesis::FAULT_INTERVAL_MAX;
use crate::setup::Setup;
use crate::stack::Stack;
use crate::verdict::Verdict;

/// A test that has started. It need not be `Send`, because each test has its own thread and runtime.
type Running = Pin<Box<dyn Future<Output = Verdict>>>;

/// Something that a test needs of an engine, as its `info()` says it.
#[derive(Clone, Copy)]
pub(crate) struct Need {
    pub(crate) what: &'static str,
    pub(crate) met: fn(&EngineInfo, &Stack) -> bool,
}

pub(crate) const PROCESSES: Need = Need { what: "reach of a host", met: |i, _| i.reach >= Reach::Host };
pub(crate) const PUSH: Need = Need { what: "push wake-ups", met: |i, _| i.wakeups == Wakeups::Push };
pub(crate) const SHARED: Need = Need { what: "readers and permits", met: |i, _| i.shared };
pub(crate) const PERMITS: Need = Need { what: "permits", met: |i, _| i.permits() };
pub(crate) const ONE_QUEUE: Need = Need { what: "one queue for all clients", met: |i, _| !i.own_queues };
pub(crate) const AT_LEAST: Need = Need { what: "at-least holds", met: |i, _| i.at_least };
pub(crate) const RAISE: Need = Need { what: "tokens that can be raised", met: |i, _| i.raise };
pub(crate) const NOTICES_DEATH: Need = Need { what: "notice of death", met: |i, _| i.notices_death };
pub(crate) const BATCHES: Need = Need { what: "batches", met: |i, _| i.batch_max >= 4 };
/// Excludes engines whose expiry is imprecise: a session may outlive a TTL, and a waiter that times the holder itself starts
/// to count late.
pub(crate) const OWN_CLOCK: Need = Need {
    what: "an engine that measures TTLs by its own clock",
    met: |i, _| matches!(i.clock, ClockKind::ServerBoot | ClockKind::ServerWall),
};
pub(crate) const DURABLE: Need =
    Need { what: "data that outlives the engine", met: |i, _| i.durability != Durability::Volatile };
pub(crate) const TOKENS_BY_CLOCK: Need =
    Need { what: "tokens that rise without the data", met: |i, _| i.tokens_rise >= TokensRise::ClockAhead };
pub(crate) const ANYONE: Need =
    Need { what: "claims that another process can renew", met: |i, _| i.portable_claims };
/// A new leader restarts the timer of every session, so under fault injection a session must be able to expire between two faults.
pub(crate) const DEATHS_END: Need = Need {
    what: "sessions that end though leaders change",
    met: |i, stack| !stack.has_server_faults() || i.ttl_min * i.dead_ttls < FAULT_INTERVAL_MAX,
};
/// A duplicate `join` that arrives after its `leave` blocks the lock until it expires.
pub(crate) const CALM: Need = Need { what: "requests that arrive once", met: |_, stack| !stack.has_faults() };
/// The engine is embedded, or its servers are started for this test alone, so the test may delete the data and set the clock.
pub(crate) const ALONE: Need = Need {
    what: "data and a clock of its own",
    met: |i, stack| is_embedded(i) || servers::can_be_reset(stack),
};
/// A test can stop the clock that it injects and the wall clock of a server, but not the monotonic clock of another process.
pub(crate) const STOPPED_CLOCK: Need = Need {
    what: "a clock that the test can stop",
    met: |i, stack| !stack.is_service() || !servers::can_be_reset(stack) || i.clock == ClockKind::ServerWall,
};
/// The library never reuses the id of an ended claim. The service can, because it cannot tell a late request from a first
/// one.
pub(crate) const REJOINS: Need =
    Need { what: "callers that may join an ended claim again", met: |_, stack| stack.is_service() };
pub(crate) const URL: Need = Need { what: "an engine that a URL opens", met: |_, stack| !stack.is_record() };

/// Whether the engine is one store that runs inside the test's process.
pub(crate) fn is_embedded(info: &EngineInfo) -> bool {
    info.reach < Reach::Network && !info.majority
}

/// A broken engine that a test must catch.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    /// What is wrong with it.
    pub(crate) what: &'static str,
    pub(crate) broken: Break,
    /// The event that the broken engine prevents, if the test catches it by waiting for that event. No other timeout counts.
    pub(crate) prevents: Option<&'static str>,
}

/// A test.
#[derive(Clone)]
pub(crate) struct Test {
    /// Its group and its name.
    pub(crate) name: String,
    pub(crate) run: Arc<dyn Fn(Setup) -> Running + Send + Sync>,
    pub(crate) needs: Vec<Need>,
    /// Whether the test restarts servers. It then gets its own, if the suite can start them.
    pub(crate) restarts: bool,
    /// Whether the test checks another test instead of the engine. It then runs only where the broken engines do.
    pub(crate) control: bool,
    /// The schemes of the only stacks that it runs on; `None` for all.
    schemes: Option<&'static [&'static str]>,
    /// Whether the test runs only with `--long`.
    pub(crate) long: bool,
    /// The broken engines that it must catch.
    pub(crate) broken: Vec<Case>,
}

impl Test {
    pub(crate) fn new(name: String, run: impl Fn(Setup) -> Running + Send + Sync + 'static) -> Self {
        Self {
            name,
            run: Arc::new(run),
            needs: Vec::new(),
            restarts: false,
            control: false,
            schemes: None,
            long: false,
            broken: Vec::new(),
        }
    }

    pub(crate) fn needs(mut self, needs: &[Need]) -> Self {
        self.needs.extend_from_slice(needs);
        self
    }

    /// Declares that the test restarts servers.
    pub(crate) fn restarts(mut self) -> Self {
        self.restarts = true;
        self
    }

    /// Declares that the test checks another test, not the engine.
    pub(crate) fn control(mut self) -> Self {
        self.control = true;
        self
    }

    /// Limits it to the stacks `SCHEME:temp` or `SCHEME:`, without layers and with the servers' usual settings.
    pub(crate) fn on(mut self, schemes: &'static [&'static str]) -> Self {
        self.schemes = Some(schemes);
        self
    }

    /// Declares that the test needs a cluster or more than 10 s.
    pub(crate) fn long(mut self) -> Self {
        self.long = true;
        self
    }

    /// Whether [`on`](Self::on) allows this stack.
    pub(crate) fn is_for(&self, stack: &Stack) -> bool {
        self.schemes.is_none_or(|schemes| {
            schemes.contains(&stack.engine.trim_end_matches(":temp").trim_end_matches(':'))
                && !stack.has_faults()
                && std::env::var_os("LEASEHOLD_SERVER_SETTINGS").is_none()
        })
    }

    /// Names a broken engine that this test must catch by a failed assertion.
    pub(crate) fn catches(mut self, what: &'static str, broken: Break) -> Self {
        self.broken.push(Case { what, broken, prevents: None });
        self
    }

    /// Names a broken engine that this test must catch by waiting in vain for `event`.
    pub(crate) fn misses(mut self, event: &'static str, what: &'static str, broken: Break) -> Self {
        self.broken.push(Case { what, broken, prevents: Some(event) });
        self
    }

    /// Whether its servers are not shared with other tests.
    pub(crate) fn is_alone(&self) -> bool {
        self.restarts || self.needs.iter().any(|need| need.what == ALONE.what)
    }

    /// The test's requirements that an engine does not meet.
    pub(crate) fn lacks(&self, info: &EngineInfo, stack: &Stack) -> Vec<&'static str> {
        self.needs.iter().filter(|n| !(n.met)(info, stack)).map(|n| n.what).collect()
    }
}

/// A test from a function, in a group.
macro_rules! test {
    ($group:literal, $run:ident) => {
        $crate::test::Test::new(concat!($group, "::", stringify!($run)).to_owned(), |setup| {
            Box::pin($run(setup))
        })
    };
}
pub(crate) use test;
