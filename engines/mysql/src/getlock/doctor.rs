//! The examination that `leasehold doctor` runs for the `GET_LOCK` engine.

use leasehold_core::Result;
use leasehold_core::examine::Finding;

use crate::connection::guarantees;
use crate::connection::topology::Topology;
use crate::doctor;
use crate::error;
use crate::getlock::server::GetLockServer;
use crate::session::Connection;

/// Checks the server on a new connection, so that a failed check cannot end a session that holds locks.
pub(super) async fn examine(server: &GetLockServer) -> Result<Vec<Finding>> {
    server.connect(|conn| check(server, conn)).await
}

async fn check(server: &GetLockServer, mut conn: Connection) -> Result<Vec<Finding>> {
    let topology = Topology::read(&mut conn, &server.name).await?;
    topology.require_primary(&server.name)?;
    let mut findings = guarantees::replication(&topology, 1);
    let shared = doctor::check_common(&mut conn, &server.env, 2).await;
    findings.extend(shared.map_err(|e| error::request("examine", &server.name, e))?);
    Ok(findings)
}
