//! The public API of `leasehold-sim` at 7a9a257.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::ledger::HandOver;
use leasehold_core::observe::What;
use leasehold_core::{
    Claim, ClaimId, Clock, Engine, EngineInfo, ErrorKind, Hint, Lease, Leave, Moment, Name, Page, Query,
    Refresh, Rng, Standing, Token,
};
use leasehold_quorum::Config;
use leasehold_quorum::rules::Rules;
use leasehold_sim::campaign::{Campaign, Failure, Summary};
use leasehold_sim::check::book::{Book, Record};
use leasehold_sim::check::fence::Storage;
use leasehold_sim::check::history::Grant;
use leasehold_sim::check::{Rule, Verdict, Violation};
use leasehold_sim::clock::{Course, SimClock};
use leasehold_sim::dice::{Dice, SimRng};
use leasehold_sim::executor::{Executor, NodeId, Step, TimerKey, True};
use leasehold_sim::mutation::Mutation;
use leasehold_sim::network::broken::Store;
use leasehold_sim::network::engine::SimEngine;
use leasehold_sim::network::faults::{Fate, Faults, Hinting, LAST_ARRIVAL};
use leasehold_sim::network::server::{Make, Server};
use leasehold_sim::trace::{CallId, Event, Log, Outcome, Seen, Speaker, Told};
use leasehold_sim::walk::story::{Figure, Lasts, Line, Message, Span, Value, Who};
use leasehold_sim::walk::{Story, TTL_MAX, TTL_MIN, Terms, Walk};
use leasehold_sim::world::Report;
use leasehold_sim::world::plan::{Harm, Plan, Realm, Trouble, Weather};
use leasehold_sim::world::want::{Finish, Holding, Kind, Verb, Want};
use leasehold_sim::world::watch::{Watch, Watched};

use super::AutoTraits;

// Re-exports

same_items!(in_walk_story: leasehold_sim::walk::story == leasehold_sim::walk { Story });

// leasehold_sim::campaign

functions!(leasehold_sim::campaign {
    fn once(realm: Realm, seed: u64, mutation: Option<Mutation>, keep_trace: bool) -> Report;
    fn twice(realm: Realm, seed: u64, mutation: Option<Mutation>) -> (Report, Option<Failure>);
});

fields!(Campaign { realm: Realm, from: u64, seeds: u64, jobs: usize, mutation: Option<Mutation>, stop: bool });
implements!(Campaign: Clone + Copy + Debug + AutoTraits);
methods!(Campaign {
    fn run(&self) -> Summary;
});

variants!(Failure { Violation(Violation), Differs });
implements!(Failure: Clone + PartialEq + Eq + Debug + AutoTraits);

fields!(Summary { seeds: u64, events: u64, grants: u64, simulated: Duration, failures: BTreeMap<u64, Failure> });
implements!(Summary: Clone + Debug + Default + AutoTraits);

// leasehold_sim::check

variants!(Rule {
    Exclusion,
    TokenOrder,
    TokenUnique,
    LostUpdate,
    HandedOutValid,
    NotLostEarly,
    Kept,
    AtMost,
    AtLeast,
    Fifo,
    DeadForEver,
    NoLeak,
    NoStranger,
    EmptyAfterTtl,
    Liveness,
    DriverEnds,
    NoSurprise
});
implements!(Rule: Clone + Copy + PartialEq + Eq + Hash + Debug + PartialOrd + Ord + Display + AutoTraits);

implements!(Verdict: Clone + Debug + Default + AutoTraits);
methods!(Verdict {
    fn violated(&self, violation: Violation);
    fn get(&self) -> Option<Violation>;
});

fields!(Violation { rule: Rule, what: String, at: Option<True> });
implements!(Violation: Clone + PartialEq + Eq + Debug + Display + AutoTraits);
methods!(Violation {
    fn new(rule: Rule, what: impl Into<String>) -> Violation;
    fn at(at: True, rule: Rule, what: impl Into<String>) -> Violation;
});

// leasehold_sim::check::at_least

functions!(leasehold_sim::check::at_least {
    fn check(grants: &[Grant], book: &Book, engine: &Course) -> Result<(), Violation>;
});

// leasehold_sim::check::book

implements!(Book: Debug + Default + AutoTraits);
methods!(Book {
    fn get(&self, id: ClaimId) -> Option<&Record>;
    fn records(&self) -> impl Iterator<Item = &Record>;
    fn kept_since(&self, since: Moment) -> Duration;
});

fields!(Record { node: NodeId, life: u32, name: Name, call: Option<Arc<str>>, arrival: u64; .. });
implements!(Record: Clone + Debug + AutoTraits);
methods!(Record {
    fn is_excused(&self, now: Moment) -> bool;
    fn kept_until(&self) -> Option<Moment>;
});

// leasehold_sim::check::exclusion

functions!(leasehold_sim::check::exclusion {
    fn check(grants: &[Grant]) -> Result<(), Violation>;
});

// leasehold_sim::check::fence

implements!(Storage: Debug + Default + AutoTraits);
methods!(Storage {
    fn enter(&self, resource: usize, token: Token, exclusive: bool) -> Option<u64>;
    fn write(&self, resource: usize, token: Token, read: u64, now: True) -> Result<bool, Violation>;
});

// leasehold_sim::check::fifo

functions!(leasehold_sim::check::fifo {
    fn check['a](grants: impl IntoIterator<Item = &'a Grant>, book: &Book) -> Result<(), Violation>;
});

// leasehold_sim::check::history

fields!(Grant {
    call: CallId, claim: ClaimId, node: NodeId, resource: usize, weight: u32, capacity: u32, token: Token,
    spans: Vec<(True, True)>, at_least: bool
});
implements!(Grant: Clone + Debug + AutoTraits);
methods!(Grant {
    fn began(&self) -> True;
    fn conflicts(&self, other: &Grant) -> bool;
});

// leasehold_sim::check::leaks

functions!(leasehold_sim::check::leaks {
    fn late(page: &Page) -> Result<(), Violation>;
    fn soon(page: &Page, book: &Book, crashed: &BTreeSet<(NodeId, u32)>, clock: &SimClock) -> Result<(), Violation>;
    fn strangers(page: &Page, book: &Book) -> Result<(), Violation>;
});

// leasehold_sim::check::tokens

functions!(leasehold_sim::check::tokens {
    fn check(grants: &[Grant]) -> Result<(), Violation>;
    fn check_proposed(grants: &[Grant], proposed_at: impl Fn(Token) -> Option<True>) -> Result<(), Violation>;
});

// leasehold_sim::clock

implements!(Course: Clone + Debug + AutoTraits);
methods!(Course {
    fn new(shows: Duration, gain: i64, wall_micros: u64) -> Course;
    fn change(&mut self, from: True, gain: i64);
    fn jump(&mut self, from: True, micros: i64);
    fn true_wall(&mut self, micros: u64);
    fn shows(&self, at: True) -> u64;
    fn true_at(&self, moment: Moment) -> True;
    fn wall(&self, at: True) -> u64;
});

implements!(SimClock: Clone + Debug + Clock + AutoTraits);
methods!(SimClock {
    fn new(executor: Executor, course: Course) -> SimClock;
    fn at(&self, at: True) -> Moment;
    fn course(&self) -> &Course;
});

// leasehold_sim::dice

implements!(Dice: Clone + Debug + AutoTraits);
methods!(Dice {
    fn new(seed: u64, part: u64) -> Dice;
    fn below(&mut self, end: u64) -> u64;
    fn between(&mut self, least: u64, most: u64) -> u64;
    fn per_mille(&mut self, chance: u64) -> bool;
    fn span(&mut self, least: Duration, most: Duration) -> Duration;
    fn pick['a, T](&mut self, of: &'a [T]) -> &'a T;
});

implements!(SimRng: Debug + Rng + AutoTraits);
methods!(SimRng {
    fn new(dice: Dice) -> SimRng;
});

// leasehold_sim::executor

alias!(NodeId = usize);
alias!(TimerKey = (True, u64));
alias!(True = u64);

implements!(Executor: Clone + Debug + AutoTraits);
methods!(Executor {
    fn new(nodes: usize, dice: Dice) -> Executor;
    fn instant(nodes: usize, dice: Dice) -> Executor;
    fn now(&self) -> True;
    fn spawn(&self, node: NodeId, work: impl Future<Output = ()> + Send + 'static);
    fn at(&self, at: True, run: impl FnOnce() + Send + 'static) -> TimerKey;
    fn cancel(&self, key: TimerKey);
    async fn sleep_until(&self, at: True);
    async fn sleep(&self, span: Duration);
    fn pause(&self, node: NodeId);
    fn resume(&self, node: NodeId);
    fn kill(&self, node: NodeId);
    fn clear(&self);
    fn step(&self, limit: True) -> Step;
});

variants!(Step { Polled(NodeId), Event, Idle });
implements!(Step: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

// leasehold_sim::mutation

variants!(Mutation {
    DeadlineFromReply,
    NoDriftMargin,
    LeaveDropped,
    NoLook,
    HintRevives,
    NoRecheck,
    TokenNotBumped,
    TokenNotDurable,
    NoMintOnHandOver,
    Revives,
    ForgetsEarly,
    OwnerOnlyRelease,
    WallClockExpiry,
    StaleReply,
    JoinTwice,
    ReEntrant,
    LosesPlace,
    AcceptsAgain,
    NoLease,
    VotesByMessage,
    NoReRaise,
    ValidityFromReply,
    NoLeaveOnFailure,
    StaleIds
});
implements!(Mutation: Clone + Copy + PartialEq + Eq + Debug + FromStr<Err = String> + AutoTraits);
constant!(Mutation::ALL: &'static [Mutation]);
methods!(Mutation {
    fn name(self) -> &'static str;
    fn within(self) -> u64;
    fn about(self) -> &'static str;
    fn realm(self) -> Realm;
    fn quorum_rules(self) -> Rules;
    fn rules(self) -> leasehold_core::client::rules::Rules;
});

// leasehold_sim::network::broken

implements!(Store: Debug + AutoTraits);
methods!(Store {
    fn new(floor: u64, mutation: Option<Mutation>) -> Store;
    fn join(&mut self, now: Moment, claim: &Claim) -> Standing;
    fn refresh(&mut self, now: Moment, ask: &Refresh) -> Standing;
    fn leave(&mut self, now: Moment, ask: &Leave);
    fn hand_overs(&mut self) -> Vec<HandOver>;
    fn inspect(&self, now: Moment, query: &Query) -> Page;
    fn restart(&mut self, gap: u64);
});

// leasehold_sim::network::engine

implements!(SimEngine: Debug + Engine + AutoTraits);
methods!(SimEngine {
    fn new(info: EngineInfo, server: Server, node: NodeId, life: u32) -> SimEngine;
});

// leasehold_sim::network::faults

constant!(LAST_ARRIVAL: Duration);

fields!(Fate {
    request: Option<Duration>, reply: Option<Duration>, duplicate: Option<Duration>, resend: Option<Duration>,
    turn_away: bool, timeout: Option<Duration>
});
implements!(Fate: Clone + Copy + Debug + AutoTraits);

fields!(Faults {
    until: True,
    delay: (Duration, Duration),
    slow_most: Duration,
    slow: u64,
    lose_request: u64,
    lose_reply: u64,
    duplicate: u64,
    resend: u64,
    turn_away: u64,
    hang: u64,
    timeout: Duration,
    hinting: Hinting,
    lose_hint: u64,
    double_hint: u64
});
implements!(Faults: Clone + Debug + AutoTraits);
methods!(Faults {
    fn delay(&self, now: True, dice: &mut Dice) -> Duration;
    fn arrival(&self, now: True, delay: Duration, dice: &mut Dice) -> True;
    fn fate(&self, now: True, dice: &mut Dice) -> Fate;
});

variants!(Hinting { Held, Look, Mixed, Silent });
implements!(Hinting: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

// leasehold_sim::network::server

fields!(Make { nth: u64, mutation: Option<Mutation>, by_wall: bool });
implements!(Make: Clone + Copy + Debug + Default + AutoTraits);

implements!(Server: Clone + Debug + AutoTraits);
methods!(Server {
    fn new(executor: &Executor, clock: &SimClock, faults: Faults, arg3: Make, log: &Log, verdict: &Verdict,
        dice: Dice) -> Server;
});

// leasehold_sim::trace

alias!(CallId = u32);

variants!(Event {
    Calls(NodeId, CallId, Want), Returns(NodeId, CallId, Outcome), LetsGo(NodeId, CallId, &'static str),
    Does(NodeId, &'static str), Tells(NodeId, ClaimId, Told), Sends(NodeId, u64, &'static str, Vec<ClaimId>),
    Applies(u64, ClaimId, Seen), Deaf(u64), Answers(u64), Fails(u64, &'static str), Hints(ClaimId, Told),
    Nemesis(&'static str, NodeId), Says(Speaker, String)
});
implements!(Event: Clone + Hash + Debug + Display + AutoTraits);

implements!(Log: Clone + Debug + AutoTraits);
methods!(Log {
    fn new(keep: bool) -> Log;
    fn add(&self, now: True, event: &Event);
    fn digest(&self) -> (u64, u64);
    fn take(&self) -> Vec<(True, Event)>;
    fn take_lines(&self) -> Vec<String>;
});

variants!(Outcome { Holds(Token, ClaimId), Busy, Dropped, Error(ErrorKind) });
implements!(Outcome: Clone + Copy + Hash + Debug + AutoTraits);

variants!(Seen { Held(Token, Duration), Queued(u32, Duration), Refused, Gone, Left });
implements!(Seen: Clone + Copy + Hash + Debug + AutoTraits);
implements!(['r] Seen: From<&'r Standing>);

variants!(Speaker { Client(NodeId), Storage, World });
implements!(Speaker: Clone + Copy + PartialEq + Eq + Hash + Debug + AutoTraits);

variants!(Told { What(What), Hint(Hint) });
implements!(Told: Clone + Copy + Debug + Hash + AutoTraits);

// leasehold_sim::walk

constant!(TTL_MAX: Duration);
constant!(TTL_MIN: Duration);
functions!(leasehold_sim::walk {
    fn play(walk: Walk, terms: &Terms) -> Result<Story, String>;
});

fields!(Story {
    walk: &'static str, title: &'static str, setting: String, ttl: True, nodes: usize, latency: True,
    figures: Vec<Figure>, lines: Vec<Line>, spans: Vec<Span>, messages: Vec<Message>, ends: True
});
implements!(Story: Clone + Debug + serde::Serialize + AutoTraits);

fields!(Terms { ttl: Duration, nodes: Option<usize>, latency: Duration });
implements!(Terms: Clone + Copy + Debug + Default + AutoTraits);

variants!(Walk { Normal, Crash, Partition, Fencing });
implements!(Walk: Clone + Copy + PartialEq + Eq + Debug + clap::ValueEnum + AutoTraits);

// leasehold_sim::walk::story

functions!(leasehold_sim::walk::story {
    fn span(nanos: u64) -> String;
});

fields!(Figure { name: &'static str, value: Value, says: String });
implements!(Figure: Clone + Debug + serde::Serialize + AutoTraits);

variants!(Lasts { Waits, Holds, Overdue, Paused, Dead, LeaseOfA, LeaseOfB });
implements!(Lasts: Clone + Copy + PartialEq + Eq + Debug + serde::Serialize + AutoTraits);

fields!(Line { at: True, who: Who, what: String });
implements!(Line: Clone + Debug + serde::Serialize + AutoTraits);

fields!(Message {
    from: Who, to: Who, verb: &'static str, sent: True, applied: Option<True>, answered: Option<True>
});
implements!(Message: Clone + Debug + serde::Serialize + AutoTraits);

fields!(Span { who: Who, from: True, to: True, what: Lasts });
implements!(Span: Clone + Debug + serde::Serialize + AutoTraits);

variants!(Value { Span(u64), At(True), Number(u64) });
implements!(Value: Clone + Copy + PartialEq + Eq + Debug + serde::Serialize + AutoTraits);
methods!(Value {
    fn text(self) -> String;
});

variants!(Who { World, Client(NodeId), Node(usize), Nodes(usize, usize), Storage });
implements!(Who: Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Debug + Display + serde::Serialize + AutoTraits);

// leasehold_sim::world

functions!(leasehold_sim::world {
    fn run(realm: Realm, seed: u64, mutation: Option<Mutation>, keep_trace: bool) -> Report;
});

fields!(Report {
    violation: Option<Violation>, digest: (u64, u64), grants: usize, simulated: Duration, lines: Vec<String>
});
implements!(Report: Clone + PartialEq + Eq + Debug + AutoTraits);

// leasehold_sim::world::plan

fields!(Harm { pause: u64, crash: u64, restart: u64, cut: u64, every: Duration });
implements!(Harm: Clone + Debug + AutoTraits);

fields!(Plan {
    unit: Duration, heal_at: True, weather: Weather, resources: Vec<Kind>, tasks: Vec<usize>, deeds: u64,
    clocks: Vec<Course>, engine_clocks: Vec<Course>, quorum: Option<Trouble>, asks: Config, faults: Faults,
    harm: Harm, info: EngineInfo
});
implements!(Plan: Clone + Debug + AutoTraits);
methods!(Plan {
    fn draw(seed: u64) -> Plan;
    fn draw_quorum(seed: u64) -> Plan;
    fn is_lossy(&self) -> bool;
    fn slack(&self) -> Duration;
    fn is_calm(&self) -> bool;
    fn patience(&self) -> Duration;
});

variants!(Realm { Single, Quorum });
implements!(Realm: Clone + Copy + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Realm {
    fn plan(self, seed: u64) -> Plan;
});

variants!(Trouble { None, Jumps, Losses });
implements!(Trouble: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

variants!(Weather { Calm, Mixed, Storm });
implements!(Weather: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

// leasehold_sim::world::want

functions!(leasehold_sim::world::want {
    fn resource_name(resource: usize) -> String;
});

variants!(Finish { Drop, Release, ReleaseDropped(u32) });
implements!(Finish: Clone + Copy + PartialEq + Eq + Hash + Debug + AutoTraits);

variants!(Holding { Not, For(Duration), UntilLost(Duration) });
implements!(Holding: Clone + Copy + PartialEq + Eq + Hash + Debug + AutoTraits);

variants!(Kind { Mutex, RwLock, Semaphore(u32) });
implements!(Kind: Clone + Copy + PartialEq + Eq + Hash + Debug + AutoTraits);
methods!(Kind {
    fn capacity(self) -> u32;
});

variants!(Verb { Lock, Try, Timeout(Duration), DropAfterPolls(u32), DropAfter(Duration), Run });
implements!(Verb: Clone + Copy + PartialEq + Eq + Hash + Debug + AutoTraits);

fields!(Want {
    resource: usize, with: Vec<usize>, kind: Kind, weight: u32, verb: Verb, ttl: Duration, at_least: Duration,
    at_most: Option<Duration>, holding: Holding, finish: Finish
});
implements!(Want: Clone + Hash + Debug + Display + AutoTraits);
methods!(Want {
    fn draw(resources: &[Kind], unit: Duration, offered: &EngineInfo, dice: &mut Dice) -> Want;
    fn last(resources: &[Kind], resource: usize, unit: Duration, dice: &mut Dice) -> Want;
});

// leasehold_sim::world::watch

implements!(Watch: Clone + AutoTraits);
methods!(Watch {
    fn new(executor: &Executor, clocks: Arc<[SimClock]>, verdict: &Verdict, plan: &Plan) -> Watch;
    fn grants(&self) -> Vec<Grant>;
    fn begins(&self, node: NodeId, call: CallId, want: &Want, lease: &Lease) -> Watched;
    fn look(&self, node: NodeId);
    fn shut(&self, node: NodeId);
    fn revoked(&self, claim: ClaimId);
});

implements!(Watched: AutoTraits);
