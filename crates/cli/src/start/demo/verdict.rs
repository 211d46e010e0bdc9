//! The result of a scenario.
use super::wire;
use crate::shared::failure::Failure;

/// The result of a scenario.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) scenario: &'static str,
    seen: Vec<String>,
    wrong: Vec<String>,
}

impl Verdict {
    pub(super) const fn new(scenario: &'static str) -> Self {
        Self { scenario, seen: Vec::new(), wrong: Vec::new() }
    }

    /// Records an observation and whether it was expected.
    pub(super) fn expect(&mut self, is_expected: bool, what: String) {
        if is_expected { self.seen.push(what) } else { self.wrong.push(what) }
    }

    pub(super) fn failed(scenario: &'static str, failure: &Failure) -> Self {
        Self { scenario, seen: Vec::new(), wrong: vec![failure.to_string()] }
    }

    pub(super) fn passed(&self) -> bool {
        self.wrong.is_empty() && !self.seen.is_empty()
    }

    pub(super) fn line(&self, number: usize) -> String {
        if self.passed() && !wire::is_verbose() {
            format!("PASS  {number} {}", self.scenario)
        } else if self.passed() {
            format!("PASS  {number} {}: {}", self.scenario, self.seen.join("; "))
        } else {
            format!("FAIL  {number} {}: unexpected: {}", self.scenario, self.wrong.join("; "))
        }
    }
}
