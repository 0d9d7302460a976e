//! The requests that delete rows a day after they have expired.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::kit::sql_table::Request;
use leasehold_core::kit::sql_table::Tables;
use leasehold_core::{Batch, Leave, Manner};

use crate::queue::Inner;
use crate::queue::batch::{self, RowWait};
use crate::schema::sql::literal;

impl Tables for Inner {
    const EXPIRED: [[&'static str; 3]; 2] = [
        [
            "distributed_locks",
            "lock_name",
            "owner_id ~ '^leasehold(:| pause )' AND expires_at < now() - interval '1 day'",
        ],
        ["leasehold_claim", "name", "deadline < now() - interval '1 day'"],
    ];

    fn literal(name: &[u8]) -> String {
        literal(&String::from_utf8_lossy(name))
    }

    async fn select(&self, queries: String) -> Option<Vec<(usize, Vec<u8>, bool)>> {
        let session = self.pool.main().await.ok()?;
        // Give up quickly on a table lock, because waiting would delay the requests behind this one on the connection. Those
        // requests report the table lock themselves.
        let queries = format!("SET LOCAL lock_timeout = '20ms'; {queries}");
        let rows = pin!(self.context.db.query(&session.connection.client, &queries));
        let rows = self.pool.await_reply("sweep", &session, rows).await.ok()?.ok()?;
        rows.iter()
            .map(|row| {
                Some((row.number("source").try_into().ok()?, row.text("name")?.into(), row.is("expired")))
            })
            .collect()
    }

    async fn leave(self: Arc<Self>, mut leaves: Batch<Leave>) {
        // The claims do not exist, so a release does the same as an eviction, and waits for neither the disk nor a standby.
        leaves.iter_mut().for_each(|leave| leave.manner = Manner::Release);
        batch::run(&self, RowWait::Once(0), vec![Request::Leave(leaves)]).await;
    }
}
