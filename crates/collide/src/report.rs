//! Scenario results and their formatting.
use crate::{Scenario, junit, routes::Write, transcript::RecordedExchange};
use serde::Serialize;
use std::fmt;

/// The verdict of a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The scenario could not run, or it warns that an optional protection is missing.
    Skipped,
    /// The protection was observed to work.
    Safe,
    /// No violation was found, but the protection was not observed either.
    Unclear,
    /// The service wrongly accepted, applied or repeated a write.
    Unsafe,
}

impl Verdict {
    /// Returns the name used in reports.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::Safe => "safe",
            Self::Unclear => "unclear",
            Self::Unsafe => "unsafe",
        }
    }
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Severity {
    Right,
    Warning,
    Unclear,
    Wrong,
}

/// One observation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub(crate) weight: Severity,
    /// A human-readable description.
    pub what: String,
}

/// The result of one scenario for one write.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Outcome {
    /// The scenario.
    pub scene: Scenario,
    /// A one-line description of the scenario.
    pub title: &'static str,
    /// The name of the write under test.
    pub write: String,
    /// The verdict.
    pub verdict: Verdict,
    /// The observations behind the verdict.
    pub findings: Vec<Finding>,
    /// The requests and responses, in order. Of multiple rounds, only the last is included.
    pub requests: Vec<RecordedExchange>,
}

/// The results of all scenarios.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The service's address.
    pub target: String,
    /// One entry per scenario and write.
    pub outcomes: Vec<Outcome>,
}

impl Outcome {
    pub(crate) fn from_findings(
        scenario: Scenario,
        write: &Write,
        findings: Vec<Finding>,
        requests: Vec<RecordedExchange>,
    ) -> Self {
        let verdict = match findings.iter().map(|finding| finding.weight).max() {
            Some(Severity::Right) => Verdict::Safe,
            Some(Severity::Warning) => Verdict::Skipped,
            Some(Severity::Wrong) => Verdict::Unsafe,
            Some(Severity::Unclear) | None => Verdict::Unclear,
        };
        Self {
            scene: scenario,
            title: scenario.title(),
            write: write.name.clone(),
            verdict,
            findings,
            requests,
        }
    }

    pub(crate) fn skipped(scenario: Scenario, write: &Write, why: String) -> Self {
        let findings = vec![Finding { weight: Severity::Unclear, what: why }];
        Self { verdict: Verdict::Skipped, ..Self::from_findings(scenario, write, findings, Vec::new()) }
    }

    fn warning(&self) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.weight == Severity::Warning)
    }

    /// Returns the most severe findings on one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let max = self.findings.iter().map(|finding| finding.weight).max();
        let telling = self.findings.iter().filter(|finding| Some(finding.weight) == max);
        telling.map(|finding| finding.what.as_str()).collect::<Vec<_>>().join("; ")
    }
}

impl Report {
    /// Returns whether at least one scenario ran and all that ran were safe.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.count(Verdict::Safe) > 0 && self.count(Verdict::Unclear) + self.count(Verdict::Unsafe) == 0
    }

    /// Returns the number of scenarios with this verdict.
    #[must_use]
    pub fn count(&self, verdict: Verdict) -> usize {
        self.outcomes.iter().filter(|outcome| outcome.verdict == verdict).count()
    }

    /// Returns the count of each verdict, the first warning, and whether outside edits went untested, on one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let all = [Verdict::Safe, Verdict::Unsafe, Verdict::Unclear, Verdict::Skipped];
        let counts = all.map(|verdict| format!("{} {}", self.count(verdict), verdict.as_str()));
        let warning = self.outcomes.iter().find_map(Outcome::warning);
        let warning = warning.map_or_else(String::new, |finding| format!("; warning: {}", finding.what));
        let has_outside_edit = self.outcomes.iter().any(|outcome| {
            outcome.scene == Scenario::OutsideEdit
                && matches!(outcome.verdict, Verdict::Safe | Verdict::Unsafe)
        });
        let untested = if has_outside_edit {
            ""
        } else {
            "; not tested: an edit by a writer without a grant (scenario `outside-edit`)"
        };
        format!("{}: {}{warning}{untested}", self.target, counts.join(", "))
    }

    /// Renders the report as JUnit XML.
    #[must_use]
    pub fn to_junit(&self) -> String {
        junit::write(self)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = self.warning().map_or(self.verdict.as_str(), |_| "warning").to_uppercase();
        write!(f, "{verdict:<8}{} ({}): {}", self.scene, self.write, self.title)?;
        for finding in &self.findings {
            let sign = match finding.weight {
                Severity::Right => '+',
                Severity::Unclear => '?',
                Severity::Warning | Severity::Wrong => '!',
            };
            write!(f, "\n   {sign} {}", finding.what)?;
        }
        self.requests.iter().try_for_each(|request| write!(f, "\n     {request}"))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.outcomes.iter().try_for_each(|outcome| writeln!(f, "{outcome}\n"))?;
        f.write_str(&self.summary())
    }
}
