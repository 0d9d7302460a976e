//! Clients lock, wait for reservations, extend them, work under them and end them, while requests are late, lost or repeated.
//! Each seed runs on the ledger and on the record engine, with and without owner ids.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::engine::Left;
use leasehold_core::kit::record::memory::{MemoryStore, Network, Table};
use leasehold_core::kit::record::{self, Options, RecordEngine};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    Batch, Claim, Client, Engine, Env, Error, ErrorKind, Guard, Leave, Memory, Moment, Outcome, Refresh,
    Reply, Standing, Token,
};
use leasehold_sim::clock::{Course, SimClock};
use leasehold_sim::dice::{Dice, SimRng};
use leasehold_sim::executor::{Executor, Step};
use leasehold_sim::sample::sample;

const TTL: Duration = Duration::from_secs(6);
const SPAN_MAX: Duration = Duration::from_secs(40);
/// How long the clients act, and requests have faults.
const RUN: Duration = Duration::from_secs(300);

/// Loses one request in twenty and as many replies, and delivers one request in ten again up to a minute later.
#[derive(Clone, Debug)]
struct Link {
    executor: Executor,
    env: Env,
    /// Whether a late request can be a second copy, and not only one that its sender has given up.
    repeats: bool,
}

impl Link {
    fn draw(&self, end: u64) -> u64 {
        (self.env.rng.next() % u128::from(end)) as u64
    }
}

impl Network for Link {
    async fn send<T: Send + 'static>(&self, request: impl Fn() -> T + Send + Sync + 'static) -> Option<T> {
        let fate = if self.env.now() < Moment::BOOT + RUN { self.draw(20) } else { u64::MAX };
        let (request, delay) = (Arc::new(request), || Duration::from_micros(self.draw(50_000)));
        if fate == 0 || fate == 1 && self.repeats {
            let (request, after) = (Arc::clone(&request), self.draw(60_000_000_000) >> self.draw(6));
            self.executor.at(self.executor.now() + after, move || drop(request()));
        }
        self.executor.sleep(delay()).await;
        let reply = (fate != 2 && fate != 0).then(|| request());
        self.executor.sleep(delay()).await;
        reply.filter(|_| fate != 3)
    }
}

/// The ledger behind a [`Link`].
#[derive(Debug)]
struct Remote(Arc<Memory>, Link);

impl Remote {
    fn send<I: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        items: &[I],
        method: fn(&Memory, &[I]) -> Reply<T>,
    ) -> Reply<T> {
        let (memory, link, items, count) = (Arc::clone(&self.0), self.1.clone(), items.to_vec(), items.len());
        Reply::later(async move {
            let lost =
                || Err(Error::new(ErrorKind::Unavailable, "send", "no reply").with_outcome(Outcome::Unknown));
            match link.send(move || method(&memory, &items)).await {
                Some(reply) => reply.await,
                None => std::iter::repeat_with(lost).take(count).collect::<Batch<_>>(),
            }
        })
    }
}

impl Wrapper for Remote {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send(claims, Engine::join)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send(claims, Engine::try_claim)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.send(claims, Engine::refresh)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.send(claims, Engine::leave)
    }
}

/// A time in which a caller was entitled to the lock.
#[derive(Clone, Copy, Debug)]
struct Span {
    token: Token,
    from: Moment,
    until: Moment,
    /// Whether a guard was held. Otherwise it is the time that a reservation was promised.
    is_guard: bool,
}

#[derive(Debug, Default)]
struct History {
    spans: Vec<Span>,
    /// The tokens of reservations, which every client may use.
    tokens: Vec<Token>,
    /// When each call to end a reservation began.
    ends: Vec<(Token, Moment)>,
    /// The reservations that are known to have ended.
    ended: HashSet<Token>,
    extensions: usize,
    works: usize,
}

struct Actor {
    client: Client,
    history: Arc<Mutex<History>>,
    dice: Dice,
    has_ids: bool,
}

impl Actor {
    fn now(&self) -> Moment {
        self.client.clock().now()
    }

    async fn act(&mut self) -> leasehold_core::Result<()> {
        let (mutex, span) = (self.client.mutex("m")?.ttl(TTL), self.dice.span(TTL / 6, SPAN_MAX));
        let (began, history) = (self.now(), Arc::clone(&self.history));
        let token = history
            .lock()
            .unwrap()
            .tokens
            .iter()
            .rev()
            .take(2)
            .nth(usize::from(self.dice.per_mille(100)))
            .copied();
        let had_ended = token.is_some_and(|token| history.lock().unwrap().ended.contains(&token));
        if self.has_ids && self.dice.per_mille(600) {
            return self.act_by_id(&mutex, span).await;
        }
        match (self.dice.below(10), token) {
            (0, _) => self.hold(mutex.lock_within(span).await?).await,
            (1..=3, Some(token)) => {
                mutex.extend_reservation(token, span).await?;
                assert!(!had_ended, "{token} was revived");
                let history = &mut *history.lock().unwrap();
                // The reservation has lasted without a gap.
                let from =
                    history.spans.iter().find(|span| span.token == token).map_or(began, |span| span.from);
                history.spans.push(Span { token, from, until: began + span, is_guard: false });
                history.extensions += 1;
            }
            (4..=6, Some(token)) => {
                let guard = mutex.work_under(token, TTL).await?;
                assert!(!had_ended && guard.token() == token, "work has started under {token}");
                history.lock().unwrap().works += 1;
                self.hold(guard).await;
            }
            (7, Some(token)) => {
                history.lock().unwrap().ends.push((token, began));
                mutex.end_reservation(token).await?;
                history.lock().unwrap().ended.insert(token);
            }
            _ => {
                let token = mutex.reserve_within(span, self.dice.span(Duration::ZERO, TTL * 3)).await?;
                // The reply to the confirmation takes at most 50 ms.
                let (from, history) = (self.now(), &mut *history.lock().unwrap());
                history.spans.push(Span { token, from, until: from + span - TTL / 6, is_guard: false });
                history.tokens.push(token);
            }
        }
        Ok(())
    }

    /// Acts for one of two ids, which all clients share. Some calls for a reservation are cancelled.
    async fn act_by_id(
        &mut self,
        mutex: &leasehold_core::Mutex,
        span: Duration,
    ) -> leasehold_core::Result<()> {
        let (reservation, began) = (mutex.reservation(["a", "b"][self.dice.below(2) as usize])?, self.now());
        match self.dice.below(4) {
            0 => {
                let guard = reservation.work_under(TTL).await?;
                self.history.lock().unwrap().works += 1;
                self.hold(guard).await;
            }
            1 => {
                let Some(found) = reservation.find().await? else { return Ok(()) };
                self.history.lock().unwrap().ends.push((found.token(), began));
                found.end().await?;
            }
            _ => {
                let cancel = began + self.dice.span(Duration::ZERO, TTL * 4);
                let call = reservation.reserve_within(span, self.dice.span(Duration::ZERO, TTL * 3));
                let Some(reserved) = self.client.clock().in_time(cancel, call).await else { return Ok(()) };
                let (token, from, history) =
                    (reserved?.token, self.now(), &mut *self.history.lock().unwrap());
                history.spans.push(Span { token, from, until: from + span - TTL / 6, is_guard: false });
                history.tokens.push(token);
            }
        }
        Ok(())
    }

    /// Works for a while. After a loss, the work takes as long to stop as its last lease allows.
    async fn hold(&mut self, guard: Guard) {
        let (clock, from) = (self.client.clock(), self.now());
        if clock.in_time(from + self.dice.span(Duration::ZERO, TTL * 2), guard.lost()).await.is_some() {
            clock.sleep_until(guard.deadline()).await;
        }
        let span =
            Span { token: guard.token(), from, until: clock.now().min(guard.deadline()), is_guard: true };
        self.history.lock().unwrap().spans.push(span);
        if self.dice.per_mille(500) {
            drop(guard.release().await);
        }
    }
}

/// Runs one seed, and returns how many extensions and guards under reservations it had.
fn run(seed: u64, is_record: bool, has_ids: bool) -> [usize; 2] {
    let executor = Executor::instant(1, Dice::new(seed, 0));
    let clock = SimClock::new(executor.clone(), Course::new(Duration::ZERO, 0, 1_800_000_000_000_000));
    let env = Env { clock: Arc::new(clock), rng: Arc::new(SimRng::new(Dice::new(seed, 1))) };
    let (memory, table) = (Arc::new(Memory::new(env.clone())), Table::default());
    let (history, served) = (Arc::<Mutex<History>>::default(), Arc::new(Mutex::new(0)));
    for nth in 0..5 {
        // On the ledger, a second copy of a `join` can bring back an ended claim, which ADR 82 lists as a limit of owner ids.
        let network = Link { executor: executor.clone(), env: env.clone(), repeats: is_record || !has_ids };
        let spawner = executor.clone();
        let builder = if is_record {
            let store = MemoryStore {
                table: table.clone(),
                network,
                attempts_max: 2,
                can_enter: true,
                returns_current: true,
            };
            let options = Options::new(Duration::from_millis(500), Duration::from_secs(3));
            let spawn = move |work| spawner.spawn(0, work);
            Client::builder(RecordEngine::with_spawner(
                store,
                record::info("record"),
                options,
                env.clone(),
                spawn,
            ))
        } else {
            Client::builder(Remote(Arc::clone(&memory), network))
        };
        let (client, driver) = builder.env(env.clone()).build().unwrap();
        let (mut actor, served) = (
            Actor { client, history: Arc::clone(&history), dice: Dice::new(seed, 2 + nth), has_ids },
            Arc::clone(&served),
        );
        executor.spawn(0, driver.run());
        executor.spawn(0, async move {
            while actor.now() < Moment::BOOT + RUN {
                if let Err(error) = actor.act().await {
                    let is_expected =
                        matches!(error.kind(), ErrorKind::Busy | ErrorKind::Lost | ErrorKind::Unavailable);
                    assert!(is_expected, "seed {seed}: {error}");
                }
                let pause = actor.dice.span(TTL / 60, TTL);
                actor.client.clock().sleep_until(actor.now() + pause).await;
            }
            actor.client.mutex("m").unwrap().ttl(TTL).lock().await.unwrap().release().await.ok();
            *served.lock().unwrap() += 1;
        });
    }
    while *served.lock().unwrap() < 5 && executor.step(RUN.as_nanos() as u64 * 3) != Step::Idle {}
    executor.clear();
    assert_eq!(*served.lock().unwrap(), 5, "seed {seed}: the lock has stayed taken");

    let History { spans, ends, extensions, works, .. } = &mut *history.lock().unwrap();
    for span in spans.iter_mut().filter(|span| !span.is_guard) {
        span.until = ends
            .iter()
            .filter(|(token, _)| *token == span.token)
            .fold(span.until, |until, end| until.min(end.1));
    }
    for (nth, one) in spans.iter().enumerate() {
        for other in &spans[..nth] {
            let overlap = one.from.max(other.from) < one.until.min(other.until);
            let conflict = one.token != other.token || one.is_guard && other.is_guard;
            assert!(!(overlap && conflict), "seed {seed}: {one:?} overlaps {other:?}");
        }
    }
    [*extensions, *works]
}

#[test]
fn reservations_exclude_others_and_never_come_back() {
    for (is_record, has_ids) in [(false, false), (true, false), (false, true), (true, true)] {
        let counts: Vec<_> = sample(0..20, 3).map(|seed| run(seed, is_record, has_ids)).collect();
        assert!(counts.iter().any(|[extensions, works]| *extensions > 0 && *works > 0), "{counts:?}");
    }
}
