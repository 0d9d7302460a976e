//! The requests with which the [`Monitor`] reconnects, and starts the pause after a failover has lost a claim.

use std::pin::pin;

use leasehold_core::kit::sql_table::monitor::{Monitor, Monitored};
use leasehold_core::{Name, Result};

use crate::connection::pool::Role;
use crate::error;
use crate::queue::state::Inner;
use crate::schema::loss;
use crate::wire::procedures::atomically;

impl Monitored for Inner {
    fn monitor(&self) -> &Monitor {
        &self.context.monitor
    }

    async fn keep_connected(&self) -> Result<()> {
        self.pool.keep_main_open().await
    }

    async fn start_pause(&self, lost: &[Name]) -> Result<()> {
        let mut session = self.pool.session(Role::Main).await?;
        let start = async {
            let rows = atomically(&mut session.conn, &loss::start_pause(lost, self.has_fast_batches)).await?;
            loss::pause_in(&rows)
        };
        let started = self.context.timed("pause", pin!(start)).await?;
        if !started.as_ref().is_err_and(error::is_connection_broken) {
            session.put_back();
        }
        self.context
            .warn_of(started.map_err(|e| error::request("pause", &self.context.address, e))?.as_ref());
        Ok(())
    }
}
