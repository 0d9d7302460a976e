//! Runs a batch: sorts its items, and sends each by the cheapest route that can apply it.
//!
//! The routes are, in order: the [fast path](fast_path) for uncontended locks, the procedures for many distinct locks
//! (`leasehold_renew`, `leasehold_follow`), and [the general procedure](crate::queue::transaction). A route that cannot apply an item
//! leaves it to the next, and so does one that [fails](leasehold_core::kit::sql_table::fast_paths).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hashbrown::HashMap;
use leasehold_core::claim::Refresh;
use leasehold_core::kit::Work;
use leasehold_core::kit::sql_table::{Answer, Request};
use leasehold_core::{Batch, Claim, Error, ErrorKind, Result, Standing};

use crate::connection::pool::{Role, Session};
use crate::queue::answer::{Answers, fail_all, fill, unanswered};
use crate::queue::crowd::LOCKS_MIN;
use crate::queue::state::Inner;
use crate::wire::fast_path::{self, Outcome, Prepared};
use crate::wire::item::{Item, by_lock};
use crate::wire::procedures;

/// With at least this many distinct locks in a batch, one procedure call for all of them is cheaper than a call for each.
const BULK_MIN: usize = 8;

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
            let items: Vec<Item<'_>> = requests
                .iter()
                .flat_map(|request| (0..request.size()).map(|nth| item(request, nth)))
                .collect();
            let mut answers = inner.run_many(&items, role).await.into_iter();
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

    /// Whether the item has a fast path, and its lock was uncontended last time.
    fn seems_uncontended(&self, item: &Item<'_>) -> bool {
        item.is_fast_path() && !self.contended.has(item.name())
    }

    /// Whether the fast path will probably apply the item. A wrong guess costs a round trip.
    fn suits_fast_path(&self, item: &Item<'_>) -> bool {
        match item {
            Item::Leave(_) => item.is_fast_path() && !self.off_fast_path.has(item.name()),
            _ => self.seems_uncontended(item),
        }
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

    /// Runs a batch of several items, and returns their answers in the original order.
    ///
    /// It sorts the items by name, because all transactions must lock rows in the same order. The requests of one claim
    /// keep their order, and so do the joins of one lock. Apart from that, requests of the same kind become adjacent, so
    /// that they share a call. A repeated request is sent once, and both copies get its answer.
    async fn run_many(self: &Arc<Self>, items: &[Item<'_>], role: Role) -> Answers {
        let mut answers: Answers = items.iter().map(|item| self.validate(item).err().map(Err)).collect();
        // For each claim: how many requests it has so far, and the index of the last.
        let mut seen = HashMap::new();
        let (mut order, mut repeats) = (Vec::with_capacity(items.len()), Vec::new());
        for (index, item) in items.iter().enumerate().filter(|(index, _)| answers[*index].is_none()) {
            let (count, last) = seen.entry(item.id()).or_insert((0, index));
            if *count > 0 && items[*last].has_same_terms(item) {
                repeats.push((index, *last));
            } else {
                (*count, *last) = (*count + 1, index);
                order.push((item.name(), *count, item.rank(), index));
            }
        }
        order.sort_unstable();
        let sorted: Vec<Item<'_>> = order.iter().map(|&(.., index)| items[index]).collect();
        let results = match role {
            Role::Main => {
                let _no_polls = self.notifications.poll_gate.lock().await;
                self.run_releases_first(&sorted).await
            }
            Role::Second => self.run_retries(&sorted).await,
        };
        for ((.., index), answer) in order.into_iter().zip(results) {
            answers[index] = answer;
        }
        for (index, original) in repeats {
            answers[index] = answers[original].clone();
        }
        answers
    }

    /// Runs a release before the rest of the batch if a join or try for the same uncontended lock follows it. That happens
    /// when a caller drops a guard and locks again. Run separately, both can take the fast path. Together they would need
    /// the general procedure, which stores the new claim in `leasehold_claim`, so that the next such pair would need the
    /// procedure too.
    async fn run_releases_first(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let (mut indexes, mut releases) = (Vec::new(), Vec::new());
        for (index, group) in indexed_by_lock(items) {
            if let [leave @ Item::Leave(_), next @ (Item::Join(_) | Item::Try(_))] = group
                && self.has_fast_batches
                && leave.id() != next.id()
                && self.seems_uncontended(leave)
                && self.seems_uncontended(next)
            {
                indexes.push(index);
                releases.push(*leave);
            }
        }
        let mut released = indexes.iter().zip(self.run_sorted(&releases).await).peekable();
        let others = (0..items.len()).filter(|index| indexes.binary_search(index).is_err());
        let mut others =
            self.run_sorted(&others.map(|index| items[index]).collect::<Vec<_>>()).await.into_iter();
        let answer = |index| match released.next_if(|(release, _)| **release == index) {
            Some((_, answer)) => answer,
            None => others.next().flatten(),
        };
        (0..items.len()).map(answer).collect()
    }

    /// Applies as many of the sorted items as possible in bulk, and sends the rest through the general procedure.
    async fn run_sorted(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let mut answers =
            if self.meets_crowd(items) { vec![None; items.len()] } else { self.run_in_bulk(items).await };
        // The attempt above may have revealed the crowd.
        let pending = unanswered(items, &answers);
        if self.meets_crowd(&pending) {
            let read = self.answer_by_reading(&pending).await;
            fill(&mut answers, read.unwrap_or_else(|error| fail_all(&pending, &error)));
            let applied = self.run_in_bulk(&unanswered(items, &answers)).await;
            fill(&mut answers, applied);
        }
        let rest = self.call_procedure(&unanswered(items, &answers)).await;
        fill(&mut answers, rest);
        answers
    }

    /// Runs items for the second time: renewals that are repeated because their first attempt is overdue, and items that
    /// were skipped because their rows were locked.
    async fn run_retries(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let (mut answers, began) = (vec![None; items.len()], self.context.env.now());
        if let Err(error) = self.renew_in_bulk(Role::Second, items, &mut answers).await {
            return fail_all(items, &error);
        }
        let rest = self.retry(&unanswered(items, &answers), began).await;
        fill(&mut answers, rest);
        answers
    }

    /// Applies the items that have their lock to themselves in this batch, with a few statements for all of them.
    async fn run_in_bulk(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let (mut leaves, mut fast) = (Vec::new(), Vec::new());
        for (index, group) in
            indexed_by_lock(items).filter(|_| self.has_fast_batches && self.fast_paths.are_on())
        {
            match group {
                [item @ Item::Leave(_)] if self.suits_fast_path(item) => leaves.push((index, *item)),
                [item] if self.suits_fast_path(item) => fast.push((index, *item)),
                _ => {}
            }
        }
        leaves.append(&mut fast);
        let (mut answers, tried) = (vec![None; items.len()], leaves.clone());
        let applied = async {
            self.renew_in_bulk(Role::Main, items, &mut answers).await?;
            self.run_fast_paths(items, leaves, &mut answers).await
        };
        if let Err(error) = applied.await {
            let failed = fail_all(&unanswered(items, &answers), &error);
            fill(&mut answers, failed);
        }
        if tried.iter().filter(|(index, _)| answers[*index].is_none()).count() >= LOCKS_MIN {
            self.is_crowded.store(true, Ordering::Relaxed);
        }
        answers
    }

    /// Applies, in one call, the renewals that have their lock to themselves in this batch. It does nothing if there are
    /// fewer than [`BULK_MIN`].
    ///
    /// If the call fails, these renewals go the general way at once, because repeating a renewal is harmless. They do not after a
    /// timeout, because that would add load to a server that is already too slow. The call is never paused, because a client with
    /// many locks could not renew them one by one after an outage.
    async fn renew_in_bulk(
        self: &Arc<Self>,
        role: Role,
        items: &[Item<'_>],
        answers: &mut Answers,
    ) -> Result<()> {
        let (indexes, renewals): (Vec<usize>, Vec<&Refresh>) = indexed_by_lock(items)
            .filter_map(|(index, group)| match group {
                [Item::Refresh(renewal)] => Some((index, *renewal)),
                _ => None,
            })
            .unzip();
        if renewals.len() >= BULK_MIN {
            let mut session = self.pool.session(role).await?;
            let result =
                self.context.timed("request", pin!(procedures::renew(&mut session.conn, &renewals))).await?;
            for (index, status) in
                indexes.into_iter().zip(self.finish(session, Ok(result)).unwrap_or_default())
            {
                answers[index] = status.and_then(|status| self.answer(&items[index], status));
            }
        }
        Ok(())
    }

    /// Runs the items in `fast` through the fast path. Each comes with its index in `items` and `answers`.
    async fn run_fast_paths(
        self: &Arc<Self>,
        items: &[Item<'_>],
        fast: Vec<(usize, Item<'_>)>,
        answers: &mut Answers,
    ) -> Result<()> {
        if fast.is_empty() {
            return Ok(());
        }
        let (indexes, fast): (Vec<usize>, Vec<Item<'_>>) = fast.into_iter().unzip();
        let mut session = self.pool.session(Role::Main).await?;
        let mut standings = vec![None; fast.len()];
        let request = fast_path::run_many(&mut session.conn, &fast, &self.alone, &mut standings);
        let result = self.context.timed("request", pin!(request)).await;
        // Collect the joins that found their locks held. One call of `leasehold_follow` can queue all that have the same
        // terms as the first.
        let mut followers: Vec<(usize, &Claim)> = Vec::new();
        for (index, standing) in indexes.into_iter().zip(standings) {
            let item = &items[index];
            answers[index] = standing.map(|standing| self.fast_answer(item, standing));
            if let (None, Item::Join(claim)) = (&answers[index], item)
                && followers.first().is_none_or(|(first, _)| items[*first].has_same_terms(item))
            {
                followers.push((index, claim));
            }
        }
        if self.finish_fast_path(session, result)?.is_some() && followers.len() >= BULK_MIN {
            let (indexes, claims): (Vec<usize>, Vec<&Claim>) = followers.into_iter().unzip();
            let mut session = self.pool.session(Role::Main).await?;
            let result = self
                .context
                .timed("request", pin!(procedures::follow(&mut session.conn, self.context.peer(), &claims)))
                .await;
            for (index, status) in
                indexes.into_iter().zip(self.finish_fast_path(session, result)?.unwrap_or_default())
            {
                answers[index] = status.and_then(|status| self.answer(&items[index], status));
            }
        }
        Ok(())
    }
}

/// Groups sorted items by lock, and returns each group with the index of its first item.
fn indexed_by_lock<'s, 'a>(items: &'s [Item<'a>]) -> impl Iterator<Item = (usize, &'s [Item<'a>])> {
    by_lock(items).scan(0, |next, group| Some((std::mem::replace(next, *next + group.len()), group)))
}
