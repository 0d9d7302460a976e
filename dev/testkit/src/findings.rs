//! Assertions about the result of [`Engine::examine`].

use leasehold_core::Engine;
use leasehold_core::examine::{Finding, Severity};

/// What an engine has found.
#[derive(Debug)]
pub struct Findings(pub Vec<Finding>);

impl Findings {
    /// Examines an engine, and checks that exactly the findings that are not fine have a remedy.
    pub async fn of(engine: &(impl Engine + ?Sized)) -> Self {
        let findings = engine.examine().await.unwrap();
        assert!(
            findings.iter().all(|it| it.remedy.is_none() == (it.severity == Severity::Fine)),
            "{findings:#?}"
        );
        Self(findings)
    }

    /// The same for an engine that has just connected: each of its warnings must be a finding.
    pub async fn of_new(engine: &(impl Engine + ?Sized)) -> Self {
        let findings = Self::of(engine).await;
        for warning in &engine.info().warnings {
            assert!(
                findings.0.iter().any(|it| it.to_string().starts_with(warning)),
                "{warning}: {findings:#?}"
            );
        }
        findings
    }

    /// Asserts that a finding of this check and severity has these words in its message or remedy.
    #[track_caller]
    pub fn has(&self, check: &str, severity: Severity, words: &str) -> &Self {
        let matches =
            |it: &Finding| it.check == check && it.severity == severity && it.to_string().contains(words);
        assert!(self.0.iter().any(matches), "no {severity:?} `{check}` with `{words}` in {self:#?}");
        self
    }

    /// Asserts that each of these checks has run, and has only passed.
    #[track_caller]
    pub fn passes(&self, checks: &[&str]) -> &Self {
        for check in checks {
            let worst = self.0.iter().filter(|it| it.check == *check).map(|it| it.severity).max();
            assert_eq!(worst, Some(Severity::Fine), "`{check}` in {self:#?}");
        }
        self
    }
}

/// Asserts that exactly these findings are not fine, each by its check, its severity and some of its words.
pub async fn assert_finds(engine: &impl Engine, expected: &[(&str, Severity, &str)]) {
    let findings = Findings::of(engine).await;
    let not_fine = findings.0.iter().filter(|finding| finding.severity > Severity::Fine).count();
    assert!(not_fine == expected.len() && not_fine < findings.0.len(), "{findings:#?}");
    for &(check, severity, words) in expected {
        findings.has(check, severity, words);
    }
}
