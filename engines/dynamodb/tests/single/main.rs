//! Tests the engine against one server, mostly by observing and altering its requests and responses.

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
