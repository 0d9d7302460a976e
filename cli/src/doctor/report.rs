//! The findings with their verdict, as text and as JSON.

use std::fmt;

use anstyle::Style;
use leasehold::examine::{Finding, Severity};
use leasehold::{Error, ErrorKind, Outcome};
use leasehold_core::engine::word;
use leasehold_core::mark::Mark;
use serde::ser::{Serialize, SerializeStruct, Serializer};

use crate::exit::{UNAVAILABLE, UNSAFE, WARNINGS};
use crate::output::{ERROR, NOTE, WARNING, one_line, printable};

/// The findings about one engine or one route.
#[derive(Debug, Default, serde::Serialize)]
pub(super) struct Section {
    /// The engine's name in the configuration.
    pub(super) tier: Option<String>,
    /// The kind of engine, if it was reached.
    pub(super) engine: Option<&'static str>,
    /// The route's pattern.
    pub(super) route: Option<String>,
    #[serde(skip)]
    pub(super) findings: Vec<Finding>,
    /// The warnings from connecting, which are printed only through [`add_warnings`](Self::add_warnings).
    #[serde(skip)]
    pub(super) warnings: Vec<Finding>,
    /// Whether a whole step failed, and not only one check of the settings.
    #[serde(skip)]
    pub(super) is_incomplete: bool,
}

impl Section {
    /// Records a step that failed. If the client refuses to use this server or its data, the finding is `Unsafe`; after any
    /// other error it is `Unknown`.
    pub(super) fn add_failure(&mut self, check: &'static str, effect: &str, error: &Error) {
        // The kind does not show that the client refused a server. A replica may be promoted, so that error is often transient.
        let is_refusal =
            matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Corrupt | ErrorKind::Refused)
                || error.has_mark(Mark::EveryServerRefused);
        let severity = if is_refusal { Severity::Unsafe } else { Severity::Unknown };
        let remedy = match error.kind() {
            _ if is_refusal => "follow the message's advice; until then, clients refuse to lock here",
            ErrorKind::Denied => {
                "follow the message's advice, or check the credentials and this user's rights"
            }
            ErrorKind::InvalidInput => "correct the engine URL or the configuration",
            _ if error.outcome() == Outcome::Unknown || matches!(error.operation(), "connect" | "doctor") => {
                "remove the cause that the message names; if there was no answer, check the address and the server"
            }
            _ => "remove the cause that the message names, then run the doctor again",
        };
        let message = format!("{effect}: {}", one_line(&error.report()));
        self.findings.push(Finding::new(check, severity, message, remedy));
        self.is_incomplete = true;
    }

    /// Turns the warnings from connecting into findings.
    pub(super) fn add_warnings(&mut self, check: &'static str) {
        for warning in &self.warnings {
            let finding = Finding::new(
                check,
                Severity::Warning,
                warning.problem(),
                warning.remedy.as_deref().unwrap_or("follow the message's advice"),
            );
            if !self.findings.contains(&finding) {
                self.findings.push(finding);
            }
        }
    }

    fn title(&self) -> String {
        match (&self.route, &self.tier, self.engine) {
            (Some(route), ..) => format!("route {route}"),
            (_, Some(tier), Some(engine)) => format!("tier {tier} ({engine})"),
            (_, Some(tier), None) => format!("tier {tier}"),
            (_, None, Some(engine)) => format!("engine {engine}"),
            (_, None, None) => "engine".into(),
        }
    }
}

/// The result of a whole examination.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum Verdict {
    Fine,
    Warning,
    Incomplete,
    Unsafe,
}

/// Everything that the doctor found.
#[derive(Debug)]
pub(super) struct Report(Vec<Section>);

impl Report {
    pub(super) const fn new(sections: Vec<Section>) -> Self {
        Self(sections)
    }

    pub(super) fn exit_code(&self) -> u8 {
        match self.verdict() {
            Verdict::Fine => 0,
            Verdict::Warning => WARNINGS,
            Verdict::Incomplete => UNAVAILABLE,
            Verdict::Unsafe => UNSAFE,
        }
    }

    fn verdict(&self) -> Verdict {
        if self.count(Severity::Unsafe) > 0 {
            Verdict::Unsafe
        } else if self.0.iter().any(|section| section.is_incomplete) {
            Verdict::Incomplete
        } else if self.count(Severity::Warning) > 0 {
            Verdict::Warning
        } else {
            Verdict::Fine
        }
    }

    fn count(&self, severity: Severity) -> usize {
        self.0
            .iter()
            .flat_map(|section| &section.findings)
            .filter(|finding| finding.severity == severity)
            .count()
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(serde::Serialize)]
        struct Row<'a> {
            #[serde(flatten)]
            section: &'a Section,
            #[serde(flatten)]
            finding: &'a Finding,
        }
        let rows = self
            .0
            .iter()
            .flat_map(|section| section.findings.iter().map(move |finding| Row { section, finding }));
        let mut report = serializer.serialize_struct("Report", 2)?;
        report.serialize_field("verdict", &self.verdict())?;
        report.serialize_field("findings", &rows.collect::<Vec<_>>())?;
        report.end()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for section in &self.0 {
            writeln!(f, "{NOTE}{}{NOTE:#}", printable(&section.title()))?;
            for Finding { check, severity, message, remedy, .. } in &section.findings {
                let style = match severity {
                    Severity::Unsafe => ERROR,
                    Severity::Warning | Severity::Unknown => WARNING,
                    Severity::Fine => Style::new(),
                };
                writeln!(f, "  {style}{:<7}{style:#}  {check:<11}  {}", word(severity), printable(message))?;
                if let Some(remedy) = remedy {
                    writeln!(f, "{:24}fix: {}", "", printable(remedy))?;
                }
            }
            writeln!(f)?;
        }
        let counts = [Severity::Unsafe, Severity::Warning, Severity::Unknown, Severity::Fine]
            .map(|severity| format!("{} {}", self.count(severity), word(&severity)));
        write!(f, "{NOTE}verdict: {}{NOTE:#} ({})", word(&self.verdict()), counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(severity: Severity) -> Section {
        let finding = Finding::new("eviction", severity, "the server says \u{1b}[2J", "change it");
        Section { findings: vec![finding], ..Section::default() }
    }

    fn failed(kind: ErrorKind) -> Section {
        let mut section = Section::default();
        section.add_failure("connection", "no lock can be taken", &Error::new(kind, "connect", "the cause"));
        section
    }

    #[test]
    fn the_exit_code_is_that_of_the_worst_section() {
        for (sections, code) in [
            ([section(Severity::Fine), section(Severity::Unknown)], 0),
            ([section(Severity::Warning), section(Severity::Unknown)], 1),
            ([section(Severity::Warning), failed(ErrorKind::Unavailable)], 69),
            ([section(Severity::Fine), failed(ErrorKind::Denied)], 69),
            ([section(Severity::Unsafe), failed(ErrorKind::Unavailable)], 2),
            ([section(Severity::Fine), failed(ErrorKind::Unsupported)], 2),
        ] {
            let report = Report::new(sections.into());
            assert_eq!(report.exit_code(), code, "{report}");
        }
    }

    #[test]
    fn a_replica_is_unsafe_unless_another_address_may_be_the_primary() {
        let down = Error::new(ErrorKind::Unavailable, "connect", "no lock");
        for (error, code) in
            [(down.clone().with_refused_role("replica"), 2), (down.with_mark(Mark::SomeServerRefused), 69)]
        {
            let mut section = Section::default();
            section.add_failure("connection", "", &error);
            assert_eq!(Report::new(vec![section]).exit_code(), code);
        }
    }

    #[test]
    fn the_text_has_a_section_for_each_tier_and_route() {
        let report = Report::new(vec![
            Section { tier: Some("eu".into()), engine: Some("redis"), ..section(Severity::Unsafe) },
            Section { tier: Some("us".into()), ..failed(ErrorKind::Unavailable) },
            Section {
                route: Some("carts/**".into()),
                findings: vec![Finding::fine("route", "connected")],
                ..Section::default()
            },
        ]);
        let text = anstream::adapter::strip_str(&report.to_string()).to_string();
        insta::assert_snapshot!(text);
    }
}
