//! What 2d243c0d added to `leasehold-remote`.

use std::fmt::Debug;

use leasehold_core::EngineInfo;
use leasehold_remote::wire::{Costs, Description, Info, JobRecord, JobRecords, JobSwap, JobSwapped};
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::AutoTraits;

// leasehold_remote::wire

/// Short for the traits of every wire type.
trait Wire: Clone + Debug + Serialize + DeserializeOwned + ToSchema + AutoTraits {}
impl<T: Clone + Debug + Serialize + DeserializeOwned + ToSchema + AutoTraits> Wire for T {}

fields!(Costs { keeps_records: bool, scans_are_billed: bool, session_per_ttl: bool; .. });
implements!(Costs: Wire + Copy + Default);
implements!(['r] Costs: From<&'r EngineInfo>);
methods!(Costs {
    fn apply_to(self, info: EngineInfo) -> EngineInfo;
});

fields!(Description { info: Info, costs: Costs, route_costs: Vec<Costs>; .. });
implements!(Description: Clone + Debug + Serialize + DeserializeOwned + AutoTraits);
methods!(Description {
    const fn new(info: Info, costs: Costs, route_costs: Vec<Costs>) -> Description;
});

fields!(JobRecord { name: String, record: Option<String>, warning: Option<String> });
implements!(JobRecord: Wire);

fields!(JobRecords { jobs: Vec<JobRecord>, next: Option<String> });
implements!(JobRecords: Wire);

fields!(JobSwap { name: String, expected: Option<String>, new: Option<String> });
implements!(JobSwap: Wire);

fields!(JobSwapped { swapped: bool });
implements!(JobSwapped: Wire);
