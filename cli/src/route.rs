//! `leasehold route`: shows which engine a lock name is routed to, and why.

use std::time::Duration;

use leasehold::tiers::{ConfigFile, Location, Phase, Placement, guarantee_word};
use leasehold::url::format_duration;
use leasehold::{Name, Purpose};
use leasehold_core::engine::word;

use crate::engine::{Source, config, url};
use crate::exit::{End, Failure, USAGE};
use crate::output::{data, json, note, printable};

/// Show which engine keeps a lock, and the rules of its route
///
/// Needs a configuration file: use --config or LEASEHOLD_CONFIG. It connects to nothing.
#[derive(Debug, clap::Args)]
pub(crate) struct RouteArgs {
    /// Name of the lock
    pub(crate) name: String,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The routing result for one name.
#[derive(serde::Serialize)]
struct Answer<'a> {
    name: &'a Name,
    pattern: &'a str,
    file: String,
    line: usize,
    region: Option<Region<'a>>,
    #[serde(flatten)]
    home: Home<'a>,
    #[serde(rename = "move")]
    moving: Option<Moving<'a>>,
    ttl_ms: u64,
    max_ttl_ms: Option<u64>,
    require: Vec<&'static str>,
    fencing_required: bool,
}

#[derive(serde::Serialize)]
struct Region<'a> {
    name: &'a str,
    /// Where the region comes from: `name` (the lock's name), `file` (the configuration file) or `environment`.
    from: &'static str,
    #[serde(skip)]
    why: String,
}

/// The engine that stores a lock. `tier` is its name in the configuration file, and `engine` is its kind, such as `postgres`.
#[derive(serde::Serialize)]
struct Home<'a> {
    tier: &'a str,
    engine: &'static str,
    location: Option<&'a str>,
    purpose: Purpose,
    /// The engines among which the hash of the lock's name chose; empty unless there are several.
    shards: &'a [String],
}

#[derive(serde::Serialize)]
struct Moving<'a> {
    phase: Phase,
    #[serde(flatten)]
    to: Home<'a>,
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Explains the route of one name.
pub(crate) fn route(source: &Source, args: &RouteArgs) -> Result<End, Failure> {
    let name = Name::new(&args.name)?;
    let Some((path, file)) = source.config_path().zip(source.config_file()?) else {
        let message = "`route` needs a configuration file; use `--config FILE` or set LEASEHOLD_CONFIG";
        return Err(Failure::new(USAGE, message));
    };
    let mut patterns = file.config.routes.iter().map(|route| &route.pattern);
    if patterns.any(|pattern| pattern.as_str() == format!("{name}/*")) {
        note(format_args!(
            "the members of a pool `{name}` have another route; see `leasehold route {name}/MEMBER`"
        ));
    }
    let answer = answer(&name, path.display().to_string(), file)?;
    if args.json {
        json(&answer)?;
    } else {
        for (label, text) in lines(&answer) {
            data(format_args!("{label:9}{}", printable(&text)))?;
        }
    }
    Ok(End::Code(0))
}

fn answer<'a>(name: &'a Name, path: String, file: &'a ConfigFile) -> Result<Answer<'a>, Failure> {
    let location = file.config.locate(name)?;
    let route = &file.config.routes[location.route];
    let moving = route.moving.as_ref().zip(location.target).map(|(moving, target)| {
        home(file, &location, &moving.to, target).map(|to| Moving { phase: moving.phase, to })
    });
    Ok(Answer {
        name,
        pattern: route.pattern.as_str(),
        file: path,
        line: file.route_lines[location.route],
        region: location.region.map(|name| region(name, route.pattern.has_region(), file.region_line)),
        home: home(file, &location, &route.placement, location.engine)?,
        moving: moving.transpose()?,
        ttl_ms: millis(route.default_ttl()),
        max_ttl_ms: route.max_ttl.map(millis),
        require: route.require.iter().copied().filter_map(guarantee_word).collect(),
        fencing_required: route.fencing_required,
    })
}

fn region(name: &str, in_name: bool, line: Option<usize>) -> Region<'_> {
    let per_region = "clients in other regions can hold this name at the same time";
    let (from, why) = match (in_name, line) {
        (true, _) => ("name", "from the name; clients in all regions use this engine".to_owned()),
        (false, Some(line)) => ("file", format!("from `region` on line {line}; {per_region}")),
        (false, None) => ("environment", format!("from LEASEHOLD_REGION; {per_region}")),
    };
    Region { name, from, why }
}

fn home<'a>(
    file: &'a ConfigFile,
    location: &Location<'_>,
    placement: &'a Placement,
    tier: &'a str,
) -> Result<Home<'a>, Failure> {
    let url = &file.config.engines[tier];
    let info = config::describe(url)?;
    let shards = placement.engines(location.region).filter(|shards| shards.len() > 1).unwrap_or_default();
    Ok(Home { tier, engine: info.engine, location: url::location(&url.0), purpose: info.purpose(), shards })
}

fn lines(answer: &Answer<'_>) -> Vec<(&'static str, String)> {
    let Answer { name, pattern, file, line, .. } = answer;
    let region = answer.region.as_ref().map(|region| format!("{}, {}", region.name, region.why));
    let mut lines = vec![
        ("name", name.to_string()),
        ("route", format!("{pattern}, the first pattern that matches ({file}:{line})")),
        ("region", region.unwrap_or_else(|| "none; the route is global".to_owned())),
    ];
    lines.extend(answer.home.lines("tier"));
    if let Some(Moving { phase, to }) = &answer.moving {
        lines.extend(to.lines("target"));
        let (old, new) = (answer.home.tier, to.tier);
        let held = match phase {
            _ if old == new => format!("this name stays on {old}"),
            Phase::Old => format!("the lock is held on {old}"),
            Phase::Both => format!("the lock is held on {old}, then on {new}"),
            Phase::New => format!("the lock is held on {new}"),
        };
        lines.push(("move", format!("phase {}: {held}", word(phase))));
    }
    let shown = |millis| format_duration(Duration::from_millis(millis));
    let max = answer.max_ttl_ms.map(|max| format!(", at most {}", shown(max))).unwrap_or_default();
    lines.push(("ttl", format!("{} by default{max}", shown(answer.ttl_ms))));
    let required = Some(answer.require.join(", ")).filter(|words| !words.is_empty());
    lines.push(("require", required.unwrap_or_else(|| "nothing".to_owned())));
    lines.push(("fencing", if answer.fencing_required { "required" } else { "optional" }.to_owned()));
    lines
}

impl Home<'_> {
    fn lines(&self, label: &'static str) -> Vec<(&'static str, String)> {
        let Self { tier, engine, location, purpose, shards } = self;
        let at = location.filter(|at| !at.is_empty()).map(|at| format!(" at {at}")).unwrap_or_default();
        let mut lines = vec![(label, format!("{tier}: {engine}{at}, for {}", word(purpose)))];
        if !shards.is_empty() {
            lines.push(("shards", format!("{}; the hash of the name chose {tier}", shards.join(", "))));
        }
        lines
    }
}
