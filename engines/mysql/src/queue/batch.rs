//! Runs a batch: validates and sorts its items, and passes them to the [routes](crate::queue::routes). A single item has a shorter way.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hashbrown::HashMap;
use leasehold_core::kit::Work;
use leasehold_core::kit::sql_table::{Answer, Request};
use leasehold_core::{Batch, Error, ErrorKind, Result, Standing};

use crate::connection::pool::{Role, Session};
use crate::queue::entry::{Entry, groups};
use crate::queue::state::Inner;
use crate::wire::fast_path::{Outcome, Prepared};
use crate::wire::item::Item;

fn item(request: &Request, nth: usize) -> Item<'_> {
    match request {
        Request::Join(claims) => Item::Join(&claims[nth]),
        Request::Try(claims) => Item::Try(&claims[nth]),
        Request::Refresh(renewals) => Item::Refresh(&renewals[nth]),
        Request::Leave(leaves) => Item::Leave(&leaves[nth]),
    }
}

/// Runs the requests, in one transaction if possible. On the main connection, an item whose row stays locked is skipped and
/// gets no answer. The engine then submits it again for the second connection, which retries it.
pub(crate) fn run(inner: Arc<Inner>, role: Role, mut requests: Vec<Request>) -> Work<Vec<Answer>> {
    // A single item gets a separate future, which is much smaller than the one for a batch and so cheaper to move.
    let is_single = role == Role::Main && requests.len() == 1;
    match requests.pop_if(|request| is_single && request.size() == 1) {
        Some(request) => Box::pin(async move {
            let answer = inner.run_one(&item(&request, 0)).await;
            vec![request.answered(Batch::from_buf([answer]))]
        }),
        None => Box::pin(async move {
            let entries: Vec<Entry<'_>> = requests
                .iter()
                .flat_map(|request| (0..request.size()).map(|nth| Entry::new(item(request, nth))))
                .collect();
            inner.run_many(&entries, role).await;
            let answers: Vec<_> = entries.into_iter().map(|entry| entry.answer.into_inner()).collect();
            let mut answers = answers.into_iter();
            let answered = requests.into_iter().map(|request| {
                let answers = answers.by_ref().take(request.size()).collect();
                request.answered(answers)
            });
            answered.collect()
        }),
    }
}

impl Inner {
    /// Returns an error if the table cannot store the item's name. It also updates the shortest TTL that the engine has
    /// seen.
    fn validate(&self, item: &Item<'_>) -> Result<()> {
        if let Some(ttl) = item.ttl() {
            self.shortest_ttl
                .fetch_min(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
        let (bytes, max) = (item.name().as_str().len(), self.name_max);
        if bytes <= max {
            return Ok(());
        }
        let message = format!(
            "the name has {bytes} bytes, but the column `lock_name` holds at most {max}; choose a shorter name, or widen the column"
        );
        Err(Error::new(ErrorKind::InvalidInput, "request", message).with("lock", item.name()))
    }

    async fn run_one(self: &Arc<Self>, item: &Item<'_>) -> Option<Result<Standing>> {
        if let Err(error) = self.validate(item) {
            return Some(Err(error));
        }
        let use_fast_path = match item {
            // A try uses the fast path even if its lock was contended. Its statement falls back to the general procedure by
            // itself, so a contended lock costs no further round trip.
            Item::Try(claim) => item.is_fast_path() && !self.is_waiting(claim.id),
            // A claim that still counts as waiting may have been granted meanwhile. MySQL's fast path could release it, but
            // only the general path stops the polling for it.
            Item::Leave(_) => self.suits_fast_path(item) && !self.is_waiting(item.id()),
            _ => self.suits_fast_path(item),
        };
        if use_fast_path && self.fast_paths.are_on() {
            match self.run_fast_path(item).await {
                Ok(Some(Outcome::Applied(standing))) => return Some(self.fast_answer(item, standing)),
                Ok(Some(Outcome::Procedure(reply))) => return self.answers(&[*item], reply).pop().flatten(),
                Ok(Some(Outcome::Contended) | None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
        Box::pin(self.call_procedure(&[*item])).await.pop().flatten()
    }

    async fn run_fast_path(&self, item: &Item<'_>) -> Result<Option<Outcome>> {
        let mut session = self.pool.session(Role::Main).await?;
        let Session { conn, prepared, .. } = &mut session;
        let prepared = prepared.get_or_insert_with(|| Box::new(Prepared::new(conn, self.context.peer())));
        let result = self.context.timed("request", pin!(prepared.run(conn, item, &self.alone))).await;
        self.finish_fast_path(session, result)
    }

    /// Runs a batch of several items.
    ///
    /// It sorts the items by name, because all transactions must lock rows in the same order. The requests of one claim
    /// keep their order, and so do the joins of one lock. Apart from that, requests of the same kind become adjacent, so
    /// that they share a call. A repeated request is sent once, and both copies get its answer.
    async fn run_many(self: &Arc<Self>, entries: &[Entry<'_>], role: Role) {
        // For each claim: how many requests it has so far, and the last of them.
        let mut seen = HashMap::new();
        let (mut order, mut repeats) = (Vec::with_capacity(entries.len()), Vec::new());
        for entry in entries {
            if let Err(error) = self.validate(&entry.item) {
                entry.settle(Some(Err(error)));
                continue;
            }
            let (count, last) = seen.entry(entry.item.id()).or_insert((0, entry));
            if *count > 0 && last.item.has_same_terms(&entry.item) {
                repeats.push((entry, *last));
            } else {
                (*count, *last) = (*count + 1, entry);
                order.push(((entry.item.name(), *count, entry.item.rank()), entry));
            }
        }
        order.sort_by_key(|(key, _)| *key);
        let sorted: Vec<&Entry<'_>> = order.into_iter().map(|(_, entry)| entry).collect();
        match role {
            Role::Main => {
                let _no_polls = self.notifications.poll_gate.lock().await;
                let (releases, rest) = self.split_off_releases(&sorted);
                self.route(role, &releases).await;
                self.route(role, &rest).await;
            }
            Role::Second => self.route(role, &sorted).await,
        }
        for (repeat, original) in repeats {
            repeat.settle(original.answer.get().cloned());
        }
    }

    /// Separates a release from the rest of the batch if a join or try for the same uncontended lock follows it. That happens
    /// when a caller drops a guard and locks again. Run separately, both can take the fast path. Together they would need
    /// the general procedure, which stores the new claim in `leasehold_claim`, so that the next such pair would need the
    /// procedure too.
    fn split_off_releases<'e, 'a>(
        &self,
        sorted: &[&'e Entry<'a>],
    ) -> (Vec<&'e Entry<'a>>, Vec<&'e Entry<'a>>) {
        let (mut releases, mut rest) = (Vec::new(), Vec::with_capacity(sorted.len()));
        for group in groups(sorted) {
            if let [leave, next] = *group
                && matches!((leave.item, next.item), (Item::Leave(_), Item::Join(_) | Item::Try(_)))
                && self.has_fast_batches
                && leave.item.id() != next.item.id()
                && self.seems_uncontended(&leave.item)
                && self.seems_uncontended(&next.item)
            {
                releases.push(leave);
                rest.push(next);
            } else {
                rest.extend_from_slice(group);
            }
        }
        (releases, rest)
    }
}
