#![doc = include_str!("docs.md")]

// This file has the public engine, which forwards to core's `SessionDriver`. The other files:
// - `server` implements the lock operations that the driver needs, and `connection` runs them on one database session.
// - `in_flight` counts a session's unanswered requests.
// - `allowance` and `headroom` leave room for other programs in the server's lock table and in its connection slots.
// - `config` has the options, and `keys` maps lock names to advisory lock keys.
// - `listing` implements `inspect`, and `doctor` implements `examine`.

mod allowance;
mod config;
mod connection;
mod doctor;
mod headroom;
mod in_flight;
mod keys;
mod listing;
mod server;

use std::fmt;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use leasehold_core::claim::{Leave, Refresh};
use leasehold_core::engine::Left;
use leasehold_core::engine::{
    Alarms, ClockKind, Durability, Engine, EngineInfo, Hints, ListingHandle, Page, Query, Reach, Reply,
    Standing, TokensRise, Validity, Wakeups,
};
use leasehold_core::examine::Finding;
use leasehold_core::kit::Work;
use leasehold_core::kit::listing::kept_page;
use leasehold_core::kit::session_lock::{KEPT, SessionDriver};
use leasehold_core::{Claim, ClaimRef, Env, Error, ErrorKind, Moment, Result};

use crate::connection::{Context, checks, external_pooler};

pub use config::Config;
use headroom::Headroom;
pub use keys::Keys;
use server::AdvisoryServer;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("postgres+advisory");
    info.reach = Reach::Network;
    info.durability = Durability::Volatile;
    info.clock = ClockKind::Session;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = 1024;
    info.shared = true;
    info.readers_only = true;
    info.shared_fate = true;
    info.own_queues = true;
    info.notices_death = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

/// The engine's capabilities and guarantees, independent of any server.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Advisory locks of a PostgreSQL database.
pub struct Advisory {
    driver: SessionDriver<AdvisoryServer>,
    info: EngineInfo,
}

impl fmt::Debug for Advisory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = &self.driver.sessions().server().context.address;
        f.debug_struct("Advisory").field("database", database).finish_non_exhaustive()
    }
}

impl Advisory {
    /// Connects, and creates the token sequence and the tables if they are missing.
    ///
    /// # Errors
    /// As [`Postgres::open`](crate::Postgres::open), and [`Unsupported`](ErrorKind::Unsupported) for servers before
    /// PostgreSQL 14 and behind a transaction pooler.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections. The tables may have been created.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let Config { mut database, keys, has_numeric_keys, waiters } = config;
        // Detect a server that has vanished. While a session waits for a lock, neither side sends anything, so only
        // keepalive probes can detect that. While sent data is unacknowledged, the TCP user timeout does.
        database
            .server
            .keepalives_idle(KEPT / 3)
            .keepalives_interval(KEPT / 3)
            .keepalives_retries(2)
            .tcp_user_timeout(KEPT);
        let context = Context::new(database, env, String::new())?;
        let mut main = context.connect().await.map_err(|e| context.config.with_warnings(e))?;
        if external_pooler::detect(&context, &mut main, Moment::NEVER).await? {
            if let Some(cause) = context.unknown_pooler.get() {
                let message = "advisory locks need a direct connection or session pooling, and telling the kind of this pooler \
                               needs a second connection, which failed; retry when it has two free places, or use `postgres://`";
                return Err(Error::new(ErrorKind::Unavailable, "connect", message)
                    .with("cause", cause)
                    .with_causes_of(cause));
            }
            let message = "transaction pooling detected, but advisory locks belong to a session; connect to the server \
                           directly, use session pooling, or use `postgres://`, which keeps locks in a table";
            return Err(
                Error::new(ErrorKind::Unsupported, "connect", message).with("database", &context.address)
            );
        }
        let server = AdvisoryServer {
            context: Arc::clone(&context),
            keys,
            has_numeric_keys,
            last_key: Mutex::default(),
            first: Mutex::new(Some(main)),
            headroom: Headroom::default(),
        };
        let driver = SessionDriver::start(server, waiters).await?;
        let mut info = INFO.clone();
        info.warn(match driver.sessions().all().first() {
            Some(main) => context.step(checks::of_advisory_locks(&context, main.client())).await?,
            None => context.config.warnings.clone(),
        });
        Ok(Self { driver, info })
    }
}

impl Engine for Advisory {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.driver.join(claims)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.driver.try_claim(claims)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.driver.refresh(claims)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.driver.leave(claims)
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.driver.watch(claim)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (sessions, handle) = (Arc::clone(self.driver.sessions()), handle.cloned());
        Box::pin(async move {
            kept_page(handle.as_ref(), &sessions, query, |query| listing::page(&sessions, query)).await
        })
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let sessions = Arc::clone(self.driver.sessions());
        Box::pin(async move { doctor::all(&sessions).await })
    }

    fn alarms(&self) -> Alarms {
        self.driver.alarms()
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.driver.gone_reason(claim)
    }

    leasehold_core::without! {
        times_left, lifeline, explain_busy, name_warning, router, setting, jobs, close_files
    }
}
