//! The requests that delete rows a day after they have expired.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::kit::sql_table::Request;
use leasehold_core::kit::sql_table::Tables;
use leasehold_core::{Batch, Leave};

use crate::connection::pool::Role;
use crate::queue::batch;
use crate::queue::state::Inner;
use crate::session::sql::{hex, read};

impl Tables for Inner {
    const EXPIRED: [[&'static str; 3]; 2] = [
        [
            "distributed_locks",
            "lock_name",
            "(owner_id LIKE 'leasehold:%' OR owner_id LIKE 'leasehold pause %') AND expires_at < NOW() - INTERVAL 1 DAY",
        ],
        ["leasehold_claim", "name", "deadline < (UNIX_TIMESTAMP() - 86400) * 1000000"],
    ];

    fn literal(name: &[u8]) -> String {
        format!("x'{}'", hex(name))
    }

    async fn select(&self, queries: String) -> Option<Vec<(usize, Vec<u8>, bool)>> {
        let mut session = self.session(Role::Main).await.ok()?;
        let result = self.context.timed("sweep", pin!(read(&mut session.conn, &queries))).await;
        let rows = self.finish(session, result).ok()?;
        rows.into_iter().map(|row| mysql_async::from_row_opt(row).ok()).collect()
    }

    async fn leave(self: Arc<Self>, leaves: Batch<Leave>) {
        batch::run(self, Role::Main, vec![Request::Leave(leaves)]).await;
    }
}
