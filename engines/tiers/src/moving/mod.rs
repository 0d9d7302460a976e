//! Moving a route to other engines: the stored record, the steps that change it, and the engine of the phase `both`.

pub(crate) mod both;
mod claims;
pub(crate) mod history;
mod holds;
mod interpret;
pub(crate) mod jobs;
pub(crate) mod offsets;
pub(crate) mod plan;
mod snapshot;
mod steps;
#[cfg(test)]
mod tests;
pub(crate) mod view;
