//! Campaigns for leadership, which can be started before the engine is reachable.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Election, Error, ErrorKind, Role, Term};
use leasehold_core::kit::outage::OutageLog;
use tokio::sync::watch;

use crate::runtime::within;
use crate::{Connection, Failure, Request, Result};

/// The pause between two attempts to connect.
const RECONNECT: Duration = Duration::from_secs(1);

/// A campaign that several calls can use at once.
pub(crate) struct Campaign {
    state: watch::Sender<State>,
    /// Dropping it ends the calls that wait to be elected or to connect, which would otherwise keep the campaign alive.
    open: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// `None` while the campaign waits for its connection.
    core: Option<Result<Arc<leasehold::Campaign>>>,
    has_resigned: bool,
}

impl Campaign {
    /// Tries once to connect, and starts the campaign. If the engine is unavailable and the request has `keep_trying` without
    /// `must_connect`, further attempts run in the background.
    pub(crate) async fn start(request: &Arc<Request>, connection: &Arc<Connection>) -> Result<Self> {
        let campaign = Self { state: watch::Sender::default(), open: watch::Sender::default() };
        let waiter =
            (request.spec.keep_trying && !request.spec.must_connect).then(|| connection.add_waiter());
        match request.election(connection).await {
            Err(failure) if waiter.is_some() && failure.is_unavailable() => {
                let start =
                    start_later(Arc::clone(request), Arc::clone(connection), failure, campaign.state.clone());
                let mut open = campaign.open.subscribe();
                connection.process.runtime.spawn(async move {
                    let _waiter = waiter;
                    tokio::select! {
                        biased;
                        _ = open.changed() => {}
                        () = start => {}
                    }
                });
            }
            election => {
                let core = request.campaign(&election?)?;
                campaign.state.send_modify(|state| state.core = Some(Ok(core)));
            }
        }
        Ok(campaign)
    }

    /// Waits until this process leads. Returns `None` after `timeout`.
    pub(crate) fn elected(
        &self,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Option<Term>>> + use<> {
        let (mut state, mut open) = (self.state.subscribe(), self.open.subscribe());
        let elected = async move {
            let core =
                state.wait_for(|state| state.core.is_some()).await.ok().and_then(|state| state.core.clone());
            Ok(core.ok_or_else(ended)??.elected().await?)
        };
        async move {
            tokio::select! {
                biased;
                _ = open.changed() => Err(ended().into()),
                term = within(timeout, elected) => term.transpose(),
            }
        }
    }

    fn core(&self) -> Option<Result<Arc<leasehold::Campaign>>> {
        self.state.borrow().core.clone()
    }

    pub(crate) fn term(&self) -> Option<Term> {
        if let Role::Leader(term) = self.core()?.ok()?.role() { Some(term) } else { None }
    }

    pub(crate) fn resign(&self) -> impl Future<Output = Result<()>> + use<> {
        self.state.send_modify(|state| state.has_resigned = true);
        let core = self.core();
        async move {
            let Some(core) = core else { return Ok(()) };
            Ok(core?.resign().await?)
        }
    }

    pub(crate) fn stand(&self) {
        self.state.send_modify(|state| state.has_resigned = false);
        self.core().iter().flatten().for_each(|core| core.stand());
    }
}

/// Retries the connection, and starts the campaign once that is ready and the program has not resigned.
async fn start_later(
    request: Arc<Request>,
    connection: Arc<Connection>,
    first: Failure,
    state: watch::Sender<State>,
) {
    let (name, mut outages, mut election) = (&request.locks[0], OutageLog::default(), Err(first));
    let mut report = |outage: Option<Error>| {
        if let Some(change) = outages.update(outage.as_ref()) {
            connection.log.warn(format!("the campaign for `{name}`: {change}"));
        }
    };
    while let Some(failure) = election.as_ref().err().filter(|failure| failure.is_unavailable()) {
        report(Some(Error::new(ErrorKind::Unavailable, "connect", &failure.message)));
        within(Some(RECONNECT), std::future::pending::<()>()).await;
        election = request.election(&connection).await;
    }
    election.iter().for_each(|_| report(None));
    let start = |state: &mut State| {
        if !state.has_resigned || election.is_err() {
            let core = election.clone().and_then(|election| request.campaign(&election));
            if let Err(failure) = state.core.insert(core) {
                connection.log.warn(format!("the campaign for `{name}` has ended: {}", failure.message));
            }
        }
        state.core.is_some()
    };
    let mut changes = state.subscribe();
    while !state.send_if_modified(start) && changes.changed().await.is_ok() {}
}

impl Request {
    async fn election(&self, connection: &Connection) -> Result<Election> {
        let name = self.locks[0].as_str();
        let client = connection.client(name, None).await?;
        self.refuse_nested(&client).await?;
        connection.warn_of_route(&client, &self.locks[0]);
        let mut election = client.election(name)?;
        if let Some(ttl) = self.ttl {
            election = election.ttl(ttl);
        }
        if let Some(grace) = self.grace {
            election = election.grace(grace);
        }
        if let Some(span) = self.at_most {
            election = election.at_most(span);
        }
        if self.spec.fenced {
            election = election.fenced();
        }
        Ok(if self.spec.keep_trying { election.keep_trying() } else { election })
    }

    fn campaign(&self, election: &Election) -> Result<Arc<leasehold::Campaign>> {
        Ok(Arc::new(election.campaign(self.spec.payload.as_deref().unwrap_or_default())?))
    }
}

pub(crate) fn ended() -> Error {
    Error::new(ErrorKind::Closed, "campaign", "the campaign has ended, or belongs to a parent process")
}
