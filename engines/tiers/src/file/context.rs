//! The inputs that several parts of a file depend on: the process's environment, and the client's region.

use std::ffi::OsString;
use std::path::Path;

use crate::support::host::Connector;

/// What a file is read against.
pub(super) struct Context<'a> {
    /// Where relative paths start.
    pub(super) directory: &'a Path,
    pub(super) variable: &'a dyn Fn(&str) -> Option<OsString>,
    pub(super) connector: Option<&'a dyn Connector>,
}

/// The client's region.
pub(super) enum Region {
    /// Its name, and the key or variable that gave it.
    Named(String, &'static str),
    /// Why there is none.
    Missing(&'static str),
    /// A problem with it has been reported.
    Invalid,
}

impl Region {
    pub(super) fn name(self) -> Option<String> {
        if let Self::Named(name, _) = self { Some(name) } else { None }
    }
}
