//! The record engine on a table in memory, behind a network that loses requests and replies.

use std::time::Duration;

use leasehold_core::Env;
use leasehold_core::kit::record::memory::{Lossy, MemoryStore, Table};
use leasehold_core::kit::record::{self, Options, RecordEngine};

/// So many losses in a row do not happen, so no request fails.
const ATTEMPTS_MAX: u32 = 64;

/// A table for record engines. By default its store differs from DynamoDB: it has no fast path, and a conflict needs a read.
#[derive(Debug, Default)]
pub struct RecordTable {
    table: Table,
    can_enter: bool,
    returns_current: bool,
}

impl RecordTable {
    /// Opens an engine, which shares only the table with the others.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn open(&self, env: &Env) -> RecordEngine<MemoryStore<Lossy>> {
        let store = MemoryStore {
            table: self.table.clone(),
            network: Lossy(env.rng.clone()),
            attempts_max: ATTEMPTS_MAX,
            can_enter: self.can_enter,
            returns_current: self.returns_current,
        };
        let options = Options::new(Duration::from_millis(10), Duration::from_secs(60));
        RecordEngine::new(store, record::info("record"), options, env.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use leasehold_core::{Clock, Moment, Rng};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::ledger::{Comparison, Conditions, Precision};
    use crate::time::ManualClock;

    #[derive(Debug)]
    struct Seeded(Mutex<StdRng>);

    impl Rng for Seeded {
        fn next(&self) -> u128 {
            self.0.lock().unwrap().random()
        }
    }

    #[tokio::test]
    async fn two_record_engines_on_one_table_do_as_the_ledger() {
        for can_enter in [true, false] {
            // If a lost reply needed a read, the other engine could write before that. The requests would then be applied twice,
            // which is safe, but is no order of single requests.
            let table = RecordTable { can_enter, returns_current: true, ..RecordTable::default() };
            let clock = Arc::new(ManualClock::default());
            let env =
                Env { clock: clock.clone(), rng: Arc::new(Seeded(Mutex::new(StdRng::seed_from_u64(1)))) };
            let set_clock = |elapsed| clock.advance((Moment::BOOT + elapsed).since(clock.now()));
            let conditions = Conditions { precision: Precision::Exact, ..Conditions::default() };
            let open = async || Arc::new(table.open(&env)) as Arc<dyn leasehold_core::Engine>;
            let outcome = Comparison::new(conditions, &set_clock).run_coarse(1..4, open).await;
            outcome.unwrap_or_else(|difference| panic!("{difference}"));
        }
    }
}
