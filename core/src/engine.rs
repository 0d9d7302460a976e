//! The [`Engine`] trait, which stores the queues of locks, and its contract.
//!
//! # To ensure correctness
//! For each of these rules, the conformance suite has a test, and a deliberately broken engine that the test must catch.
//! 1. A repeated `join` renews the claim exactly as `refresh` does, and never queues it twice. The client recovers from a
//!    lost reply by sending the request again.
//! 2. `refresh` of a waiting claim keeps its position in the queue. `Gone` is final. Each claim has its own result.
//! 3. `leave` works for a claim whose `join` has an unknown outcome. If a `join` arrives after the `leave` of the same
//!    claim, that claim does not persist: another `leave` removes it, and otherwise it expires.
//! 4. Only a request of the claim's owner sets the claim's deadline. The `ttl` in a [`Standing`] counts from when the
//!    engine received the request that it answers.
//! 5. A hint may carry `Held`. The next holder then starts without another round trip, under the deadline of its own
//!    last refresh. Losing every hint adds latency, but never breaks correctness.
//! 6. The engine forgets a claim no earlier than `ttl` after it received the request, by the engine's own clock. No engine
//!    compares the wall clocks of two clients.
//! 7. The tokens of conflicting holds strictly increase. As far as [`EngineInfo`] promises it, they do so across a release,
//!    an expiry, a restart of the engine, the deletion of the lock's data and a backward step of the engine's clock.
//! 8. Two tasks of one client exclude each other, just as two clients do.
//! 9. A token that is proposed for a held claim is accepted if and only if it is above all tokens that the engine has
//!    issued or accepted for this lock. The acceptance is durable as far as `info()` promises durability. If the proposal
//!    is repeated, it is accepted again.
//! 10. After `try_claim`, the claim is held or does not exist. A try never passes a waiter, and never blocks another caller
//!     unless it is granted. Of overlapping tries of a free lock, at least one is granted.
//! 11. `leave` answers [`Left::Missing`] only for a claim that had ended before the call, and never because the engine
//!     has sent the request twice.
//!
//! An engine that may itself send a `join` or try twice says so in [`Answers::resent`], and one whose listing may lack a lock in
//! [`Page::incomplete`].

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{FutureExt, Stream};
use smallvec::SmallVec;

use crate::claim::{Claim, ClaimRef, Leave, Refresh};
use crate::error::{Error, ErrorKind, Result};
use crate::examine::Finding;
use crate::job::JobStore;
use crate::name::Name;
use crate::route::Router;
use crate::token::Token;
use crate::util::Work;

pub use crate::info::*;
pub use crate::listing::{ClaimView, ListingHandle, Page, QueueView, describe_holders};

/// The open file of [`Engine::lifeline`]: a `BorrowedFd` on Unix, and a `BorrowedHandle` on Windows.
pub type Lifeline<'a> = crate::system::BorrowedFile<'a>;

/// A batch of items; the common batch of one needs no allocation.
pub type Batch<T> = SmallVec<[T; 1]>;

/// A future for an engine's reply to a batch: one result for each item, in the order of the items.
///
/// The engine may send the request when its method is called, before this future is polled. Dropping the future neither
/// undoes nor stops the request.
#[must_use = "the results of the request are lost unless the reply is awaited"]
pub struct Reply<T> {
    answer: Answer<T>,
    pub(crate) is_passive: bool,
    resent: bool,
}

/// The results of a [`Reply`]. `Ready` saves an allocation for an engine that has its results at once.
enum Answer<T> {
    Ready(Option<Batch<Result<T>>>),
    Later(Work<Answers<T>>),
}

/// All that a [`Reply`] says.
#[derive(Debug)]
pub struct Answers<T> {
    /// One result for each item.
    pub results: Batch<Result<T>>,
    /// Whether the engine has itself sent a `join` or try of this batch more than once, so that a copy may still arrive although
    /// the request was answered. It means nothing for other requests.
    pub resent: bool,
}

impl<T> From<Batch<Result<T>>> for Answers<T> {
    fn from(results: Batch<Result<T>>) -> Self {
        Self { results, resent: false }
    }
}

impl<T: 'static> Reply<T> {
    /// A reply whose results come from a future, for a request that is sent only once.
    pub fn later(results: impl Future<Output = Batch<Result<T>>> + Send + 'static) -> Self {
        Self::new(results.map(Answers::from))
    }

    /// Converts each successful result. A ready reply stays ready.
    pub fn map_each<U>(self, mut convert: impl FnMut(T) -> U + Send + 'static) -> Reply<U> {
        let mut convert_all =
            move |all: Batch<Result<T>>| all.into_iter().map(|one| one.map(&mut convert)).collect();
        let answer = match self.answer {
            Answer::Ready(results) => Answer::Ready(results.map(convert_all)),
            Answer::Later(answers) => {
                Answer::Later(Box::pin(answers.map(move |Answers { results, resent }| Answers {
                    results: convert_all(results),
                    resent,
                })))
            }
        };
        Reply { answer, is_passive: false, resent: self.resent }
    }
}

impl<T> Reply<T> {
    /// A reply whose results are already available.
    pub const fn ready(results: Batch<Result<T>>) -> Self {
        Self { answer: Answer::Ready(Some(results)), is_passive: false, resent: false }
    }

    /// The reply of an engine that may resend a request, or that passes on the [`answers`](Self::answers) of another engine.
    pub fn new(answers: impl Future<Output = Answers<T>> + Send + 'static) -> Self {
        Self { answer: Answer::Later(Box::pin(answers)), is_passive: false, resent: false }
    }

    /// Awaits all that the reply says. Awaiting the reply itself yields only the results.
    ///
    /// # Cancel safety
    /// The reply can be awaited again, unless this has finished.
    pub async fn answers(&mut self) -> Answers<T> {
        Answers { results: (&mut *self).await, resent: self.resent }
    }

    /// [`Answers::resent`], once the reply has been awaited.
    pub const fn was_resent(&self) -> bool {
        self.resent
    }

    /// Declares whether the reply is passive, which means that the poll in which it succeeds wakes no task that other
    /// requests depend on (ADR 26).
    #[doc(hidden)]
    pub const fn passive(mut self, is_passive: bool) -> Self {
        self.is_passive = is_passive;
        self
    }

    /// Whether it was created by [`ready`](Self::ready).
    pub(crate) const fn is_ready(&self) -> bool {
        matches!(self.answer, Answer::Ready(_))
    }
}

// No field is structurally pinned.
impl<T> Unpin for Reply<T> {}

impl<T> Future for Reply<T> {
    type Output = Batch<Result<T>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.answer {
            Answer::Ready(answers) => Poll::Ready(answers.take().expect("polled after its answer")),
            Answer::Later(answers) => answers.as_mut().poll(cx).map(|answers| {
                self.resent = answers.resent;
                answers.results
            }),
        }
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.answer {
            Answer::Ready(_) => "Reply(ready)",
            Answer::Later(_) => "Reply(later)",
        })
    }
}

/// The result of [`Engine::times_left`].
pub type TimesLeft = Vec<(crate::ClaimId, Duration)>;

/// A stream of hints about one claim.
pub type Hints = Pin<Box<dyn Stream<Item = Hint> + Send>>;

/// A stream of [alarms](Engine::alarms). Each one asks the client to refresh all of its claims now.
pub type Alarms = Pin<Box<dyn Stream<Item = ()> + Send>>;

/// The alarms of an engine that never raises one.
pub fn no_alarms() -> Alarms {
    Box::pin(futures_util::stream::pending())
}

/// An alarm for each later value of this channel. Values that arrive together yield one.
pub fn alarms_of(channel: &tokio::sync::watch::Sender<()>) -> Alarms {
    Box::pin(futures_util::stream::unfold(channel.subscribe(), |mut alarm| async {
        alarm.changed().await.ok().map(|()| ((), alarm))
    }))
}

/// Stores the queues of locks. Every engine, every layer and the simulator implement this trait. See the [module](self) for
/// its contract.
///
/// The items of a batch are applied in order for each lock, and in any order between locks. A batch is not atomic, and the
/// failure of one claim never fails another. A transport failure is an [`Unknown`](crate::Outcome::Unknown) outcome for each
/// claim.
///
/// No method has a default, so an engine that passes requests on to others cannot forget one. An engine names the abilities that
/// it lacks in [`without!`](crate::without). One around a single other engine implements
/// [`Wrapper`](crate::kit::wrapper::Wrapper) instead, which forwards by default.
pub trait Engine: fmt::Debug + Send + Sync + 'static {
    /// This engine's features and guarantees.
    fn info(&self) -> &EngineInfo;

    /// Adds claims to their locks' queues. It is idempotent by claim id: a repeated `join` renews the claim.
    fn join(&self, claims: &[Claim]) -> Reply<Standing>;

    /// Like [`join`](Self::join), but leaves no claim waiting.
    ///
    /// A new claim is granted if it fits the capacity together with all live claims, including waiters. Otherwise the answer
    /// is [`Refusal::Busy`], and the engine should write nothing. A claim that is already held is renewed. A claim that is
    /// already waiting is removed, atomically with the check that it still waits, and is answered `Busy` too. The client
    /// sends no `leave` after `Busy`.
    ///
    /// If a server queues the claim all the same, as MySQL's first stored procedures do, the client withdraws it.
    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing>;

    /// Renews claims, whether they are held or waiting. Waiters also use it to poll.
    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing>;

    /// Ends claims. It is idempotent: ending a claim that does not exist succeeds. The reply tells whether each claim was already
    /// missing, if that takes no further request. The client then reports the hold as lost.
    fn leave(&self, claims: &[Leave]) -> Reply<Left>;

    /// Notifications for a waiting claim: that it should poll, or that it is now held. Hints may be late, duplicated or lost.
    /// If the lock is granted between the reply to `join` and the opening of the stream, the stream reports that, as far as the
    /// engine can.
    fn watch(&self, claim: &ClaimRef) -> Hints;

    /// Lists one page of holders and waiters, by lock name.
    ///
    /// `handle` stands for a listing of several pages. The engine may keep the result of a scan in it for the later pages. A
    /// caller that reads only one page passes `None`, because a handle can make the engine scan ahead.
    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>>;

    /// Asks the server how much time each of a lock's claims has left, rounded up. This is for engines whose
    /// [`ClaimView::ttl_left`] shows only the whole TTL, and only for display.
    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>>;

    /// Notifications of events that may affect any held or waiting claim, such as a lost session or a claim that an operator
    /// has ended. The client then refreshes all of its claims at once, without waiting until their renewals are due. Alarms may
    /// be late, duplicated or lost. An engine that cannot detect such events never yields one.
    fn alarms(&self) -> Alarms;

    /// The open file by which this engine knows that the client's process is alive. Once every process that has inherited the
    /// file has ended, the client's claims are skipped before their TTL ends. `None` if the engine cannot detect that.
    fn lifeline(&self) -> Option<Lifeline<'_>>;

    /// Why a claim is [gone](Standing::Gone), if the server gave a reason when it ended the claim's session. It does no I/O.
    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error>;

    /// Advice to show after this lock was found busy, if repeated tries might never acquire it.
    fn explain_busy(&self, name: &Name) -> Work<Option<String>>;

    /// A warning if the server's other lock clients would use a different key for this name, so that their locks and
    /// leasehold's would not exclude each other. It does no I/O.
    fn name_warning(&self, name: &Name) -> Option<Finding>;

    /// The engine's [`Router`], if it routes each name to one of several other engines.
    fn router(&self) -> Option<&dyn Router>;

    /// Applies `change`, if there is one, and returns the current value of the lock space's *setting*: one text of at most
    /// [`SETTING_BYTES_MAX`] bytes that never expires. The routing engine keeps the token offsets of moved routes there.
    ///
    /// Reads and changes are linearizable, and as durable as the engine's tokens. A read creates nothing, and needs no more
    /// permissions than locking does. An engine that cannot store a setting reads `None` and refuses changes.
    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>>;

    /// The store of the engine's [job](crate::job) records; `None` if it has no storage for them. It does no I/O.
    fn jobs(&self) -> Option<Arc<dyn JobStore>>;

    /// Checks the server's configuration, and changes nothing. The findings include the reasons for
    /// [`warnings`](EngineInfo::warnings) that still apply.
    fn examine(&self) -> Work<Result<Vec<Finding>>>;

    /// Waits for the engine's work on local files and closes them, so that their directory can be deleted. Requests that need
    /// them then fail with [`ErrorKind::Closed`].
    ///
    /// [Shut down](crate::Client::shutdown) the engine's clients first: the files stay open if this process still has claims
    /// through this engine.
    fn close_files(&self) -> Work<()>;
}

/// Implements the named methods of [`Engine`], or `warning` of [`JobStore`], for an engine that lacks those abilities. Each then
/// finds or does nothing. For example, write `without!(alarms, lifeline, router);` inside the `impl` block.
#[macro_export]
macro_rules! without {
    (alarms) => { fn alarms(&self) -> $crate::engine::Alarms { $crate::engine::no_alarms() } };
    (lifeline) => { fn lifeline(&self) -> Option<$crate::engine::Lifeline<'_>> { None } };
    (gone_reason) => { fn gone_reason(&self, _: &$crate::ClaimRef) -> Option<$crate::Error> { None } };
    (name_warning) => { fn name_warning(&self, _: &$crate::Name) -> Option<$crate::examine::Finding> { None } };
    (router) => { fn router(&self) -> Option<&dyn $crate::route::Router> { None } };
    (jobs) => { fn jobs(&self) -> Option<::std::sync::Arc<dyn $crate::job::JobStore>> { None } };
    (close_files) => { fn close_files(&self) -> $crate::kit::Work<()> { Box::pin(async {}) } };
    (explain_busy) => {
        fn explain_busy(&self, _: &$crate::Name) -> $crate::kit::Work<Option<String>> { Box::pin(async { None }) }
    };
    (times_left) => {
        fn times_left(&self, _: &$crate::Name) -> $crate::kit::Work<$crate::Result<$crate::engine::TimesLeft>> {
            Box::pin(async { Ok(Vec::new()) })
        }
    };
    (examine) => {
        fn examine(&self) -> $crate::kit::Work<$crate::Result<Vec<$crate::examine::Finding>>> {
            Box::pin(async { Ok(Vec::new()) })
        }
    };
    (setting) => {
        fn setting(&self, change: Option<$crate::engine::Swap>) -> $crate::kit::Work<$crate::Result<Option<String>>> {
            Box::pin(::std::future::ready($crate::engine::no_setting($crate::Engine::info(self), change.as_ref())))
        }
    };
    (warning) => {
        fn warning<'a>(&'a self, _: &'a $crate::Name) -> $crate::job::Call<'a, Option<String>> { Box::pin(async { Ok(None) }) }
    };
    ($($method:ident),+ ,) => { $crate::without!($($method),+); };
    ($first:ident, $($method:ident),+) => { $crate::without!($first); $($crate::without!($method);)+ };
}

/// The longest [setting](Engine::setting), in bytes of UTF-8.
pub const SETTING_BYTES_MAX: usize = 60_000;

/// A compare-and-set of an engine's [setting](Engine::setting). It changes nothing unless the value is `expected`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Swap {
    /// The value that was read; `None` if there was none.
    pub expected: Option<String>,
    /// The value to store, which is not empty.
    pub new: String,
}

/// [`Engine::setting`] for an engine that cannot store one.
///
/// # Errors
/// [`ErrorKind::Unsupported`] for any change.
pub fn no_setting(info: &EngineInfo, change: Option<&Swap>) -> Result<Option<String>> {
    if change.is_none() {
        return Ok(None);
    }
    let message =
        format!("the engine `{}` cannot store a token offset, so no route can move to it", info.engine);
    Err(Error::new(ErrorKind::Unsupported, "store a setting", message))
}

/// The state of a claim, in reply to a request for that claim.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The claim is held.
    Held {
        /// Its fencing token.
        token: Token,
        /// The engine keeps the claim for at least this long after it received the request.
        ttl: Duration,
    },
    /// The claim is waiting in the queue.
    Queued {
        /// How many claims are ahead of it. Far back in a long queue, a refresh may still count some that have left.
        /// Waiters that join or leave concurrently may be missing from the count.
        ahead: u32,
        /// The engine keeps its position for at least this long after it received the request.
        ttl: Duration,
        /// The earliest time at which a claim ahead can expire, counted from the receipt of the request. The waiter is not
        /// notified of an expiry, so it must poll then.
        look_again: Duration,
    },
    /// The claim was not queued, for this reason.
    Refused(Refusal),
    /// The claim does not exist, and will never exist under this id again.
    Gone,
}

/// What [`Engine::leave`] found. The request has succeeded in either case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    /// The claim existed, or the engine cannot tell. A revoked claim exists, because it still excludes others.
    Done,
    /// The claim had certainly ended before the call. An engine that has resent the request after an unknown outcome answers
    /// `Done` instead, because the first attempt may have removed the claim.
    Missing,
}

impl Left {
    /// `Missing` if `is_missing`, and otherwise `Done`.
    pub const fn missing_if(is_missing: bool) -> Self {
        if is_missing { Self::Missing } else { Self::Done }
    }
}

/// Why an engine refuses a claim.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Refusal {
    /// The lock is in use with another capacity: as another kind of lock, or as a semaphore of another size.
    Capacity {
        /// The capacity that the queue has now.
        current: u32,
    },
    /// The queue has too many claims.
    QueueFull {
        /// The most claims that the queue accepts.
        max: u32,
    },
    /// The claim of a [try](Engine::try_claim) does not fit the capacity together with the holders and waiters.
    Busy,
}

/// A notification for a waiting claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hint {
    /// Something has changed, so the waiter should poll with `refresh`.
    Look,
    /// The claim has been held since the hint was sent. Its deadline is still that of its own last request.
    Held(Token),
}

/// Selects the queues that [`Engine::inspect`] lists, or the records that [`JobStore::list`] does.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Query {
    /// Only names that start with this.
    pub prefix: String,
    /// Only names after this one, in byte order. Set it to where the previous page ended.
    pub after: Option<Name>,
    /// The maximum number of queues. An engine may return fewer.
    pub limit: usize,
}

impl Query {
    /// A query for just this lock.
    pub fn exactly(name: &Name) -> Self {
        // Names sort by bytes, so the name itself comes first of all that start with it.
        Self { prefix: name.as_str().to_owned(), after: None, limit: 1 }
    }

    /// If the query asks for only one lock, the first name that could match. An engine may look this lock up by name, and
    /// need not search for others if its queue is empty, because they follow on the next page.
    pub fn first(&self) -> Option<Name> {
        if self.limit == 1 && self.after.is_none() { Name::new(&self.prefix).ok() } else { None }
    }
}
