//! What a client and its rival do with one lock. Only the client's link has faults.
//!
//! Most claims last an hour. So a claim that a late request leaves behind outlasts the time limit of a step, unless the client removes it.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::{ClaimRef, Client, Clock, ErrorKind, Guard, IfFree, Manner, Mode, Moment, Mutex, Token};
use leasehold_core::engine::{ClaimView, Query};
use tokio::task::JoinSet;

use crate::fault_injection::history::{Hold, check};
use crate::setup::Setup;
use crate::verdict::{Failure, Verdict, ensure};

const HOUR: Duration = Duration::from_secs(3600);
/// A TTL or a minimum hold that the story waits for. It outlasts the first repetition of a removal.
const SHORT: Duration = Duration::from_secs(2);
/// The time that a waiter gets to join the queue. If it needs more, the story has another order of events.
const MOMENT: Duration = Duration::from_millis(200);
/// The interval of polls and retries.
const TICK: Duration = Duration::from_millis(25);

/// The steps in their order, as they go without a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The client takes the free lock, with a short TTL.
    Lock,
    /// Another task of the client waits, and then the rival.
    LocalWaiter,
    /// The holder renews.
    Renewal,
    /// The lock passes to the client's waiter, and from there to the rival.
    Handoff,
    /// The client tries to reserve the rival's lock.
    BusyReservation,
    /// The client waits with a minimum hold, and gives up.
    AbandonedWait,
    /// The client waits, and gets the lock from the rival.
    Waiter,
    /// The client releases the lock, which is then free.
    Release,
    /// The client tries the free lock, and releases it.
    FreeTry,
    /// The client locks with a short minimum hold and releases, and the rival waits for the lock.
    MinimumHold,
    /// The client reserves the lock, and the rival waits in vain.
    Reservation,
    /// The client extends the reservation, and works under it.
    Extension,
    /// The client ends the reservation.
    EndReservation,
    /// The client waits for the rival's lock, reserves it, and ends that reservation.
    WaitingReservation,
    /// The client reserves twice with an owner id, the rival works under that, and the client ends it by the id.
    OwnedReservation,
    /// After the last delivery, the rival and then the client get the lock.
    End,
}

pub(super) struct Story<'a> {
    setup: &'a Setup,
    /// The lock as the client and the rival see it, with a long TTL.
    own: Mutex,
    other: Mutex,
    rival: Client,
    history: History,
    holder: Option<Guard>,
    waiters: JoinSet<Verdict<Guard>>,
    /// The reservation's token, and its index in the history.
    reservation: Option<(Token, usize)>,
    /// The payloads of hour-long holds that a caller received and that were ended early. The manual lets a late copy of their
    /// join take the lock again, so the rival removes these claims, and no others.
    excused: Arc<std::sync::Mutex<Vec<String>>>,
}

impl<'a> Story<'a> {
    pub(super) async fn begin(setup: &'a Setup, client: &Client, name: &str) -> Verdict<Self> {
        // If a session's connection hangs, its locks may stay until the session ends.
        let ttl = setup.offered(if setup.info.shared_fate { SHORT } else { HOUR }).min(client.info().ttl_max);
        let (rival, name) = (setup.client().await?, setup.name(name));
        // This opens the session and fills the driver's caches, so that the story's requests concern its lock.
        let warm = lock(client.mutex(&format!("{name}-warm"))?.ttl(ttl), History::default());
        release(setup.within("a first lock is granted", warm).await??).await?;
        Ok(Self {
            setup,
            own: client.mutex(&name)?.ttl(ttl),
            other: rival.mutex(&name)?.ttl(ttl),
            rival,
            history: History::default(),
            holder: None,
            waiters: JoinSet::new(),
            reservation: None,
            excused: Arc::default(),
        })
    }

    /// The steps before [`Step::End`] that the engine can play.
    pub(super) fn steps(&self) -> Vec<Step> {
        use Step::*;
        let common =
            [Lock, LocalWaiter, Renewal, Handoff, BusyReservation, AbandonedWait, Waiter, Release, FreeTry];
        let with_minimum =
            [MinimumHold, Reservation, Extension, EndReservation, WaitingReservation, OwnedReservation];
        common.into_iter().chain(with_minimum.into_iter().filter(|_| self.setup.info.at_least)).collect()
    }

    /// Plays a step, which must end although the link has a fault, and checks the history so far.
    pub(super) async fn play(&mut self, step: Step) -> Verdict {
        let (setup, rival, mutex, excused) =
            (self.setup, self.rival.clone(), self.other.clone(), self.excused.clone());
        let ended = tokio::select! {
            ended = setup.within("the step ends", Box::pin(self.step(step))) => ended,
            failure = remove_excused(&rival, &mutex, &excused) => return failure,
        };
        if let Some(violation) = check(self.history.holds().clone()).first() {
            return Err(Failure::Violation(format!("in {step:?}, {violation}")));
        }
        ensure!(ended.is_ok(), "{step:?} is blocked, and the queue is {:?}", claims(&rival, &mutex).await?);
        ended?
    }

    async fn step(&mut self, step: Step) -> Verdict {
        let (own, other, history) = (self.own.clone(), self.other.clone(), self.history.clone());
        let short_ttl = self.setup.offered(SHORT);
        match step {
            Step::Lock => self.holder = Some(lock(own.ttl(short_ttl), history).await?),
            Step::LocalWaiter => {
                self.wait(own).await;
                self.wait(other).await;
            }
            Step::Renewal => {
                let guard = self.holder.as_ref().expect("the first step has locked");
                guard.renewed(guard.deadline()).await;
            }
            Step::Handoff => {
                self.pass_on().await?;
                self.pass_on().await?;
            }
            Step::BusyReservation if self.setup.info.at_least => {
                let payload = self.payload();
                if tolerate(own.payload(&payload).reserve(HOUR).await)?.flatten().is_some() {
                    self.excuse(payload);
                }
            }
            Step::BusyReservation => history.use_briefly(own.try_lock().await.if_free()).await?,
            Step::AbandonedWait => {
                let (payload, span) =
                    (self.payload(), if self.setup.info.at_least { HOUR } else { Duration::ZERO });
                let result = own.payload(&payload).at_least(span).lock_within(MOMENT).await.if_free();
                let is_granted = matches!(result, Ok(Some(_)));
                history.use_briefly(result).await?;
                if is_granted {
                    self.excuse(payload);
                }
            }
            Step::Waiter => {
                self.wait(own).await;
                self.pass_on().await?;
            }
            Step::Release => self.pass_on().await?,
            Step::FreeTry => history.use_briefly(own.try_lock().await.if_free()).await?,
            Step::MinimumHold => {
                let asked = BootClock.now();
                let guard = lock(own.at_least(SHORT), history.clone()).await?;
                // The margin covers the server's rounding and the drift of its clock.
                history.extend(guard.token(), asked + (SHORT - MOMENT));
                release(guard).await?;
                release(lock(other, history).await?).await?;
            }
            Step::Reservation => {
                let token = reserve(own.ttl(short_ttl), Duration::ZERO).await?;
                self.reservation = Some((token, history.begin(token)));
                history.use_briefly(other.lock_within(SHORT).await.if_free()).await?;
            }
            Step::Extension => {
                let (token, _) = self.reservation.expect("the step before has reserved");
                self.setup.ask(async || own.extend_reservation(token, HOUR * 2).await).await?;
                if let Some(guard) = tolerate(own.ttl(short_ttl).work_under(token, HOUR).await)? {
                    release(guard).await?;
                }
                history.use_briefly(other.try_lock().await.if_free()).await?;
            }
            Step::EndReservation => self.end_reservation().await?,
            Step::WaitingReservation => {
                let guard = lock(other, history.clone()).await?;
                let hand_over = async {
                    pause(MOMENT).await;
                    release(guard).await
                };
                let (token, ()) = tokio::try_join!(reserve(own.ttl(short_ttl), HOUR), hand_over)?;
                self.reservation = Some((token, history.begin(token)));
                self.end_reservation().await?;
            }
            Step::OwnedReservation => {
                let mine = own.ttl(short_ttl).reservation("job")?;
                let reserve = async || mine.reserve_within(HOUR, HOUR).await;
                let token = self.setup.ask(reserve).await?.token;
                let (index, repeated) = (history.begin(token), self.setup.ask(reserve).await?.token);
                ensure!(repeated == token, "the id has the tokens {token} and {repeated}");
                release(other.work_under(token, HOUR).await?).await?;
                history.use_briefly(other.try_lock().await.if_free()).await?;
                history.holds()[index].until = BootClock.now();
                self.setup.ask(async || mine.end().await).await?;
            }
            Step::End => {
                release(lock(other, history.clone()).await?).await?;
                release(lock(own, history).await?).await?;
            }
        }
        Ok(())
    }

    async fn end_reservation(&mut self) -> Verdict {
        let (token, index) = self.reservation.take().expect("an earlier step has reserved");
        self.history.holds()[index].until = BootClock.now();
        self.setup.ask(async || self.own.end_reservation(token).await).await.map(drop)
    }

    async fn wait(&mut self, mutex: Mutex) {
        self.waiters.spawn(lock(mutex, self.history.clone()));
        pause(MOMENT).await;
    }

    /// Releases the lock, and waits until one of the waiters has it, if there are any.
    async fn pass_on(&mut self) -> Verdict {
        release(self.holder.take().expect("an earlier step has locked")).await?;
        self.holder = self.waiters.join_next().await.transpose()?.transpose()?;
        Ok(())
    }

    /// A payload that identifies the claims of one call.
    fn payload(&self) -> String {
        format!("{:032x}", self.setup.env.rng.next())
    }

    fn excuse(&self, payload: String) {
        self.excused.lock().expect("no panic under it").push(payload);
    }
}

/// Runs until it fails.
async fn remove_excused(rival: &Client, mutex: &Mutex, excused: &std::sync::Mutex<Vec<String>>) -> Verdict {
    loop {
        pause(MOMENT).await;
        let payloads = excused.lock().expect("no panic under it").clone();
        for payload in payloads {
            for claim in claims(rival, mutex).await? {
                if claim.meta.payload.is_some_and(|text| text.ends_with(&payload)) {
                    tolerate(
                        rival
                            .unlock(ClaimRef { name: mutex.name().clone(), id: claim.id }, Manner::Evict)
                            .await,
                    )?;
                }
            }
        }
    }
}

async fn claims(client: &Client, mutex: &Mutex) -> Verdict<Vec<ClaimView>> {
    let page = tolerate(client.inspect(Query::exactly(mutex.name())).await)?;
    Ok(page.and_then(|page| page.queue(mutex.name())).map(|queue| queue.claims).unwrap_or_default())
}

/// Waits for the lock, and records the hold.
async fn lock(mutex: Mutex, history: History) -> Verdict<Guard> {
    loop {
        match tolerate(mutex.lock().await)? {
            Some(guard) => return Ok(history.watch(guard)),
            None => pause(TICK).await,
        }
    }
}

/// Reserves the lock for an hour. A late copy of the `join` blocks the lock only for the mutex's TTL, so it needs no excuse.
async fn reserve(mutex: Mutex, wait: Duration) -> Verdict<Token> {
    loop {
        match tolerate(mutex.reserve_within(HOUR, wait).await.if_free())?.flatten() {
            Some(token) => return Ok(token),
            None => pause(MOMENT).await,
        }
    }
}

async fn release(guard: Guard) -> Verdict {
    tolerate(guard.release().await).map(drop)
}

/// Turns the errors that a faulty link may cause into `None`.
fn tolerate<T>(result: leasehold::Result<T>) -> Verdict<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Lost) => Ok(None),
        result => Ok(Some(result?)),
    }
}

pub(super) async fn pause(span: Duration) {
    BootClock.sleep_until(BootClock.now() + span).await;
}

/// The intervals in which a holder was certainly entitled to the lock.
#[derive(Clone, Default)]
struct History(Arc<std::sync::Mutex<Vec<Hold>>>);

impl History {
    fn holds(&self) -> MutexGuard<'_, Vec<Hold>> {
        self.0.lock().expect("no panic under it")
    }

    /// Records a hold that lasts from now on, and returns its index.
    fn begin(&self, token: Token) -> usize {
        let mut holds = self.holds();
        holds.push(Hold {
            lock: 0,
            mode: Mode::Exclusive,
            token: token.get(),
            from: BootClock.now(),
            until: Moment::NEVER,
        });
        holds.len() - 1
    }

    fn extend(&self, token: Token, until: Moment) {
        for hold in self.holds().iter_mut().filter(|hold| hold.token == token.get()) {
            hold.until = hold.until.max(until);
        }
    }

    /// Records a guard for as long as it is valid. The clock is read before each check, so a stall only shortens the record.
    fn watch(&self, guard: Guard) -> Guard {
        let (history, lease, from) = (self.clone(), leasehold::Lease::clone(&guard), BootClock.now());
        if lease.is_valid() {
            self.holds().push(Hold {
                lock: 0,
                mode: Mode::Exclusive,
                token: lease.token().get(),
                from,
                until: from,
            });
            tokio::spawn(async move {
                while let (now, true) = (BootClock.now(), lease.is_valid()) {
                    history.extend(lease.token(), now);
                    pause(TICK).await;
                }
            });
        }
        guard
    }

    /// Records and releases the guard of a call that need not get one.
    async fn use_briefly(&self, result: leasehold::Result<Option<Guard>>) -> Verdict {
        match tolerate(result)?.flatten() {
            Some(guard) => release(self.watch(guard)).await,
            None => Ok(()),
        }
    }
}
