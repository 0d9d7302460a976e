//! What `leasehold move` prints.

use leasehold::tiers::{EngineState, MoveStage, Phase};
use leasehold_core::engine::word;

use crate::exit::{End, Failure};
use crate::output::{data, error, json, printable, table, warning};

const KEEP_FILE: &str = "keep the configuration file after the move: with an engine's plain URL, tokens lack the offset and can fall, so fences and jobs refuse them";

/// The state of the move of one route in one region.
#[derive(serde::Serialize)]
pub(super) struct Report {
    pattern: String,
    region: Option<String>,
    phase: Option<Phase>,
    pub(super) stage: Option<MoveStage>,
    engines: Vec<EngineRow>,
    warnings: Vec<String>,
    /// The reminder to keep the configuration file. It is set if the route is moving or has moved.
    note: Option<&'static str>,
    /// Why the next step is not safe.
    #[serde(skip)]
    pub(super) failure: Option<Failure>,
}

#[derive(serde::Serialize)]
pub(super) struct EngineRow {
    tier: String,
    /// `old`, `new` or `stays`.
    role: &'static str,
    reachable: bool,
    #[serde(flatten)]
    stored: EngineState,
    #[serde(skip)]
    failure: Option<Failure>,
}

#[derive(serde::Serialize)]
struct Json<'a> {
    #[serde(flatten)]
    report: &'a Report,
    next: &'static str,
    error: Option<&'a str>,
}

impl EngineRow {
    pub(super) fn new(tier: &str, is_old: bool, is_new: bool, read: Result<EngineState, Failure>) -> Self {
        let role = match (is_old, is_new) {
            (true, true) => "stays",
            (true, false) => "old",
            (false, _) => "new",
        };
        let stored = read.as_ref().ok().cloned().unwrap_or_default();
        Self { tier: tier.to_owned(), role, reachable: read.is_ok(), stored, failure: read.err() }
    }

    fn cells(&self) -> [String; 5] {
        let EngineState { identity, state, offset, .. } = &self.stored;
        let state = state.as_deref().unwrap_or(if self.reachable { "none" } else { "unknown" });
        [&self.tier, self.role, identity.as_deref().unwrap_or("none"), state, &offset.to_string()]
            .map(str::to_owned)
    }
}

impl Report {
    pub(super) fn new(
        pattern: &str,
        region: Option<&str>,
        phase: Option<Phase>,
        mut engines: Vec<EngineRow>,
    ) -> Self {
        let failure = engines.iter_mut().find_map(|row| row.failure.take());
        let (pattern, region) = (pattern.to_owned(), region.map(str::to_owned));
        let has_move =
            phase.is_some() || engines.iter().any(|row| row.stored.state.is_some() || row.stored.offset != 0);
        Self {
            pattern,
            region,
            phase,
            note: has_move.then_some(KEEP_FILE),
            stage: None,
            engines,
            warnings: Vec::new(),
            failure,
        }
    }

    pub(super) fn warn_of(&mut self, lost_features: &[&str]) {
        if !lost_features.is_empty() {
            let lost = lost_features.join(" and ");
            self.warnings.push(format!(
                "the new engine lacks {lost}, so locks that use them fail from the phase `both` on"
            ));
        }
    }

    /// The next safe step, as a word for scripts and as text.
    fn next(&self) -> (&'static str, &'static str) {
        match (self.phase, self.stage) {
            _ if self.failure.is_some() => ("blocked", "resolve the error, and run this command again"),
            (None, _) => ("none", "nothing, because the route is not moving"),
            (Some(Phase::Old), _) => {
                ("deploy-both", "set `phase = \"both\"`, and deploy the file to all clients")
            }
            (Some(Phase::Both), Some(MoveStage::Done)) => {
                ("deploy-new", "set `phase = \"new\"`, and deploy the file to all clients")
            }
            (Some(Phase::New), Some(MoveStage::Done)) => (
                "remove-move",
                "once all clients have this file, route it to the new engines and remove `move`",
            ),
            (_, Some(MoveStage::Interrupted)) => {
                ("cut-over", "run `leasehold move --cut-over` to complete the cut-over")
            }
            _ => ("cut-over", "once no client is in the phase `old`, run `leasehold move --cut-over`"),
        }
    }

    fn print(&self) -> Result<(), Failure> {
        let region = self.region.as_ref().map(|region| format!(" in {region}")).unwrap_or_default();
        let route = printable(&format!("route `{}`{region}", self.pattern)).into_owned();
        let phase =
            self.phase.map_or_else(|| "no move".to_owned(), |phase| format!("phase {}", word(&phase)));
        let stage = self.stage.map(|stage| format!(", cut-over {}", word(&stage))).unwrap_or_default();
        data(format_args!("{route}: {phase}{stage}"))?;
        table(
            ["TIER", "ROLE", "IDENTITY", "STATE", "OFFSET"],
            &[4],
            self.engines.iter().map(EngineRow::cells),
        )?;
        self.warnings.iter().for_each(|text| warning(format_args!("{route}: {text}")));
        if let Some(failure) = &self.failure {
            error(format_args!("{route}: {}", failure.message));
        }
        if let Some(note) = self.note {
            data(format_args!("note: {note}"))?;
        }
        data(format_args!("next: {}", self.next().1))
    }
}

pub(super) fn print(reports: &[Report], as_json: bool) -> Result<End, Failure> {
    let code = reports.iter().filter_map(|report| Some(report.failure.as_ref()?.code)).min().unwrap_or(0);
    if as_json {
        let routes = reports.iter().map(|report| {
            let error = report.failure.as_ref().map(|failure| &*failure.message);
            Json { report, next: report.next().0, error }
        });
        json(&serde_json::json!({ "ok": code == 0, "routes": routes.collect::<Vec<_>>() }))?;
    } else {
        for (nth, report) in reports.iter().enumerate() {
            if nth > 0 {
                data("")?;
            }
            report.print()?;
        }
    }
    Ok(End::Code(code))
}
