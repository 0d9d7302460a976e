//! The inputs that several parts of a file depend on: the process's environment, and the client's region.

use std::ffi::OsString;
use std::path::Path;

use crate::support::host::Connector;

/// The inputs for reading a file, besides its text.
pub(super) struct Context<'a> {
    /// The directory against which relative paths are resolved.
    pub(super) directory: &'a Path,
    pub(super) variable: &'a dyn Fn(&str) -> Option<OsString>,
    pub(super) connector: Option<&'a dyn Connector>,
}

/// The client's region.
pub(super) enum Region {
    /// The region's name, and the key or variable that it came from.
    Named(String, &'static str),
    /// No region is set. The text explains why, for error messages.
    Missing(&'static str),
    /// The region is invalid, and that has already been reported.
    Invalid,
}

impl Region {
    pub(super) fn name(self) -> Option<String> {
        if let Self::Named(name, _) = self { Some(name) } else { None }
    }
}
