//! Scenario assertions. Each finding is a pass, a warning, a failure or inconclusive.
use crate::{
    context::{Abort, ResourceSnapshot, ScenarioContext, format_status, format_version, has_code, is_replay},
    report::{Finding, Severity},
    wire::TargetResponse,
};
use ringfence_protocol::ErrorCode;

impl ScenarioContext<'_> {
    /// Runs up to `rounds` rounds, stopping at the first that does not pass. Only the last round is reported.
    pub(crate) async fn rounds(
        &mut self,
        rounds: usize,
        round: impl AsyncFn(&mut Self) -> Result<(), Abort>,
    ) -> Result<(), Abort> {
        let (findings, shown) = (self.findings.len(), self.shown.len());
        for number in 1..=rounds {
            self.findings.truncate(findings);
            self.shown.truncate(shown);
            round(self).await?;
            if !self.has_passed() {
                self.findings
                    .push(Finding { weight: Severity::Right, what: format!("stopped at round {number}") });
                return Ok(());
            }
        }
        self.expect(true, format!("all {rounds} rounds passed"));
        Ok(())
    }

    /// Records a finding that passes if `permission` is true and fails otherwise.
    pub(crate) fn expect(&mut self, permission: bool, what: impl Into<String>) {
        let weight = if permission { Severity::Right } else { Severity::Wrong };
        self.findings.push(Finding { weight, what: what.into() });
    }

    /// Returns whether every finding so far is a pass.
    pub(crate) fn has_passed(&self) -> bool {
        self.findings.iter().all(|finding| finding.weight == Severity::Right)
    }

    /// Records that an optional protection is missing.
    pub(crate) fn warn(&mut self, what: impl Into<String>) {
        self.findings.push(Finding { weight: Severity::Warning, what: what.into() });
    }

    /// Records an inconclusive finding.
    pub(crate) fn unclear(&mut self, what: impl Into<String>) {
        self.findings.push(Finding { weight: Severity::Unclear, what: what.into() });
    }

    /// Checks that a write was rejected with `code`.
    pub(crate) fn expect_rejected(&mut self, what: &str, response: &TargetResponse, code: ErrorCode) {
        let said = format_status(response);
        if response.status < 300 {
            self.expect(false, format!("{what} was accepted: {said}"));
        } else if has_code(response, code) {
            self.expect(true, format!("{what} was rejected: {said}"));
        } else {
            self.unclear(format!("{what} was rejected with {said}; expected {} {code}", code.status()));
        }
    }

    /// Checks that a valid write was accepted.
    pub(crate) fn expect_accepted(&mut self, what: &str, response: &TargetResponse) {
        let text = format!("{what} returned {}", format_status(response));
        if response.status < 300 {
            self.expect(true, text);
        } else {
            self.unclear(text);
        }
    }

    /// Checks that a retry returned the original response without executing again.
    pub(crate) fn expect_replayed(&mut self, what: &str, response: &TargetResponse) {
        let said = format_status(response);
        match (response.status < 300, is_replay(response)) {
            (true, true) => {
                self.expect(true, format!("{what} returned the original response: {said}, replayed"));
            }
            (true, false) => self.expect(false, format!("{what} was accepted as a new write: {said}")),
            (false, _) => self.unclear(format!("{what} did not return the original response: {said}")),
        }
    }

    /// Checks that a retry was replayed, with the content of the first response.
    pub(crate) fn expect_same_response(
        &mut self,
        what: &str,
        first: &TargetResponse,
        retry: &TargetResponse,
    ) {
        self.expect_replayed(what, retry);
        let differences = [
            ("status", first.status != retry.status),
            ("body", first.body != retry.body),
            ("ETag", first.header("etag") != retry.header("etag")),
            ("Location", first.header("location") != retry.header("location")),
        ];
        for (part, _) in differences.iter().filter(|(_, differs)| *differs && is_replay(retry)) {
            self.unclear(format!("{what} returned a different {part} than the first request"));
        }
    }

    /// Reads the resource again and checks that it is unchanged.
    pub(crate) async fn expect_unchanged(&mut self, seen: &ResourceSnapshot) -> Result<(), Abort> {
        let now = self.read("anybody").await?;
        let same = match (&now.version, &seen.version) {
            (None, None) => now.body == seen.body,
            (now, then) => now == then,
        };
        let versions = format!("{} before, {} after", format_version(seen), format_version(&now));
        self.expect(
            same,
            format!("the resource is {}: {versions}", if same { "unchanged" } else { "changed" }),
        );
        Ok(())
    }

    /// Aborts the scenario as inconclusive unless a prerequisite holds.
    pub(crate) fn require(&self, holds: bool, otherwise: &str) -> Result<(), Abort> {
        if holds { Ok(()) } else { Err(Abort::Unclear(otherwise.to_owned())) }
    }
}
