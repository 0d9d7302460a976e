//! How a test ends.

use std::fmt;
use std::io::Write;
use std::time::Duration;

use leasehold_testkit::Ended;

/// Why a test failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The property under test is violated.
    Violation(String),
    /// An event that the test waited for did not happen within the bound.
    Timeout { event: String, bound: Duration },
    /// The test could not be carried out.
    Trouble(String),
}

/// The result of a test, or of a step of one.
pub(crate) type Verdict<T = ()> = Result<T, Failure>;

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(what) => write!(f, "violated: {what}"),
            Self::Timeout { event, bound } => write!(f, "timed out after {bound:?} waiting until {event}"),
            Self::Trouble(what) => write!(f, "the test could not be carried out: {what}"),
        }
    }
}

/// Prints a line that the reader of the test output should see, whatever the verdict.
pub(crate) fn note(text: &str) {
    // A closed stderr is no reason to stop.
    drop(writeln!(std::io::stderr(), "{text}"));
}

/// Implements `From` for these error types, so that `?` turns an unexpected error in a test step into `Failure::Trouble`.
macro_rules! trouble {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::Trouble(format!("{error:?}"))
            }
        }
    )*};
}
trouble!(leasehold::Error, std::io::Error, Ended, tokio::task::JoinError, std::num::ParseIntError);

/// Fails the test, as a violation, unless the condition holds.
macro_rules! ensure {
    ($so:expr, $($why:tt)+) => {
        if !$so {
            return Err($crate::verdict::Failure::Violation(format!($($why)+)));
        }
    };
}
pub(crate) use ensure;
