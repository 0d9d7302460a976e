//! One engine on a server, by what goes over the wire.

mod aws;
mod bad_input;
mod crash;
mod endpoint;
mod examine;
mod jobs;
mod limits;
mod relay;
mod requests;
mod retries;
mod setting;
mod support;
mod takeover;
