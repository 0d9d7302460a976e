//! Runs the Rust block of the README or of a guide that its argument names as `PAGE:LINE`. The build script extracts them.
#![allow(clippy::print_stdout, reason = "the examples print their results")]

type Outcome = Result<(), Box<dyn std::error::Error>>;
type Main = fn() -> Outcome;

include!(concat!(env!("OUT_DIR"), "/guides.rs"));

fn main() -> Outcome {
    let wanted = std::env::args().nth(1).ok_or("usage: guides PAGE:LINE")?;
    let (_, run) =
        BLOCKS.iter().find(|(name, _)| *name == wanted).ok_or("no Rust block starts at that line")?;
    run()
}
