//! Logs the start, the causes and the end of each outage of an engine. If an engine has worked before and reconnecting to it
//! fails for a reason that may pass, clients get the error `Unavailable`.

use std::time::Duration;

use leasehold::{ClockKind, Error, ErrorKind, ListingHandle, Moment, Name, Page, Query, Result};
use leasehold_core::kit::listing::await_listing;
use leasehold_core::kit::outage::may_pass;
use leasehold_core::mark::Mark;
use leasehold_core::sync::Unpoisoned;
use log::Level;

use super::health::{Cause, State};
use super::{ENGINE_TIMEOUT, Service, Verb, unanswered};

/// The shortest time between the starts of two logged outages, so that an engine that fails some requests cannot flood the log.
const OUTAGE_GAP_MIN: Duration = Duration::from_secs(5);

impl Service {
    /// Reads locks from the engine.
    pub(crate) async fn inspect(&self, query: Query) -> Result<Page> {
        self.inspect_with(query, None).await
    }

    /// Reads locks from the engine, as a page of the listing that `handle` stands for.
    pub(crate) async fn inspect_with(&self, query: Query, handle: Option<&ListingHandle>) -> Result<Page> {
        let (sent, name) = (self.env.now(), query.first());
        let page = self.engine.inspect(query, handle);
        let (verb, page) = match name {
            Some(_) => (Verb::Read, self.in_time("inspect", page).await.ok()),
            None => (Verb::Scan, await_listing(&*self.engine, &*self.env.clock, ENGINE_TIMEOUT, page).await),
        };
        let page = page.unwrap_or_else(|| Err(unanswered("inspect")));
        if let Err(error) = &page
            && error.is_transient()
            && error.has_mark(Mark::OnlyListingFailed)
        {
            self.warn_throttled("listing", &format!("cannot list the locks: {error}"));
            return page;
        }
        page.inspect(|_| self.record_answer(name.as_ref(), verb, sent))
            .map_err(|error| self.record_failure(name.as_ref(), verb, sent, error))
    }

    /// Records that the engine has answered a request that was sent at `sent`. Ends the current outage if the answer proves that
    /// the engine works again.
    pub(crate) fn record_answer(&self, name: Option<&Name>, verb: Verb, sent: Moment) {
        let Some((health, target)) = self.health_of(name) else { return };
        let mut state = health.0.lock().unpoisoned();
        let Some(reads_failed) = state.outage else { return };
        // If the engine has sessions, a renewal proves nothing, because the engine can answer it without asking its server. A
        // read does prove recovery there, because it needs a working cluster.
        let has_sessions = target.info().clock == ClockKind::Session;
        let is_proof = match verb {
            Verb::Join => true,
            Verb::Refresh => !has_sessions,
            Verb::Leave => false,
            Verb::Read | Verb::Scan => reads_failed || has_sessions,
        };
        if is_proof && Some(sent) >= state.changed {
            (state.outage, state.changed) = (None, Some(self.env.now()));
            let route = target.route.map(|route| format!(" of the route `{}`", route.pattern));
            self.log(Level::Info, &format!("the engine{} is reachable again", route.unwrap_or_default()));
        }
    }

    /// Records that a request has failed, which may start an outage. Returns the error to send to the client.
    pub(crate) fn record_failure(
        &self,
        name: Option<&Name>,
        verb: Verb,
        sent: Moment,
        error: Error,
    ) -> Error {
        let is_refusal =
            matches!(error.kind(), ErrorKind::Denied | ErrorKind::Corrupt | ErrorKind::Unexpected);
        let Some((health, target)) = self.health_of(name) else {
            if is_refusal || error.kind() == ErrorKind::Unavailable {
                self.warn_throttled("routes", &format!("cannot read the engines of the routes: {error}"));
            }
            return error;
        };
        let has_worked = target.route.as_ref().is_none_or(|route| route.connected);
        let is_reconnection = has_worked && matches!(error.operation(), "connect" | "log in");
        let error = if is_reconnection && !error.is_transient() && may_pass(&error, target.info()) {
            error.with_kind(ErrorKind::Unavailable)
        } else {
            error
        };
        let is_outage = error.kind() == ErrorKind::Unavailable || is_refusal && verb != Verb::Scan;
        let (mut state, now) = (health.0.lock().unpoisoned(), self.env.now());
        if let Some(reads_failed) = &mut state.outage {
            *reads_failed |= is_outage && verb.is_read();
            if is_outage && state.logged.as_mut().is_some_and(|logged| logged.update(&error, now)) {
                self.log(Level::Warn, &format!("the engine is still failing: {error}"));
            }
        } else if is_outage
            && Some(sent) >= state.changed
            && state.began.is_none_or(|began| now.since(began) >= OUTAGE_GAP_MIN)
        {
            *state = State {
                outage: Some(verb.is_read()),
                logged: Some(Cause { text: error.to_string(), at: now, pause: Duration::from_secs(1) }),
                began: Some(now),
                changed: Some(now),
            };
            self.log(Level::Warn, &format!("the engine has failed: {error}; retrying with each request"));
        }
        error
    }
}
