//! The public engine: a record engine over the bucket.

use std::fmt;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use leasehold_core::claim::Refresh;
use leasehold_core::engine::{Durability, Engine, EngineInfo, Reach, Reply, Standing, TokensRise};
use leasehold_core::kit::hedge::shortest_ttl;
use leasehold_core::kit::record::document::Cells;
use leasehold_core::kit::record::{self, Options, RecordEngine, TakeoverMargin};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Env, Result};

use crate::checks;
use crate::config::{Config, TTL_MAX};
use crate::connection::Bucket;
use crate::store::{BucketStore, Documents};

/// The average time between the waiters' renewals on one lock. It is several times the duration of a write, so that most of
/// the holder's renewals do not conflict with a waiter's.
const WRITE_SPACING: Duration = Duration::from_millis(500);

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = record::info("s3");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    // The shortest TTL must leave time for a renewal that conflicts, which takes three requests.
    info.ttl_min = Duration::from_secs(1);
    info.ttl_max = TTL_MAX;
    info.tokens_rise = TokensRise::ClockAhead;
    info.keeps_records = true;
    info.scans_are_billed = true;
    info
});

/// The engine's features and guarantees on AWS, before the bucket is known.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Locks in an S3 bucket.
pub struct S3(Arc<RecordEngine<BucketStore>>);

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("S3").field(&self.0.store().bucket().show("")).finish()
    }
}

impl S3 {
    /// Checks the bucket and opens the engine.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the bucket is missing or in another region;
    /// [`Denied`](leasehold_core::ErrorKind::Denied) without credentials or the permission to read;
    /// [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if the store does not answer;
    /// [`Unsupported`](leasehold_core::ErrorKind::Unsupported) if it mishandles conditions, or with a duration as `takeover_margin` if its
    /// responses have no `Date` header.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// If the future is dropped, no connection stays open.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let bucket = Bucket::new(&config, env.clone())?;
        let checked = checks::check(&bucket).await?;
        if matches!(config.takeover_margin, TakeoverMargin::Any(_)) {
            bucket.client.require_server_clock()?;
        }
        let mut findings = config.warnings.clone();
        findings.extend(bucket.client.findings());

        let mut info = INFO.clone();
        info.warn(findings.iter().chain(&checked.findings).cloned());
        if checked.is_replicated {
            info.durability = Durability::AsyncReplicated;
        } else if !bucket.client.endpoint().is_amazon_s3() {
            // The protocol does not reveal how a compatible store keeps its data.
            info.durability = Durability::SingleNode;
        }

        let documents =
            Arc::new(Documents { bucket, form: checked.form.map(OnceLock::from).unwrap_or_default() });
        let cells = Arc::new(Cells::new(documents.clone(), env.clone()));
        let mut options = Options::new(config.poll, config.timeout);
        options.strict_timeout = config.strict_timeout;
        (options.takeover_margin, options.write_spacing) = (config.takeover_margin, WRITE_SPACING);
        Ok(Self(Arc::new(RecordEngine::new(BucketStore { documents, cells, findings }, info, options, env))))
    }
}

impl Wrapper for S3 {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let (engine, ttl, renewal) = (Arc::clone(&self.0), shortest_ttl(claims), self.0.refresh(claims));
        Reply::later(async move { engine.store().bucket().client.hedged(ttl, renewal).await })
    }
}
