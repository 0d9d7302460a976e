//! Stores the records of scheduled jobs in the table `job`, which is created when the first record is written.

use leasehold_core::ListingHandle;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{Name, Query};

use crate::connection::store::WAIT_MAX;
use crate::queue::side_requests::SideRequests;
use crate::schema::RecordKey;
use crate::{error, records, system};

/// The most records in a page, which bounds its memory.
const PAGE_MAX: usize = 1000;

impl JobStore for SideRequests {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        let name = name.clone();
        self.read(move |store, context| records::read(store, context, RecordKey::Job(&name)))
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        let (name, expected, new) = (name.clone(), expected.map(str::to_owned), new.map(str::to_owned));
        self.run(move |store, context| {
            Ok(records::swap(store, context, RecordKey::Job(&name), expected.as_deref(), new.as_deref())?
                == expected)
        })
    }

    fn list<'a>(&'a self, query: &'a Query, _: Option<&'a ListingHandle>) -> Call<'a, Records> {
        let query = Query { limit: query.limit.min(PAGE_MAX), ..query.clone() };
        self.read(move |store, context| {
            let fail = |e| error::sqlite("job", &context.paths.path, e);
            store.sql.set_busy_timeout(WAIT_MAX).map_err(fail)?;
            Ok(Records::page(&query, store.sql.jobs(&query).map_err(fail)?))
        })
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        let paths = &self.inner.context.paths;
        let warning = system::is_in_memory(&paths.peers).then(|| {
            format!(
                "`{}` is in memory, so a restart of the machine loses its job records, and a job can run again; use a file on a disk",
                paths.path.display()
            )
        });
        Box::pin(std::future::ready(Ok(warning)))
    }
}
