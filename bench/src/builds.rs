//! Compares this build with another build of this program: both run each round on the same engine, in a process of their own.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use leasehold_bench::measure::{Measured, Waits};
use leasehold_bench::{Entrant, Load, Role};
use leasehold_core::{Error, ErrorKind, Result};
use serde::Deserialize;

/// The part of a row that is compared.
#[derive(Deserialize)]
struct Rate {
    rate_per_s: f64,
}

/// This build, and the other one as its floor.
pub(crate) fn entrants(url: &str, other: &Path) -> Result<Vec<Entrant>> {
    let own =
        std::env::current_exe().map_err(|e| failed("cannot find this program".into()).with_source(e))?;
    let entrant = |name, role, program: PathBuf| {
        let url = url.to_owned();
        Entrant::new(name, role, move |load| Box::pin(std::future::ready(run(&program, &url, load))))
    };
    Ok(vec![entrant("leasehold", Role::Ours, own), entrant("other build", Role::Floor, other.to_owned())])
}

/// Blocks, because nothing else may run meanwhile.
fn run(program: &Path, url: &str, load: Load) -> Result<Measured> {
    let name = program.display();
    let output = Command::new(program)
        .args(["--engine", url, "--only", "leasehold", "--rounds", "1", "--json"])
        .args([format!("--case={}", load.case), format!("--tasks={}", load.tasks)])
        .args([
            format!("--hold={}ms", load.hold.as_secs_f64() * 1e3),
            format!("--ttl={}ms", load.ttl.as_millis()),
        ])
        .arg(format!("--seconds={}", load.span.as_secs_f64()))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|e| {
            failed(format!("cannot run `{name}`; give the path of a leasehold-bench binary")).with_source(e)
        })?;
    let [Rate { rate_per_s }] = serde_json::from_slice(&output.stdout)
        .map_err(|e| failed(format!("`{name}` printed no result ({})", output.status)).with_source(e))?;
    Ok(Measured { rate_per_s, waits: Waits::default(), shares: Vec::new(), requests_per_s: None, cpu: None })
}

fn failed(message: String) -> Error {
    Error::new(ErrorKind::InvalidInput, "bench", message)
}
