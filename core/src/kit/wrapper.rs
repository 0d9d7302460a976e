//! An engine that changes some methods of another engine, and forwards the rest.

use std::fmt;
use std::sync::Arc;

use crate::claim::{Claim, ClaimRef, Leave, Refresh};
use crate::engine::{
    Alarms, Engine, EngineInfo, Hints, Left, Lifeline, ListingHandle, Page, Query, Reply, Standing, Swap,
    TimesLeft,
};
use crate::error::{Error, Result};
use crate::examine::Finding;
use crate::job::JobStore;
use crate::name::Name;
use crate::route::Router;
use crate::util::Work;

/// Declares [`Wrapper`] and its implementation of [`Engine`] from one list of methods.
macro_rules! wrapper {
    ($(fn $method:ident(&self $(, $argument:ident: $type:ty)*) -> $output:ty;)*) => {
        /// An engine around another engine. Every `Wrapper` is an [`Engine`], and each method that it does not override goes to
        /// [`inner`](Self::inner).
        ///
        /// New claims arrive through both `join` and `try_claim`, so a wrapper that checks or changes claims must override
        /// both. One that repeats a `leave` must answer [`Left::Done`]. One that builds its own reply to a `join` or try passes
        /// the inner reply's [`answers`](Reply::answers) on.
        ///
        /// The two traits have the same method names. Where both are in scope, call `Engine::join(&wrapper, claims)`.
        ///
        /// ```
        /// use std::sync::atomic::{AtomicUsize, Ordering};
        ///
        /// use leasehold_core::kit::wrapper::Wrapper;
        /// use leasehold_core::{Claim, Engine, Env, Memory, Reply, Standing};
        ///
        /// #[derive(Debug)]
        /// struct CountJoins(Memory, AtomicUsize);
        ///
        /// impl Wrapper for CountJoins {
        ///     fn inner(&self) -> &dyn Engine {
        ///         &self.0
        ///     }
        ///
        ///     fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        ///         self.1.fetch_add(claims.len(), Ordering::Relaxed);
        ///         self.0.join(claims)
        ///     }
        /// }
        ///
        /// let engine: &dyn Engine = &CountJoins(Memory::new(Env::system()), AtomicUsize::new(0));
        /// assert!(engine.jobs().is_some());
        /// ```
        pub trait Wrapper: fmt::Debug + Send + Sync + 'static {
            /// The wrapped engine.
            fn inner(&self) -> &dyn Engine;

            $(
                #[doc = concat!("See [`Engine::", stringify!($method), "`].")]
                fn $method(&self $(, $argument: $type)*) -> $output {
                    self.inner().$method($($argument),*)
                }
            )*
        }

        impl<W: Wrapper> Engine for W {
            $(
                fn $method(&self $(, $argument: $type)*) -> $output {
                    Wrapper::$method(self $(, $argument)*)
                }
            )*
        }
    };
}

wrapper! {
    fn info(&self) -> &EngineInfo;
    fn join(&self, claims: &[Claim]) -> Reply<Standing>;
    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing>;
    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing>;
    fn leave(&self, claims: &[Leave]) -> Reply<Left>;
    fn watch(&self, claim: &ClaimRef) -> Hints;
    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>>;
    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>>;
    fn alarms(&self) -> Alarms;
    fn lifeline(&self) -> Option<Lifeline<'_>>;
    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error>;
    fn explain_busy(&self, name: &Name) -> Work<Option<String>>;
    fn name_warning(&self, name: &Name) -> Option<Finding>;
    fn router(&self) -> Option<&dyn Router>;
    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>>;
    fn jobs(&self) -> Option<Arc<dyn JobStore>>;
    fn examine(&self) -> Work<Result<Vec<Finding>>>;
    fn close_files(&self) -> Work<()>;
}
