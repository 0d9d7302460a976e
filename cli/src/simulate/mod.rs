//! `leasehold simulate`: a walk-through of what a lock does, as text, as data and as a picture.

mod picture;
mod svg;
mod text;

use std::path::PathBuf;
use std::time::Duration;

use leasehold::url::parse_duration;
use leasehold_sim::walk::{Terms, Walk, play};

use crate::exit::{CANNOT_CREATE, End, Failure, USAGE};
use crate::output::{json, styled};

/// Show step by step how a lock behaves, in simulated time
///
/// Two clients, A and B, contend for one lock. The simulation runs leasehold's real code for the clients, the servers that
/// store the lock (the nodes) and the fence. Time is simulated: computing takes no time, and each message between a client
/// and a node takes half of --latency. No engine is needed.
#[derive(Debug, clap::Args)]
pub(crate) struct SimulateArgs {
    /// The scenario to simulate
    #[arg(value_name = "SCENARIO")]
    walk: Walk,

    /// Time to live of the lock
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    ttl: Duration,

    /// Number of simulated servers; with 3 or more, a lock needs a majority of them, as in Redlock [default: 5 for the
    /// scenarios `normal` and `partition`, otherwise 1]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    nodes: Option<usize>,

    /// Round-trip time of a request to a simulated server
    #[arg(long, value_name = "TIME", default_value = "1ms", value_parser = parse_duration)]
    #[arg(allow_hyphen_values = true)]
    latency: Duration,

    /// Also write a diagram to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,

    /// Print JSON, including every message between the simulated clients and servers
    #[arg(long)]
    json: bool,
}

/// Runs the simulation and prints the result.
pub(crate) fn simulate(args: &SimulateArgs) -> Result<End, Failure> {
    let terms = Terms { ttl: args.ttl, nodes: args.nodes, latency: args.latency };
    let story = play(args.walk, &terms).map_err(|why| Failure::new(USAGE, why))?;
    if let Some(file) = &args.svg {
        let failed = |e| Failure::new(CANNOT_CREATE, format!("cannot write `{}`: {e}", file.display()));
        std::fs::write(file, picture::of(&story)).map_err(failed)?;
    }
    if args.json {
        json(&story)?
    } else {
        styled(text::of(&story))?
    }
    Ok(End::Code(0))
}
