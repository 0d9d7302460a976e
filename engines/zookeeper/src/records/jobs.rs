//! Job records: a persistent node for each job.

use std::pin::pin;

use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{ListingHandle, Name, Query, Result};
use zookeeper_client::{Client, Error as Cause};

use crate::error::{self, Request};
use crate::queue::state::Inner;
use crate::records::Change;
use crate::schema::keys::JOB;

const OPERATION: &str = "job";
/// The most job records in a page. Larger replies would delay the heartbeats on the same connection.
const PAGE_MAX: usize = 128;

impl JobStore for Inner {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            self.value(Request { operation: OPERATION, path: &self.keys.job(name) }, None).await
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let (path, acls) = (self.keys.job(name), self.acls());
            let change = Change { expected, new, acls: &acls };
            let previous = self.value(Request { operation: OPERATION, path: &path }, Some(change)).await?;
            Ok(previous.as_deref() == expected)
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        let list = move || async move {
            let (session, query) =
                (self.any_session().await?, Query { limit: query.limit.min(PAGE_MAX), ..query.clone() });
            self.connector.in_time(OPERATION, pin!(self.list_jobs(&session.client, &query, handle))).await
        };
        Box::pin(async move { self.with_current_login(list).await.map_err(error::lost_as_transient) })
    }

    leasehold_core::without!(warning);
}

impl Inner {
    async fn list_jobs(
        &self,
        client: &Client,
        query: &Query,
        handle: Option<&ListingHandle>,
    ) -> Result<Records> {
        let failed = |path: &str, cause| error::request(Request { operation: OPERATION, path }, cause);
        self.confirm_quorum(client, OPERATION).await?;
        let all_names = async {
            let children = match client.list_children(self.keys.top()).await {
                Err(Cause::NoNode) => Vec::new(),
                children => children.map_err(|cause| failed(self.keys.top(), cause))?,
            };
            let names = children.iter().filter_map(|child| self.keys.name(child.strip_prefix(JOB)?));
            Ok(names.map(|name| (name, String::new())).collect())
        };
        let Records { records: names, next, .. } = Records::kept_page(handle, query, all_names).await?;
        let paths: Vec<_> = names.iter().map(|(name, _)| self.keys.job(name)).collect();
        let mut records = Vec::new();
        for (((name, _), path), node) in names.into_iter().zip(&paths).zip(self.read(client, &paths).await?) {
            match node {
                Ok((data, _)) if !data.is_empty() => {
                    records.push((name, String::from_utf8_lossy(&data).into_owned()))
                }
                Ok(_) | Err(Cause::NoNode) => {}
                Err(cause) => return Err(failed(path, cause)),
            }
        }
        Ok(Records { records, next, incomplete: None })
    }
}
