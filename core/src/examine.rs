//! Findings about a server's configuration; see [`Engine::examine`](crate::Engine::examine).

use std::fmt;

/// The label of a message about something that can allow two holders in normal operation. The manual names it.
pub const EXCLUSION_AT_RISK: &str = "exclusion at risk: ";

/// Puts that label before a message that is no [`Finding`], such as an error's.
pub fn exclusion_at_risk(message: impl fmt::Display) -> String {
    format!("{EXCLUSION_AT_RISK}{message}")
}

/// Builds the warning for [`Engine::name_warning`](crate::Engine::name_warning) if `stored` differs from `name`.
/// `clients` names the other lock clients, which would use the name unchanged.
pub fn respelled(name: &str, stored: &str, clients: &str, remedy: &str) -> Option<Finding> {
    (name != stored).then(|| {
        let message = format!(
            "the name `{name}` is stored as `{stored}`, so it does not exclude {clients} with the same name"
        );
        Finding::new("name", Severity::Warning, message, remedy)
    })
}

/// How serious a [`Finding`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// The check passed.
    Fine,
    /// The check could not run, for example for lack of a permission.
    Unknown,
    /// Locks can become slow or unavailable, or a server failure can have an avoidable effect.
    Warning,
    /// Two holders or decreasing tokens are possible in normal operation, or after a failure that the engine's
    /// guarantees are meant to cover.
    Unsafe,
}

/// The result of one check, or a warning.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// What was checked, such as `persistence`, `eviction`, `replication`, `pooler`, `rights`, `limits`, `compaction`,
    /// `lock-space` or `clock`.
    pub check: &'static str,
    /// How serious it is.
    pub severity: Severity,
    /// What was found and, unless it is fine, what can happen.
    pub message: String,
    /// What to change; `None` if it is fine.
    pub remedy: Option<String>,
    /// The engines through which it was passed on, each followed by a colon.
    #[serde(skip)]
    origin: String,
    /// Whether `message` has the label [`EXCLUSION_AT_RISK`].
    #[serde(skip)]
    is_labelled: bool,
}

impl Finding {
    /// A check that passed.
    pub fn fine(check: &'static str, message: impl Into<String>) -> Self {
        Self { remedy: None, ..Self::new(check, Severity::Fine, message, "") }
    }

    /// A check that did not pass.
    pub fn new(
        check: &'static str,
        severity: Severity,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            check,
            severity,
            message: message.into(),
            remedy: Some(remedy.into()),
            origin: String::new(),
            is_labelled: false,
        }
    }

    /// Its text, if this is a warning or worse.
    pub fn warning(&self) -> Option<String> {
        (self.severity >= Severity::Warning).then(|| self.to_string())
    }

    /// Labels a warning about something that can allow two holders in normal operation, such as clients that use different lock
    /// spaces. An unsafe finding, and a warning of the check `lock-space`, need no such call.
    #[must_use]
    pub fn at_risk(self) -> Self {
        Self { message: exclusion_at_risk(self.message), is_labelled: true, ..self }
    }

    /// Whether it can mean two holders. Show such a warning even where others are suppressed.
    pub fn is_exclusion_at_risk(&self) -> bool {
        self.is_labelled || self.needs_label()
    }

    fn needs_label(&self) -> bool {
        self.severity == Severity::Unsafe || self.severity == Severity::Warning && self.check == "lock-space"
    }

    /// The same finding, printed after the name of the engine that has made it.
    #[must_use]
    pub fn of(&self, engine: &str) -> Self {
        Self { origin: format!("{engine}: {}", self.origin), ..self.clone() }
    }

    /// Its text without the remedy.
    pub fn problem(&self) -> String {
        format!("{}{}{}", self.origin, if self.needs_label() { EXCLUSION_AT_RISK } else { "" }, self.message)
    }

    /// A warning of the check `check`, from the [`problem`](Self::problem) and the other parts of another finding.
    pub fn relayed(
        check: &'static str,
        problem: String,
        remedy: Option<String>,
        is_exclusion_at_risk: bool,
    ) -> Self {
        Self { remedy, is_labelled: is_exclusion_at_risk, ..Self::new(check, Severity::Warning, problem, "") }
    }

    /// Compares a server's wall clock with the local one, read before the request and after its reply. All three are in
    /// microseconds since 1970, as [`Clock::wall_micros`](crate::Clock::wall_micros) returns them.
    pub fn clock(before: u64, server: u64, after: u64) -> Self {
        const TOLERANCE_MILLIS: u64 = 1000;
        let (ahead, behind) = (server.saturating_sub(after) / 1000, before.saturating_sub(server) / 1000);
        let (millis, direction) = if ahead > 0 { (ahead, "ahead of") } else { (behind, "behind") };
        let found = match millis {
            0 => "the server's clock agrees with this machine's".to_owned(),
            _ => format!("the server's clock is {millis} ms {direction} this machine's"),
        };
        if millis <= TOLERANCE_MILLIS {
            return Self::fine("clock", found);
        }
        let message = format!(
            "{found}. If the server's clock is stepped or quickly slewed forward, leases end early; if it is stepped back and data is lost, tokens can fall"
        );
        Self::new(
            "clock",
            Severity::Warning,
            message,
            "run NTP on the clients, the server and its standbys, and let it slew by at most 500 ppm instead of stepping \
             (chrony: `maxslewrate 500`)",
        )
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem())?;
        self.remedy.iter().try_for_each(|remedy| write!(f, "; {remedy}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsafe_settings_and_other_lock_spaces_put_exclusion_at_risk() {
        let at_risk =
            |check, severity| Finding::new(check, severity, "a", "b").of("tier").is_exclusion_at_risk();
        assert!(at_risk("eviction", Severity::Unsafe) && at_risk("lock-space", Severity::Warning));
        assert!(!at_risk("replication", Severity::Warning) && !at_risk("lock-space", Severity::Unknown));
    }

    #[test]
    fn the_risk_is_a_fact_and_not_a_part_of_the_text() {
        let warning = |message| Finding::new("url", Severity::Warning, message, "b; c");
        assert!(!warning("the lock `exclusion at risk: a` is odd").is_exclusion_at_risk());
        for finding in [warning("a").at_risk(), Finding::new("eviction", Severity::Unsafe, "a", "b; c")] {
            let finding = finding.of("tier");
            let relayed = Finding::relayed("service", finding.problem(), finding.remedy.clone(), true);
            for finding in [finding, relayed] {
                assert!(finding.is_exclusion_at_risk());
                assert_eq!(finding.to_string(), "tier: exclusion at risk: a; b; c");
            }
        }
    }

    #[test]
    fn the_round_trip_does_not_count_as_clock_offset() {
        assert_eq!(Finding::clock(10_000_000, 12_000_000, 15_000_000).severity, Severity::Fine);
        let ahead = Finding::clock(10_000_000, 17_000_000, 15_000_000).warning().unwrap();
        assert!(ahead.contains("2000 ms ahead of"), "{ahead}");
        let behind = Finding::clock(10_000_000, 7_000_000, 15_000_000).warning().unwrap();
        assert!(behind.contains("3000 ms behind"), "{behind}");
    }
}
