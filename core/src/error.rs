//! The error type.

use std::any::Any;
use std::error::Error as StdError;
use std::fmt;

use crate::escape;
use crate::mark::{Mark, Marked, Marks};

/// The category of an [`Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The input is invalid, such as an empty name, a TTL of zero, an unknown scheme or option, or a URL that names a
    /// missing database.
    InvalidInput,
    /// The engine lacks the requested feature or a required guarantee.
    Unsupported,
    /// The request conflicts with the stored state: for example, the lock is in use with another capacity, or a job has
    /// used up its attempts.
    Refused,
    /// The lock has as many claims as the engine or the client allows. A later retry may succeed.
    QueueFull,
    /// The engine did not answer, or not in time. A retry may succeed.
    Unavailable,
    /// The server rejected this user or operation, and an administrator must grant access. Nothing was applied.
    Denied,
    /// The stored data is damaged or belongs to another program. It was not changed.
    Corrupt,
    /// The hold ended before the work under it did.
    Lost,
    /// The client has been shut down, or the runtime that renewed its locks has ended.
    Closed,
    /// A bug, or an unforeseen situation.
    Unexpected,
    /// The lock was still taken when the wait ended. [`if_free`](crate::IfFree::if_free) turns this error into `None`.
    Busy,
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InvalidInput => "invalid input",
            Self::Unsupported => "unsupported",
            Self::Refused => "refused",
            Self::QueueFull => "queue full",
            Self::Unavailable => "engine unavailable",
            Self::Denied => "not permitted",
            Self::Corrupt => "stored data unusable",
            Self::Lost => "lock lost",
            Self::Closed => "client closed",
            Self::Unexpected => "unexpected",
            Self::Busy => "lock busy",
        })
    }
}

/// Whether the failed request took effect at the engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub enum Outcome {
    /// The request had no effect.
    NotApplied,
    /// The request took effect.
    Applied,
    /// The request may or may not have taken effect.
    Unknown,
}

/// An error, with its kind, its operation, its cause, and whether the request took effect.
///
/// `{}` is one line for users; `{:?}` adds the outcome, the context and the sources, for reports.
#[derive(Clone)]
pub struct Error(Box<Inner>);

/// A `Result` with leasehold's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

type Source = std::sync::Arc<dyn StdError + Send + Sync>;

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    outcome: Outcome,
    operation: &'static str,
    message: String,
    context: Vec<(&'static str, String)>,
    source: Option<Source>,
    marks: Marks,
}

impl Error {
    /// Creates an error with the outcome [`NotApplied`](Outcome::NotApplied).
    pub fn new(kind: ErrorKind, operation: &'static str, message: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            kind,
            outcome: Outcome::NotApplied,
            operation,
            message: message.into(),
            context: Vec::new(),
            source: None,
            marks: Marks::default(),
        }))
    }

    /// Sets the kind.
    #[doc(hidden)]
    #[must_use]
    pub fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    /// Sets the outcome.
    #[must_use]
    pub fn with_outcome(mut self, outcome: Outcome) -> Self {
        self.0.outcome = outcome;
        self
    }

    /// Adds context, such as the lock's name or the engine's address.
    #[must_use]
    pub fn with(mut self, what: &'static str, value: impl fmt::Display) -> Self {
        self.0.context.push((what, value.to_string()));
        self
    }

    /// Sets the underlying cause.
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        if let Some(source) = (&source as &dyn Any).downcast_ref() {
            self = self.with_causes_of(source);
        }
        self.0.source = Some(std::sync::Arc::new(source));
        self
    }

    /// The error's category.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the request took effect.
    pub fn outcome(&self) -> Outcome {
        self.0.outcome
    }

    pub(crate) fn message(&self) -> &str {
        &self.0.message
    }

    /// The operation that failed.
    pub fn operation(&self) -> &'static str {
        self.0.operation
    }

    /// The context, in the order in which it was added.
    pub fn context(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.context.iter().map(|(what, value)| (*what, value.as_str()))
    }

    /// The `Display` text, followed by one line for each cause that adds information.
    pub fn report(&self) -> String {
        let mut said = self.to_string();
        let mut source = self.source();
        while let Some(cause) = source {
            let words = escape::message(&cause.to_string()).into_owned();
            if !said.contains(&words) {
                said.push_str("\n  caused by: ");
                said.push_str(&words);
            }
            source = cause.source();
        }
        said
    }

    /// Whether a retry may succeed, because the engine did not answer or not in time.
    pub fn is_transient(&self) -> bool {
        self.0.kind == ErrorKind::Unavailable
    }
}

/// Not part of the stable API.
#[doc(hidden)]
impl Error {
    /// Whether the error has this mark.
    pub fn has_mark(&self, mark: Mark) -> bool {
        self.0.marks.has(mark)
    }

    /// Adds a mark.
    #[must_use]
    pub fn with_mark(mut self, mark: Mark) -> Self {
        self.0.marks = self.0.marks.with(mark);
        self
    }

    pub(crate) fn without_mark(mut self, mark: Mark) -> Self {
        self.0.marks = self.0.marks.without(mark);
        self
    }

    /// Adds the [causes](Mark) of an error that this one quotes. [`with_source`](Self::with_source) does that by itself.
    #[must_use]
    pub fn with_causes_of(mut self, quoted: &Self) -> Self {
        self.0.marks = self.0.marks.with_causes_of(quoted.0.marks);
        self
    }

    /// Records that the server has answered, but that the client refuses to use it in its `role`, such as a replica.
    #[must_use]
    pub fn with_refused_role(self, role: &str) -> Self {
        self.with("refused as", role).with_mark(Mark::SomeServerRefused).with_mark(Mark::EveryServerRefused)
    }
}

#[doc(hidden)]
impl Marked for Error {
    fn marks(&self) -> Marks {
        self.0.marks
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape::message(&self.0.message))?;
        for (i, (what, value)) in self.context().enumerate() {
            write!(f, "{}{what}: {}", if i == 0 { " (" } else { ", " }, escape::printable(value))?;
        }
        if !self.0.context.is_empty() {
            f.write_str(")")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { kind, operation, outcome, .. } = &*self.0;
        write!(f, "{kind} during {operation} (outcome {outcome:?}): {}", self.report())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_ref().map(|s| &**s as &(dyn StdError + 'static))
    }
}
