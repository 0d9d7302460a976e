//! The phase `both` of a move: a claim is held on the old engine first, and then on the new one under the same id.
//!
//! The *cut-over* is the step of a move at which the new engine starts to issue the tokens. A claim gets the old engine's token
//! before it, and the new engine's token after it. Once both engines hold the claim, this engine reads the new engine's move
//! record, so it sees the cut-over if any earlier holder of the lock saw it. If it first learns of the cut-over from that read,
//! it withdraws the claim, because its [tag](crate::schema::tag) has the old token. The client then joins again.
//!
//! `try_claim` is sent as a `try_claim` to each engine in turn. If the new engine refuses the claim, the claim is removed from
//! the old one.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use futures_util::{FutureExt, StreamExt, stream};
use leasehold_core::engine::Answers;
use leasehold_core::engine::TimesLeft;
use leasehold_core::engine::{Alarms, Left};
use leasehold_core::examine::Finding;
use leasehold_core::kit::Work;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{
    Batch, Claim, ClaimRef, Engine, EngineInfo, Error, Hint, Hints, Leave, ListingHandle, Manner, Name,
    Outcome, Page, Query, Refresh, Reply, Result, Standing, Token,
};

use crate::connection::tier::Tier;
use crate::moving::claims::{Claims, Tracked};
use crate::moving::plan::Plan;
use crate::schema::record::Record;
use crate::schema::tag::Tag;
use crate::support::batch::{Method, fail_all, only};

/// The engine for the names that move from `old` to `new`. When shards change, these are the same engine for some names.
#[derive(Clone)]
pub(crate) struct Both(Arc<Inner>);

struct Inner {
    old: Tier,
    new: Tier,
    plan: Arc<Plan>,
    info: EngineInfo,
    claims: Mutex<Claims>,
}

impl Both {
    pub(crate) fn new(old: Tier, new: Tier, plan: Arc<Plan>, info: EngineInfo) -> Self {
        Self(Arc::new(Inner { old, new, plan, info, claims: Mutex::default() }))
    }

    fn enter(&self, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        let now = self.0.old.host().env.now();
        let tracked: Vec<_> = claims
            .iter()
            .map(|claim| (self.0.claims.lock().unpoisoned().join(claim, now), claim.ttl))
            .collect();
        let for_old = |(claim, (tracked, _)): (&Claim, &(Option<Arc<Tracked>>, _))| {
            tracked.as_ref().map_or_else(|| claim.clone(), |tracked| self.0.for_old(tracked))
        };
        let claims: Vec<_> = claims.iter().zip(&tracked).map(for_old).collect();
        self.continue_all(self.0.old.send_raw(&claims, join_method(is_try)), tracked, is_try)
    }

    fn renew(&self, claims: &[Refresh]) -> Reply<Standing> {
        let now = self.0.old.host().env.now();
        let track =
            |req: &Refresh| (self.0.claims.lock().unpoisoned().refresh(req.claim.id, req.ttl, now), req.ttl);
        let tracked = claims.iter().map(track).collect();
        self.continue_all(
            self.0.old.send_raw(claims, |engine, claims| engine.refresh(claims)),
            tracked,
            false,
        )
    }

    /// Starts to track an unknown claim if it is a reservation, which any process may renew. It counts as having joined the new
    /// engine, so that a renewal never creates it there.
    async fn track_reservation(&self, Refresh { claim: key, ttl, .. }: &Refresh) -> Result<()> {
        if self.0.is_tracked(key) {
            return Ok(());
        }
        let Some(queue) = Engine::inspect(self, Query::exactly(&key.name), None).await?.queue(&key.name)
        else {
            return Ok(());
        };
        let mut held = queue.claims.into_iter().filter(|view| view.token.is_some());
        let Some(view) = held.find(|view| view.id == key.id && view.meta.is_reservation()) else {
            return Ok(());
        };
        let claim = Claim {
            name: queue.name,
            id: view.id,
            capacity: queue.capacity,
            weight: view.weight,
            ttl: *ttl,
            at_least: Duration::ZERO,
            raise: None,
            meta: view.meta,
        };
        if let Some(tracked) = self.0.claims.lock().unpoisoned().join(&claim, self.0.old.host().env.now()) {
            tracked.granted.get_or_init(|| true);
            tracked.joined_new.set();
        }
        Ok(())
    }

    /// Awaits the old engine's reply, and takes each claim on to the new engine if the old one has granted it. Each claim comes
    /// with the TTL of its request.
    fn continue_all(
        &self,
        mut old: Reply<Standing>,
        claims: Vec<(Option<Arc<Tracked>>, Duration)>,
        is_try: bool,
    ) -> Reply<Standing> {
        let inner = Arc::clone(&self.0);
        Reply::new(async move {
            let Answers { results, resent } = old.answers().await;
            let (inner, resent) = (&*inner, &AtomicBool::new(resent));
            let answers = results.into_iter().zip(claims).map(|(old, (tracked, ttl))| async move {
                let Some(tracked) = tracked else { return Ok(Standing::Gone) };
                let old = old.map_err(|error| inner.old_failed(&tracked, error))?;
                // The old engine has stored the claim. So any error gets an unknown outcome, which makes the client withdraw the
                // claim.
                let standing = inner
                    .advance(&tracked, old, ttl, is_try, resent)
                    .await
                    .map_err(|error| error.with_outcome(Outcome::Unknown))?;
                if matches!(standing, Standing::Gone | Standing::Refused(_)) {
                    inner.claims.lock().unpoisoned().remove(&tracked.claim.id);
                }
                Ok(standing)
            });
            Answers { results: join_all(answers).await.into(), resent: resent.load(SeqCst) }
        })
    }
}

impl Inner {
    fn is_tracked(&self, claim: &ClaimRef) -> bool {
        self.claims.lock().unpoisoned().get(&claim.id).is_some()
    }

    /// Handles an error of the old engine. If the error is permanent and the request was not applied, this forgets a claim that
    /// was not yet granted, because the client will send no `leave` for it.
    fn old_failed(&self, tracked: &Tracked, error: Error) -> Error {
        if !error.is_transient() && error.outcome() == Outcome::NotApplied && tracked.granted.get().is_none()
        {
            self.claims.lock().unpoisoned().remove(&tracked.claim.id);
        }
        self.old.label(error)
    }

    /// Whether the old and the new engine are the same, possibly under two names.
    fn stays(&self) -> bool {
        self.old.is_known_same(&self.new)
    }

    fn is_after_cut_over(&self, tracked: &Tracked) -> bool {
        let has_arrived = |record: Arc<Record>| record.has_arrived(&tracked.claim.name, &self.plan);
        *tracked.after_cut_over.get_or_init(|| self.new.known_record().is_some_and(has_arrived))
    }

    /// The claim to send to the new engine. Unless the cut-over is known to have happened, `tag` is appended to the claim's owner
    /// label, so that listings can show the token from before the cut-over.
    fn tagged(&self, tracked: &Tracked, tag: Tag) -> Claim {
        if self.is_after_cut_over(tracked) { tracked.claim.clone() } else { tag.attach(&tracked.claim) }
    }

    /// The claim to send to the old engine. If that is also the new engine, the token offset from before the cut-over is appended
    /// to the claim's owner label.
    fn for_old(&self, tracked: &Tracked) -> Claim {
        let Some(record) = self.old.known_record().filter(|_| self.stays()) else {
            return tracked.claim.clone();
        };
        self.tagged(
            tracked,
            Tag::Offset(record.shift_before(&tracked.claim.name, &self.plan, &self.old).offset),
        )
    }

    /// Given the claim's standing on the old engine, returns its standing on both. The new engine is asked only once the old one
    /// has granted the claim.
    async fn advance(
        &self,
        tracked: &Tracked,
        old: Standing,
        ttl: Duration,
        is_try: bool,
        resent: &AtomicBool,
    ) -> Result<Standing> {
        let Standing::Held { token: old_token, ttl: old_ttl } = old else { return Ok(old) };
        let name = &tracked.claim.name;
        let old_token =
            self.old.record().await?.shift_before(name, &self.plan, &self.old).token(old_token)?;
        let new =
            if self.stays() { old } else { self.send_new(tracked, old_token, ttl, is_try, resent).await? };
        Ok(match new {
            Standing::Held { token, ttl } => match self.token(tracked, old_token, token).await? {
                Some(token) => Standing::Held { token, ttl: ttl.min(old_ttl) },
                None => {
                    drop(evict(&self.new, &tracked.claim).await);
                    drop(evict(&self.old, &tracked.claim).await);
                    Standing::Gone
                }
            },
            Standing::Queued { ahead, ttl, look_again } => {
                Standing::Queued { ahead, ttl: ttl.min(old_ttl), look_again }
            }
            Standing::Refused(why) => {
                // The claim must be removed from the old engine here, because a client does not withdraw a refused claim. If the
                // removal fails, the error makes the client withdraw it.
                evict(&self.old, &tracked.claim).await?;
                Standing::Refused(why)
            }
            Standing::Gone => Standing::Gone,
        })
    }

    /// Joins, tries or renews the claim on the new engine. `old` is the token that the old engine has granted.
    async fn send_new(
        &self,
        tracked: &Tracked,
        old: Token,
        ttl: Duration,
        is_try: bool,
        resent: &AtomicBool,
    ) -> Result<Standing> {
        let (engine, claim) = (&self.new.connect().await?.engine, &tracked.claim);
        if tracked.left.load(SeqCst) {
            return Ok(Standing::Gone);
        }
        let refresh = async || {
            let answer = only(engine.refresh(&[Refresh { claim: claim.key(), ttl, raise: None }])).await;
            answer.map_err(|error| self.new.label(error))
        };
        let had_joined = tracked.joined_new.is_set();
        // Renew instead of joining again. If a claim that was granted has since expired, a later holder may have had a higher
        // token, so the claim must not be granted again.
        if had_joined && (!is_try || tracked.granted.get().is_some()) {
            return refresh().await;
        }
        let mut reply = join_method(is_try)(&**engine, &[self.tagged(tracked, Tag::Token(old))]);
        let answer = only(&mut reply).await;
        resent.fetch_or(reply.was_resent(), SeqCst);
        if let Ok(Standing::Refused(_)) = answer {
            // If a concurrent request for the same claim has already been granted, the grant stands. Otherwise this sets
            // `granted` to false, so that no request for the claim is granted later.
            if *tracked.granted.get_or_init(|| false) {
                return refresh().await;
            }
            tracked.left.store(true, SeqCst);
            // A concurrent `refresh` may have queued the claim on the new engine after this refusal, so remove it there.
            if !had_joined && tracked.joined_new.is_set() {
                evict(&self.new, claim).await?;
            }
            return answer;
        }
        let answer = answer.inspect(|_| tracked.joined_new.set());
        if tracked.left.load(SeqCst) {
            // The claim has ended meanwhile. Its `leave` or its refused try may have reached the new engine before this `join`
            // did, so remove it again.
            drop(evict(&self.new, claim).await);
            return Ok(Standing::Gone);
        }
        answer.map_err(|error| self.new.label(error))
    }

    /// Chooses the token of a claim that both engines hold: the old engine's before the cut-over, and the new engine's after it.
    /// Returns `None` if the claim must be withdrawn, because its owner label was tagged with the old token and the cut-over has
    /// happened since, or because the new engine has refused it meanwhile.
    async fn token(&self, tracked: &Tracked, old: Token, new: Token) -> Result<Option<Token>> {
        let name = &tracked.claim.name;
        if self.is_after_cut_over(tracked) && *tracked.granted.get_or_init(|| true) {
            return self.new.record().await?.shift(name).token(new).map(Some);
        }
        if tracked.granted.get().is_none() {
            let has_arrived = self.new.read_record().await?.has_arrived(name, &self.plan);
            tracked.granted.get_or_init(|| !has_arrived);
        }
        Ok((tracked.granted.get() == Some(&true)).then_some(old))
    }

    /// The engine that issues the tokens: the old one before the cut-over, and the new one after it.
    async fn issuer(&self) -> Result<&Tier> {
        Ok(if self.plan.is_cut_over(&self.new).await? { &self.new } else { &self.old })
    }
}

/// Removes a claim that was never granted to the client. If this fails, the claim expires after its TTL.
async fn evict(tier: &Tier, claim: &Claim) -> Result<()> {
    only(tier.leave(&[Leave { claim: claim.key(), manner: Manner::Evict }]))
        .await
        .map(drop)
        .map_err(|error| tier.label(error))
}

fn join_method(is_try: bool) -> Method<Claim> {
    if is_try { |engine, claims| engine.try_claim(claims) } else { |engine, claims| engine.join(claims) }
}

impl Engine for Both {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.enter(claims, false)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.enter(claims, true)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        if claims.iter().all(|request| self.0.is_tracked(&request.claim)) {
            return self.renew(claims);
        }
        let (both, claims) = (self.clone(), claims.to_vec());
        Reply::new(async move {
            match try_join_all(claims.iter().map(|request| both.track_reservation(request))).await {
                Ok(_) => both.renew(&claims).answers().await,
                Err(error) => fail_all(claims.len(), &error),
            }
        })
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let Inner { old, new, claims: tracked, .. } = &*self.0;
        let mut were_held = Batch::new();
        for leave in claims {
            let ended = (leave.manner != Manner::Revoke)
                .then(|| tracked.lock().unpoisoned().remove(&leave.claim.id))
                .flatten();
            were_held.push(
                ended.is_some_and(|ended| {
                    !ended.left.swap(true, SeqCst) && ended.granted.get() == Some(&true)
                }),
            );
        }
        if self.0.stays() {
            return old.leave(claims);
        }
        // The request to the new engine is sent first, so that the next claim that the old engine grants usually finds the new
        // one free.
        let replies = join(new.leave(claims), old.leave(claims));
        // A `leave` reports a holder as missing if either engine has lost its claim, because clients in other phases use only one
        // of the engines. That does not apply to a waiter, which may never have reached the new engine.
        let merge = |((new, old), was_held): ((Result<Left>, Result<Left>), bool)| {
            Ok(Left::missing_if([new?, old?].contains(&Left::Missing) && was_held))
        };
        Reply::later(
            replies.map(move |(new, old)| new.into_iter().zip(old).zip(were_held).map(merge).collect()),
        )
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        let Inner { old, new, claims, .. } = &*self.0;
        let joined = claims.lock().unpoisoned().get(&claim.id).map(|tracked| tracked.joined_new.wait());
        let (new, key) = (new.clone(), claim.clone());
        let later = stream::iter(joined).then(|joined| joined).flat_map(move |()| new.watch(&key));
        // A grant by one engine does not mean that the claim holds the lock, so each hint only makes the client poll.
        Box::pin(stream::select(old.watch(claim), later).map(|_| Hint::Look))
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (inner, handle) = (Arc::clone(&self.0), handle.cloned());
        Box::pin(async move { inner.issuer().await?.inspect(query, handle.as_ref()).await })
    }

    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(async move { inner.issuer().await?.times_left(&name).await })
    }

    fn alarms(&self) -> Alarms {
        Box::pin(stream::select(self.0.old.alarms(), self.0.new.alarms()))
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.0.old.gone_reason(claim).or_else(|| self.0.new.gone_reason(claim))
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        self.0.old.name_warning(name).or_else(|| self.0.new.name_warning(name))
    }

    fn explain_busy(&self, name: &Name) -> Work<Option<String>> {
        // Takes the first explanation that arrives. The engine that refused the caller answers at once, whereas the other may
        // need a request.
        let [old, new] = [&self.0.old, &self.0.new].map(|tier| stream::once(tier.explain_busy(name)));
        Box::pin(async move { stream::select(old, new).filter_map(std::future::ready).next().await })
    }

    leasehold_core::without!(lifeline, router, setting, jobs, examine, close_files);
}

impl fmt::Debug for Both {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Both").field(&self.0.old).field(&self.0.new).finish()
    }
}
