//! What 2d243c0d added to `leasehold`.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use leasehold::blocking::{Client, Election, Job};
use leasehold::{Connect, UrlConnector};
use leasehold_core::credentials::Credentials;
use leasehold_core::job::{History, Jobs, Ran};
use leasehold_core::{Engine, Env, Lease, Query, Result};

// Re-exports

same_items!(in_root: leasehold == leasehold_core::credentials { Credentials, Login });
same_items!(in_root_2: leasehold == leasehold_core { Job });
same_items!(in_examine: leasehold::examine == leasehold_core::examine {
    exclusion_at_risk, is_exclusion_at_risk, respelled
});
same_items!(in_job: leasehold::job == leasehold_core::job {
    Attempt, Begin, Call, End, History, JobStore, Jobs, KEYS_KEPT, KEY_BYTES_MAX, MemoryJobs, PERIOD_MAX, PERIOD_MIN,
    RECORD_BYTES_MAX, RUNS_KEPT, Ran, Records, Run, Started, unsupported
});
same_items!(in_job_2: leasehold::job == leasehold_core { Job });
same_items!(in_kubernetes: leasehold::kubernetes == leasehold_kubernetes { Config, info, open });
same_items!(in_remote_wire: leasehold::remote::wire == leasehold_remote::wire {
    Costs, Description, JobRecord, JobRecords, JobSwap, JobSwapped
});
same_items!(in_s3: leasehold::s3 == leasehold_s3 { Addressing, Config, S3, info });
same_items!(in_tiers: leasehold::tiers == leasehold_tiers { EngineState, MoveStage, RouteMove });
same_items!(in_tls: leasehold::tls == leasehold_core::tls { Contents, Fallback, Setup });
same_items!(in_url: leasehold::url == leasehold_core::url { has_comment });
same_items!(in_warnings: leasehold::warnings == leasehold_core::warnings { Reporter, examine, explain, set_handler });

// leasehold

functions!(leasehold {
    async fn open_with(url: &str, credentials: Credentials, env: Env) -> Result<Arc<dyn Engine>>;
    fn secret_variables(url: &str) -> &'static [&'static str];
});

methods!(Connect {
    fn credentials(self, credentials: Credentials) -> Connect;
});

methods!(UrlConnector {
    fn for_service(self) -> UrlConnector;
});

// leasehold::blocking

methods!(Client {
    fn job(&self, name: &str) -> Result<Job>;
    fn jobs(&self, query: Query) -> Result<Jobs>;
});

methods!(Election {
    fn keep_trying(self) -> Election;
});

implements!(Job: Clone + Debug + Send + Sync + Unpin);
methods!(Job {
    fn ttl(self, ttl: Duration) -> Job;
    fn at_least(self, span: Duration) -> Job;
    fn at_most(self, span: Duration) -> Job;
    fn payload(self, payload: &str) -> Job;
    fn fenced(self) -> Job;
    fn once_per(self, period: Duration) -> Job;
    fn once_for(self, key: &str) -> Job;
    fn at_most_once(self) -> Job;
    fn timeout(self, span: Duration) -> Job;
    fn run[T, E](&self, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<Ran<Result<T, E>>>;
    fn history(&self) -> Result<History>;
    fn forget(&self) -> Result<bool>;
    fn warning(&self) -> Result<Option<String>>;
});
