//! The public engine: a record engine over the table.

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::claim::Refresh;
use leasehold_core::engine::{Durability, Engine, EngineInfo, Reach, Reply, Standing, TokensRise};
use leasehold_core::job::JobStore;
use leasehold_core::kit::hedge::shortest_ttl;
use leasehold_core::kit::record::{self, Options, RecordEngine, TakeoverMargin};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Env, Result};

use crate::config::Config;
use crate::connection::Http;
use crate::jobs::Jobs;
use crate::setup::{Description, Replication};
use crate::store::TableStore;
use crate::wire::Table;
use crate::{doctor, setup};

/// The longest TTL: no lock stays held for longer than this without a renewal.
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// The average time between the waiters' renewals on one lock. It is several times the duration of a write within a region,
/// so that most of the holder's renewals do not conflict with a waiter's.
const WRITE_SPACING: Duration = Duration::from_millis(50);

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = record::info("dynamodb");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    // Long enough that one slow request does not lose a lock.
    info.ttl_min = Duration::from_millis(500);
    info.ttl_max = TTL_MAX;
    info.tokens_rise = TokensRise::ClockAhead;
    info.keeps_records = true;
    info.scans_are_billed = true;
    info
});

/// The engine's features and guarantees, before the table is known.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// The engine's features and guarantees for one table.
fn info_of(replication: &Replication) -> EngineInfo {
    let mut info = INFO.clone();
    if !matches!(replication, Replication::Consistent) {
        info.durability = Durability::AsyncReplicated;
    }
    info
}

/// Locks in a DynamoDB table.
pub struct DynamoDb(Arc<RecordEngine<TableStore>>);

impl fmt::Debug for DynamoDb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynamoDb").field("table", &self.0.store().table.name).finish_non_exhaustive()
    }
}

impl DynamoDb {
    /// Checks the table and opens the engine.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the table is missing or has other keys, or if it is an
    /// eventually consistent global table and `config` does not name the region;
    /// [`Denied`](leasehold_core::ErrorKind::Denied) without credentials or permission;
    /// [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if DynamoDB does not answer;
    /// [`Unsupported`](leasehold_core::ErrorKind::Unsupported) with a duration as `takeover_margin` if its responses have no `Date` header.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// If the future is dropped, no connection stays open.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let http = Http::new(&config, env.clone())?;
        let table = setup::check_or_probe(&http, &config).await?;
        if matches!(table.replication, Replication::Eventual) {
            config.require_region(http.client.endpoint())?;
        }
        if matches!(config.takeover_margin, TakeoverMargin::Any(_)) {
            http.client.require_server_clock()?;
        }
        let mut info = info_of(&table.replication);
        info.warn(doctor::at_open(&http, &config, &table));
        let Description { hash, range, .. } = table;
        let name = config.table_name(http.client.endpoint());
        let table = Table { name, hash, range, layout: config.layout, forget: config.forget };
        let mut options = Options::new(config.poll, config.timeout);
        options.strict_timeout = config.strict_timeout;
        options.takeover_margin = config.takeover_margin;
        options.write_spacing = WRITE_SPACING;
        Ok(Self(Arc::new(RecordEngine::new(TableStore { http, table, config }, info, options, env))))
    }
}

impl Wrapper for DynamoDb {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let (engine, ttl, renewal) = (Arc::clone(&self.0), shortest_ttl(claims), self.0.refresh(claims));
        Reply::later(async move { engine.store().http.client.hedged(ttl, renewal).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(Jobs(Arc::clone(&self.0))))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The descriptions are written by hand, with only the fields that the engine reads, because no local emulator has
    /// replicas.
    #[test]
    fn a_global_table_without_strong_consistency_lowers_durability() {
        let others = json!([{ "RegionName": "eu-west-1", "ReplicaStatus": "ACTIVE" }]);
        for (table, durability) in [
            (json!({ "TableStatus": "ACTIVE" }), Durability::Consensus),
            (json!({ "Replicas": others }), Durability::AsyncReplicated),
            (
                json!({ "Replicas": others, "MultiRegionConsistency": "EVENTUAL" }),
                Durability::AsyncReplicated,
            ),
            (json!({ "Replicas": others, "MultiRegionConsistency": "STRONG" }), Durability::Consensus),
        ] {
            let info = info_of(&setup::replication(&table));
            assert_eq!(info.durability, durability, "{table}");
        }
        let denied =
            leasehold_core::Error::new(leasehold_core::ErrorKind::Denied, "connect", "no DescribeTable");
        assert_eq!(info_of(&Replication::Unknown(denied)).durability, Durability::AsyncReplicated);
    }
}
