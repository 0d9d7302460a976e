//! The fence on real storage and with a real client. `stress` has the tests that need several processes.

mod faults;
mod grpc;
mod guards;
mod objects;
mod tower;
