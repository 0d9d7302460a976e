//! `leasehold check`: validates a configuration file.

mod probe;

use std::path::{Path, PathBuf};

use leasehold::tiers::{ConfigFile, Problem};

use crate::engine::{EngineArgs, Source, config, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::output::{data, error, json, printable, table, warning};
use probe::Probe;
pub(crate) use probe::check_ttls;

const DEFAULT_FILE: &str = "leasehold.toml";

/// Validate a configuration file
///
/// Reports every problem with its line and column. It also reads the variables and files that contain the engines' URLs and
/// passwords. It connects to the engines only if you pass --connect.
#[derive(Debug, clap::Args)]
#[command(after_help = include_str!("../help/check.txt"))]
pub(crate) struct CheckArgs {
    /// The configuration file to check [default: the file that --config or LEASEHOLD_CONFIG names, otherwise
    /// ./leasehold.toml]
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    path: Option<PathBuf>,

    /// Also connect to the engines, check the guarantees that the routes require, and compare the routes with those of
    /// running clients
    #[arg(long)]
    connect: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The result in its JSON form, for scripts.
#[derive(serde::Serialize)]
struct Checked {
    ok: bool,
    problems: Vec<Problem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Problem>,
    /// Empty without `--connect`.
    connections: Vec<Probe>,
}

/// Validates the file, and with `--connect` its engines.
pub(crate) fn check(engine: &EngineArgs, args: &CheckArgs) -> Result<End, Failure> {
    let path = path(engine, args)?;
    let source = Source::of_config(&path, "`FILE`")?;
    let (problems, warnings, connections, summary) = match config::read(&path) {
        Err(problems) => (problems, Vec::new(), Vec::new(), String::new()),
        Ok(file) => {
            let connections = open(&source, &file, args.connect)?;
            let summary = summary(&path, &file);
            // `file.unmet` comes from checking the routes against the engines' default guarantees. With `--connect` it is left
            // out, because the probes check the guarantees that the servers really report.
            (if args.connect { Vec::new() } else { file.unmet }, file.warnings, connections, summary)
        }
    };
    let codes = connections.iter().filter_map(Probe::exit_code);
    let code = if problems.is_empty() { codes.min().unwrap_or(0) } else { USAGE };
    let checked = Checked { ok: code == 0, problems, warnings, connections };
    if args.json {
        json(&checked)?;
    } else {
        print(&checked, &path, &summary)?;
    }
    Ok(End::Code(code))
}

fn path(engine: &EngineArgs, args: &CheckArgs) -> Result<PathBuf, Failure> {
    match (&args.path, &engine.config) {
        (Some(_), Some(_)) => {
            Err(Failure::new(USAGE, "FILE and `--config` were both given; use one of them"))
        }
        (Some(path), None) => Ok(path.clone()),
        (None, _) => Ok(Source::find_url(engine)?.config_path().unwrap_or(DEFAULT_FILE.as_ref()).to_owned()),
    }
}

/// Opens the routing engine as a client would, which needs no server, and connects its routes if asked to.
fn open(source: &Source, file: &ConfigFile, connect: bool) -> Result<Vec<Probe>, Failure> {
    let runtime = runtime()?;
    let probes = runtime.block_on(async {
        let client = leasehold::connect(source.url()).await?;
        Ok(if connect { probe::all(&client, file).await } else { Vec::new() })
    });
    // The name lookup of an engine that timed out may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    probes
}

fn summary(path: &Path, file: &ConfigFile) -> String {
    let count = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let region = file.config.region.as_ref().map(|region| format!(", region {region}")).unwrap_or_default();
    let (engines, routes) =
        (count(file.config.engines.len(), "engine"), count(file.config.routes.len(), "route"));
    format!("{} is valid: {engines}, {routes}{region}", path.display())
}

fn print(checked: &Checked, path: &Path, summary: &str) -> Result<(), Failure> {
    checked.problems.iter().for_each(error);
    checked.warnings.iter().for_each(warning);
    if !checked.connections.is_empty() {
        table(["ROUTE", "REGION", "TIER", "RESULT"], &[], checked.connections.iter().map(Probe::row))?;
    }
    let path = path.to_string_lossy();
    let mut warned = Vec::new();
    for probe in &checked.connections {
        let place = format!("{}:{}: route `{}`", printable(&path), probe.line, probe.pattern);
        // Routes that share an engine have the same warnings.
        for text in &probe.warnings {
            if !warned.contains(&text) {
                crate::output::finding(&text.of(&place));
                warned.push(text);
            }
        }
        if let Some(message) = &probe.error {
            error(format_args!("{place}: {message}"));
        }
    }
    if checked.ok { data(printable(summary)) } else { Ok(()) }
}
