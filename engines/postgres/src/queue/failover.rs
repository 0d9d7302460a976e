//! The requests with which the [`Monitor`] reconnects, and starts the pause after a failover has lost a claim.

use std::pin::pin;

use leasehold_core::kit::sql_table::monitor::{Monitor, Monitored};
use leasehold_core::warnings::Reporter;
use leasehold_core::{Name, Result};

use crate::queue::Inner;
use crate::schema::loss;

impl Monitored for Inner {
    fn monitor(&self) -> &Monitor {
        &self.context.monitor
    }

    async fn keep_connected(&self) -> Result<()> {
        self.pool.keep_main_open().await
    }

    async fn start_pause(&self, lost: &[Name]) -> Result<()> {
        let (session, db) = (self.pool.main().await?, &self.context.db);
        let client = &session.connection.client;
        let start = pin!(async {
            db.query(client, &loss::start_pause(&session.checked.claims)).await?;
            // These rows only make a listing show the pause, so a failure does no harm.
            let _ = db
                .query(client, &loss::show_pause(&session.checked.locks, &session.checked.claims, lost))
                .await;
            loss::pause(db, client).await
        });
        let started = self.pool.await_reply("pause", &session, start).await?;
        if let Some(warning) =
            started.map_err(|e| session.connection.error("pause", &self.context.address, e))?
        {
            Reporter::default().warn(warning);
        }
        Ok(())
    }
}
