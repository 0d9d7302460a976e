//! Facts about an [`Error`](crate::Error) on which leasehold's own code acts, so that it never has to read a message. Not part of the stable API.

/// A fact about an error. Neither `Display` nor `Debug` of the error shows it.
///
/// The first three are *causes*: they also hold for any error that quotes the marked one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mark {
    /// A DNS lookup took longer than the attempt to connect.
    SlowDns,
    /// A listing has failed, but the engine answers other reads.
    OnlyListingFailed,
    /// A server answered, but the client refused to use it, for example because it is a replica.
    SomeServerRefused,
    /// The client refused a server in that way at every address that it tried.
    EveryServerRefused,
    /// The caller's timeout ended while the client was holding its request back.
    HeldBack,
    /// The hold was found lost after a renewal had failed.
    AfterFailedRenewal,
    /// The work was stopped because its maximum hold was about to end.
    TimeLimit,
    /// The engine URL's user or password is missing or not expected.
    UrlLogin,
    /// The credential callback has failed.
    CallbackFailed,

    /// The credentials are valid, but lack a permission.
    Forbidden,
    /// A fact about one engine's errors, which that engine names with a constant.
    OfEngine1,
    /// A second such fact.
    OfEngine2,
    /// A third one.
    OfEngine3,
}

/// A set of [`Mark`]s.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Marks(u32);

impl Marks {
    const CAUSES: Self =
        Self(0).with(Mark::SlowDns).with(Mark::OnlyListingFailed).with(Mark::SomeServerRefused);

    /// Whether the set contains `mark`.
    pub const fn has(self, mark: Mark) -> bool {
        self.0 & (1 << mark as u32) != 0
    }

    /// The set with `mark` added.
    #[must_use]
    pub const fn with(self, mark: Mark) -> Self {
        Self(self.0 | (1 << mark as u32))
    }

    pub(crate) const fn without(self, mark: Mark) -> Self {
        Self(self.0 & !(1 << mark as u32))
    }

    pub(crate) const fn with_causes_of(self, other: Self) -> Self {
        Self(self.0 | (other.0 & Self::CAUSES.0))
    }
}

/// An [`Error`](crate::Error), or another type of error that keeps the marks of the one that it was made from.
pub trait Marked {
    /// The error's marks.
    fn marks(&self) -> Marks;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Error, ErrorKind, Outcome};

    fn plain() -> Error {
        Error::new(ErrorKind::Denied, "connect", "no").with("server", "a").with_outcome(Outcome::Unknown)
    }

    fn marked() -> Error {
        plain().with_mark(Mark::SlowDns).with_mark(Mark::Forbidden)
    }

    #[test]
    fn marks_are_not_shown() {
        let [plain, marked] = [plain(), marked()].map(|error| format!("{error} {error:?} {error:#?}"));
        assert_eq!(plain, marked);
    }

    #[test]
    fn an_error_that_quotes_another_gets_only_its_causes() {
        for outer in [plain().with_causes_of(&marked()), plain().with_source(marked())] {
            assert_eq!(outer.marks(), Marks::default().with(Mark::SlowDns));
        }
    }
}
