//! Finds another home for new bound claims when their replica fails.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{ClaimRef, Outcome};

use super::batch::{Answered, Item, Request};
use crate::connection::replica::Replica;
use crate::connection::transport::Call;
use crate::service::{Service, lock};
use crate::{error, wire};

/// After a `join` has been unanswered for this long, new claims go to another home. A failed one waits as long for that home.
pub(crate) const SLOW: Duration = Duration::from_secs(1);

impl Service {
    /// Starts to look for another home for the new claims that would go to `failed`. Its claims stay with it.
    pub(crate) fn replace(self: &Arc<Self>, failed: &Arc<Replica>) {
        let Some(lane) = self.lanes.iter().position(|lane| Arc::ptr_eq(&lock(lane), failed)) else { return };
        let Ok(replacing) = Arc::clone(&failed.replacing).try_lock_owned() else { return };
        let (service, failed) = (Arc::clone(self), Arc::clone(failed));
        self.runtime.spawn(async move {
            let mut next = Replica::new(&service.transport, String::new(), failed.preferred() + 1);
            // Otherwise the next join that fails tries again.
            if let Ok(info) = next.request::<wire::Info>(&Call::get("connect", "/v1/info")).await
                && info.home != failed.home
            {
                next.home = info.home;
                *lock(&service.lanes[lane]) = Arc::new(next);
            }
            drop(replacing);
        });
    }

    /// Sends joins. A bound claim that its home has failed without any effect goes on to the next home.
    pub(crate) async fn send_joins(
        self: &Arc<Self>,
        mut items: Vec<Item>,
        claims: &[&ClaimRef],
    ) -> Vec<Answered> {
        let mut answers = self.send(&items).await;
        for _ in 1..self.transport.addresses.len() {
            let (until, mut moved) = (self.env().now() + SLOW, Vec::new());
            for (index, item) in items.iter_mut().enumerate() {
                let (Ok((home, Request::Join(join) | Request::Try(join))), Err(error)) =
                    (&mut *item, &answers[index])
                else {
                    continue;
                };
                if home.home.is_empty() || error.outcome() != Outcome::NotApplied || error::is_refusal(error)
                {
                    continue;
                }
                drop(self.env().clock.in_time(until, home.replacing.lock()).await);
                if let Ok((next, _)) = self.place(&claims[index].name)
                    && next.home != home.home
                    && self.claims.relocate(claims[index], &next)
                {
                    join.home.clone_from(&next.home);
                    *home = next;
                    moved.push((index, item.clone()));
                }
            }
            if moved.is_empty() {
                break;
            }
            let (indices, again): (Vec<usize>, Vec<Item>) = moved.into_iter().unzip();
            for (index, answer) in indices.into_iter().zip(Box::pin(self.send(&again)).await) {
                answers[index] = answer;
            }
        }
        answers
    }
}
