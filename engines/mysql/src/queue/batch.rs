//! Runs a batch: sorts its items, and sends each by the cheapest route that can apply it.
//!
//! The routes are, in order: the [fast path](fast_path) for uncontended locks, the procedures for many distinct locks
//! (`leasehold_renew`, `leasehold_follow`), and [the general procedure](crate::queue::transaction). A route that cannot apply an item
//! leaves it to the next.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hashbrown::HashMap;
use leasehold_core::claim::Refresh;
use leasehold_core::kit::Work;
use leasehold_core::kit::sql_table::{Answer, Op, Request};
use leasehold_core::{Batch, Claim, Error, ErrorKind, Result, Standing};

use crate::connection::pool::{Lane, Session};
use crate::queue::answer::{Answers, fail_all, fill, unanswered};
use crate::queue::state::{Failure, Inner};
use crate::wire::fast_path::{self, Outcome, Prepared};
use crate::wire::item::{Item, by_lock};
use crate::wire::procedures;

/// From this many distinct locks on, one call for all of them is cheaper than a call for each.
const MANY: usize = 8;

fn item(request: &Request, nth: usize) -> Item<'_> {
    match request {
        Request::Op(Op::Join(claims)) => Item::Join(&claims[nth]),
        Request::Try(claims) => Item::Try(&claims[nth]),
        Request::Op(Op::Refresh(renewals)) => Item::Refresh(&renewals[nth]),
        Request::Op(Op::Leave(leaves)) => Item::Leave(&leaves[nth]),
    }
}

/// Runs the requests, in one transaction if possible. The main lane skips rows that stay locked, and the side lane retries them.
pub(crate) fn run(inner: Arc<Inner>, lane: Lane, mut requests: Vec<Request>) -> Work<Vec<Answer<Request>>> {
    // A single item gets a future of its own, which is much smaller and so cheaper to move.
    let is_single = lane == Lane::Main && requests.len() == 1;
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
            let mut answers = inner.run_many(&items, lane).await.into_iter();
            let answered = requests.into_iter().map(|request| {
                let answers = answers.by_ref().take(request.size()).collect();
                request.answered(answers)
            });
            answered.collect()
        }),
    }
}

impl Inner {
    /// Records the item's TTL, and returns an error if the table cannot store its name.
    fn admit(&self, item: &Item<'_>) -> Result<()> {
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

    fn has_fast_path(&self, item: &Item<'_>) -> bool {
        self.sequences && item.is_fast_path()
    }

    /// Whether the item has a fast path, and its lock was uncontended last time.
    fn seems_uncontended(&self, item: &Item<'_>) -> bool {
        self.has_fast_path(item) && !self.contended.has(item.name())
    }

    /// Whether the fast path will probably apply the item. A wrong guess costs a round trip.
    fn suits_fast_path(&self, item: &Item<'_>) -> bool {
        match item {
            Item::Leave(_) => self.has_fast_path(item) && !self.in_claim_table.has(item.name()),
            _ => self.seems_uncontended(item),
        }
    }

    async fn run_one(self: &Arc<Self>, item: &Item<'_>) -> Option<Result<Standing>> {
        if let Err(error) = self.admit(item) {
            return Some(Err(error));
        }
        let is_promising = match item {
            // Its statement includes the general procedure, so a contended lock costs no further round trip.
            Item::Try(claim) => self.has_fast_path(item) && !self.is_waiting(claim.id),
            _ => self.suits_fast_path(item),
        };
        if is_promising {
            match self.run_fast_path(item).await {
                Ok(Outcome::Applied(standing)) => return Some(self.fast_answer(item, standing)),
                Ok(Outcome::Procedure(reply)) => return self.answers(&[*item], reply).pop().flatten(),
                Err(Failure::Final(error)) => return Some(Err(error)),
                Ok(Outcome::Contended) | Err(_) => {}
            }
        }
        Box::pin(self.call_procedure(&[*item])).await.pop().flatten()
    }

    async fn run_fast_path(&self, item: &Item<'_>) -> Result<Outcome, Failure> {
        let mut session = self.session(Lane::Main).await?;
        let Session { conn, prepared, .. } = &mut session;
        let prepared = prepared.get_or_insert_with(|| Box::new(Prepared::new(conn, self.context.peer())));
        let result = self.context.answer("request", pin!(prepared.run(conn, item, &self.alone))).await;
        self.finish(session, result)
    }

    /// Sorts the items by name, because all transactions must lock rows in the same order. The requests of one claim keep their
    /// order, and so do the joins of one lock. Otherwise equal kinds become adjacent, so that they share a call. A repeated request
    /// is sent once, and both get its answer.
    async fn run_many(self: &Arc<Self>, items: &[Item<'_>], lane: Lane) -> Answers {
        let mut answers: Answers = items.iter().map(|item| self.admit(item).err().map(Err)).collect();
        // For each claim: how many requests it has so far, and the index of the last.
        let mut seen = HashMap::new();
        let (mut order, mut repeats) = (Vec::with_capacity(items.len()), Vec::new());
        for (index, item) in items.iter().enumerate().filter(|(index, _)| answers[*index].is_none()) {
            let (count, last) = seen.entry(item.id()).or_insert((0, index));
            if *count > 0 && items[*last].is_like(item) {
                repeats.push((index, *last));
            } else {
                (*count, *last) = (*count + 1, index);
                order.push((item.name(), *count, item.rank(), index));
            }
        }
        order.sort_unstable();
        let sorted: Vec<Item<'_>> = order.iter().map(|&(.., index)| items[index]).collect();
        let results = match lane {
            Lane::Main => {
                let _turn = self.notifications.turn.lock().await;
                self.run_releases_first(&sorted).await
            }
            Lane::Side => self.run_again(&sorted).await,
        };
        for ((.., index), answer) in order.into_iter().zip(results) {
            answers[index] = answer;
        }
        for (index, original) in repeats {
            answers[index] = answers[original].clone();
        }
        answers
    }

    /// A caller that drops a guard and locks again has a release and a join in one batch. If the release runs first, both can take
    /// the fast path. Together they would need the general procedure, which stores the claim so that the next pair needs it too.
    async fn run_releases_first(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let (mut indexes, mut releases) = (Vec::new(), Vec::new());
        for (index, of_lock) in indexed_by_lock(items) {
            if let [leave @ Item::Leave(_), next @ (Item::Join(_) | Item::Try(_))] = of_lock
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

    async fn run_sorted(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let mut answers: Answers = vec![None; items.len()];
        if let Err(Failure::Final(error)) = self.run_in_bulk(items, &mut answers).await {
            let failed = fail_all(&unanswered(items, &answers), &error);
            fill(&mut answers, failed);
        }
        let rest = self.call_procedure(&unanswered(items, &answers)).await;
        fill(&mut answers, rest);
        answers
    }

    /// Runs hedged renewals, or items whose rows were locked.
    async fn run_again(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let (mut answers, began) = (vec![None; items.len()], self.context.env.now());
        if let Err(Failure::Final(error)) = self.renew_in_bulk(Lane::Side, items, &mut answers).await {
            return fail_all(items, &error);
        }
        let rest = self.retry(&unanswered(items, &answers), began).await;
        fill(&mut answers, rest);
        answers
    }

    /// Applies items that are the only ones for their locks, with a few statements for all of them.
    async fn run_in_bulk(self: &Arc<Self>, items: &[Item<'_>], answers: &mut Answers) -> Result<(), Failure> {
        let (mut leaves, mut fast) = (Vec::new(), Vec::new());
        for (index, of_lock) in indexed_by_lock(items) {
            match of_lock {
                [item @ Item::Leave(_)] if self.suits_fast_path(item) => leaves.push((index, *item)),
                [item] if self.suits_fast_path(item) => fast.push((index, *item)),
                _ => {}
            }
        }
        self.renew_in_bulk(Lane::Main, items, answers).await?;
        leaves.append(&mut fast);
        self.run_fast_paths(items, leaves, answers).await
    }

    /// Applies the renewals that are the only items for their locks in one call, if there are many.
    async fn renew_in_bulk(
        self: &Arc<Self>,
        lane: Lane,
        items: &[Item<'_>],
        answers: &mut Answers,
    ) -> Result<(), Failure> {
        let (indexes, renewals): (Vec<usize>, Vec<&Refresh>) = indexed_by_lock(items)
            .filter_map(|(index, of_lock)| match of_lock {
                [Item::Refresh(renewal)] => Some((index, *renewal)),
                _ => None,
            })
            .unzip();
        if renewals.len() >= MANY {
            let mut session = self.session(lane).await?;
            let result =
                self.context.answer("request", pin!(procedures::renew(&mut session.conn, &renewals))).await;
            for (index, status) in indexes.into_iter().zip(self.finish(session, result)?) {
                answers[index] = status.and_then(|status| self.answer(&items[index], status));
            }
        }
        Ok(())
    }

    /// Applies `fast`, which has some of `items` with their indexes.
    async fn run_fast_paths(
        self: &Arc<Self>,
        items: &[Item<'_>],
        fast: Vec<(usize, Item<'_>)>,
        answers: &mut Answers,
    ) -> Result<(), Failure> {
        if fast.is_empty() {
            return Ok(());
        }
        let (indexes, fast): (Vec<usize>, Vec<Item<'_>>) = fast.into_iter().unzip();
        let mut session = self.session(Lane::Main).await?;
        let mut standings = vec![None; fast.len()];
        let request = fast_path::many(&mut session.conn, &fast, &self.alone, &mut standings);
        let result = self.context.answer("request", pin!(request)).await;
        // The joins that found their locks held. One call can queue those that are like the first.
        let mut followers: Vec<(usize, &Claim)> = Vec::new();
        for (index, standing) in indexes.into_iter().zip(standings) {
            let item = &items[index];
            answers[index] = standing.map(|standing| self.fast_answer(item, standing));
            if let (None, Item::Join(claim)) = (&answers[index], item)
                && followers.first().is_none_or(|(first, _)| items[*first].is_like(item))
            {
                followers.push((index, claim));
            }
        }
        self.finish(session, result)?;
        if followers.len() >= MANY {
            let (indexes, claims): (Vec<usize>, Vec<&Claim>) = followers.into_iter().unzip();
            let mut session = self.session(Lane::Main).await?;
            let result = self
                .context
                .answer("request", pin!(procedures::follow(&mut session.conn, self.context.peer(), &claims)))
                .await;
            for (index, status) in indexes.into_iter().zip(self.finish(session, result)?) {
                answers[index] = status.and_then(|status| self.answer(&items[index], status));
            }
        }
        Ok(())
    }
}

/// The items of each lock, with the index of the first.
fn indexed_by_lock<'s, 'a>(items: &'s [Item<'a>]) -> impl Iterator<Item = (usize, &'s [Item<'a>])> {
    by_lock(items).scan(0, |next, of_lock| Some((std::mem::replace(next, *next + of_lock.len()), of_lock)))
}
