//! Notices a restart of the service between two renewals.
//!
//! While the client holds a lock, a task keeps one TCP connection open, on which it sends nothing. If that connection ends,
//! the task connects again, and then raises an [alarm](leasehold_core::Engine::alarms).

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::Uri;
use leasehold_core::engine::{Alarms, alarms_of};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::failover::{first_ready, first_resolved};
use leasehold_core::{Error, ErrorKind};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::claims::Claims;
use crate::connection::transport::Transport;

/// How often the connection is replaced. The service and proxies would close a silent one after 5 to 10 s, and each close
/// would cost a renewal.
const ROTATION: Duration = Duration::from_secs(4);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a failure to connect.
const RETRY: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(200));
/// A connection that ends this soon counts as such a failure, because a load balancer accepts one without a service behind it.
const REFUSED_WITHIN: Duration = Duration::from_millis(200);
/// The delay after a connection has ended later. It grows, because a service at its limit of connections closes silent ones.
const CLOSED: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(10));

/// Dropping it ends the task, and closes the connection.
pub(crate) struct Monitor {
    alarm: watch::Sender<()>,
    _task: JoinSet<()>,
}

impl Monitor {
    pub(super) fn start(transport: Arc<Transport>, claims: Arc<Claims>, runtime: &Handle) -> Self {
        let (alarm, mut task) = (watch::Sender::new(()), JoinSet::new());
        let sender = alarm.clone();
        let run = async move {
            loop {
                claims.granted.notified().await;
                while_holding(&transport, &claims, &sender).await;
            }
        };
        task.spawn_on(run, runtime);
        Self { alarm, _task: task }
    }

    pub(crate) fn alarms(&self) -> Alarms {
        alarms_of(&self.alarm)
    }
}

async fn while_holding(transport: &Transport, claims: &Claims, alarm: &watch::Sender<()>) {
    let (clock, mut retry, mut closed) = (&transport.env.clock, RETRY, CLOSED);
    let (mut previous, mut was_interrupted) = (None::<TcpStream>, false);
    while let Some(address) = claims.address_of_a_hold(clock.now()) {
        let mut delay = retry.next_delay();
        if let Some(connection) = connect(transport, address).await {
            // The previous connection stays open until now, so that no restart falls between the two.
            if was_interrupted || previous.take().is_some_and(|old| ended(&old).now_or_never().is_some()) {
                alarm.send_replace(());
            }
            let opened = clock.now();
            if clock.in_time(opened + ROTATION, ended(&connection)).await.is_none() {
                (previous, was_interrupted, retry, closed) = (Some(connection), false, RETRY, CLOSED);
                continue;
            }
            if clock.now() > opened + REFUSED_WITHIN {
                delay = closed.next_delay();
            }
        }
        (previous, was_interrupted) = (None, true);
        clock.sleep_until(clock.now() + delay).await;
    }
}

/// Resolves when the peer closes the connection, or sends the error that precedes that.
async fn ended(connection: &TcpStream) {
    drop(connection.peek(&mut [0]).await);
}

/// Connects to the first address that accepts, starting at `first`.
async fn connect(Transport { addresses, env, .. }: &Transport, first: usize) -> Option<TcpStream> {
    let until = env.now() + CONNECT_TIMEOUT;
    let failed = || Error::new(ErrorKind::Unavailable, "connect", "the service accepts no connection");
    let open = |ip| TcpStream::connect(ip).map(move |connection| connection.map_err(|_| failed()));
    let attempt = |index: usize| async move {
        let uri: Uri = addresses[index].parse().map_err(|_| failed())?;
        let host = uri.host().zip(uri.port_u16()).ok_or_else(failed)?;
        first_resolved(env, until, host, open).await.ok_or_else(failed)?
    };
    first_ready(env, until, (first..addresses.len()).chain(0..first), attempt).await?.ok()
}
