//! The admission fast path: precomputes the locks and scopes that `ringfence.judge_at_once` checks.
//!
//! The rules mirror `sql/0002_marks.sql`. The function falls back to the full check whenever it finds a
//! possible conflict.
use super::{
    message,
    statement::{Statement, Value},
};
use crate::{
    admission::{Admission, Effect, Verdict},
    fence::{decide, high_water_marks::FenceState},
    idempotency::Record,
};
use ringfence_protocol::{Mode, claims::GrantClaims};

/// Maximum number of scopes on the fast path. With more, the SQL functions take one lock for the whole
/// cluster.
const MAX_SCOPES: usize = 32;

#[derive(Debug, Default, PartialEq, Eq)]
struct FastPath {
    locks: Vec<String>,
    scopes: Vec<String>,
    overlapping: Vec<String>,
    shared_only: Vec<String>,
    optimistic_only: Vec<String>,
    low: Vec<String>,
    high: Vec<String>,
    modes: Vec<String>,
}

/// Checks an attempt. Returns `NULL` if the database found no reason to reject it.
pub(super) const ADMIT: &str = "SELECT ringfence.judge_at_once(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18)";
/// Admits an attempt on the fast path, or fails with [`SLOW_PATH_SQLSTATE`].
#[cfg(feature = "postgres")]
pub(super) const PASS: &str = "SELECT to_jsonb(ringfence.pass(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16))";
/// The SQLSTATE raised by `ringfence.pass` when the full `ringfence.judge` check is required.
#[cfg(feature = "postgres")]
pub(super) const SLOW_PATH_SQLSTATE: &str = "RF001";

/// Builds the admission statement. For `sent_with_begin`, see
/// [`Session::SENDS_WITH_BEGIN`](super::session::Session::SENDS_WITH_BEGIN).
pub(super) fn admit_statement(admission: &Admission<'_>, sent_with_begin: bool) -> Statement {
    // Only the full check stores an account with the record.
    let is_eligible = is_fast_path_eligible(admission) && admission.attempt.account.is_none();
    let fast_path = is_eligible.then(|| FastPath::at(admission.attempt.grant().claims()));
    let mut values = vec![Value::text(&message::attempt(admission))];
    values.extend(fast_path_parameters(admission, fast_path));
    values.push(Value::Boolean(sent_with_begin));
    Statement::new(ADMIT, values)
}

/// Builds the fast-path statement, or returns `None` if the attempt is not eligible.
#[cfg(feature = "postgres")]
pub(super) fn pass(admission: &Admission<'_>) -> Option<Statement> {
    let fast_path =
        is_fast_path_eligible(admission).then(|| FastPath::at(admission.attempt.grant().claims()))?;
    Some(Statement::new(PASS, fast_path_parameters(admission, Some(fast_path))))
}

fn fast_path_parameters(admission: &Admission<'_>, fast_path: Option<FastPath>) -> [Value; 16] {
    let attempt = admission.attempt;
    let claims = attempt.grant().claims();

    let (is_plain, fast_path) = (fast_path.is_some(), fast_path.unwrap_or_default());
    let texts = |texts| Value::Texts(Some(texts));
    [
        Value::text(&claims.iss),
        Value::text(&claims.tenant),
        Value::text(&claims.inc),
        Value::text(&claims.lease),
        Value::number(claims.fence.get()),
        Value::text(&claims.principal),
        Value::text(attempt.key.as_str()),
        Value::text(&attempt.command().request().resource),
        Value::Texts(is_plain.then_some(fast_path.locks)),
        texts(fast_path.scopes),
        texts(fast_path.overlapping),
        texts(fast_path.shared_only),
        texts(fast_path.optimistic_only),
        texts(fast_path.low),
        texts(fast_path.high),
        texts(fast_path.modes),
    ]
}

/// Completes a fast-path check locally. Rechecks expiry, because the database may have waited for locks.
pub(super) fn local_verdict(admission: &Admission<'_>) -> Verdict {
    let claims = admission.attempt.grant().claims();
    let (seen, now_unix_ms) = (FenceState::nothing_newer_than(claims), admission.clock.unix_ms());
    match decide(claims, &seen, admission.attempt.command().request(), admission.expiry, now_unix_ms) {
        Ok(permit) => {
            // The record is not in the database yet.
            let record = Record { begun: 0, ..Record::begun_by(admission.attempt, None) };
            Verdict::Permitted { permit, record: Box::new(record) }
        }
        Err(refusal) => Verdict::Refused(refusal.reason),
    }
}

/// Returns whether the fast path applies: an ordinary write that its grant covers, which only database state
/// could reject.
fn is_fast_path_eligible(admission: &Admission<'_>) -> bool {
    let attempt = admission.attempt;
    let claims = attempt.grant().claims();
    let is_special = attempt.preview
        || attempt.alone
        || attempt.has_summary
        || attempt.approval.as_ref().is_some_and(|approval| approval.payload.summary.is_some())
        || !attempt.command().extent.is_empty()
        || attempt.command().business_key().is_some()
        || crate::upgrade::is_compensation(attempt.key.as_str());
    if is_special || admission.effect != Effect::Inside || claims.scopes.len() > MAX_SCOPES {
        return false;
    }
    let now_unix_ms = admission.clock.unix_ms();
    let request = attempt.command().request();
    decide(claims, &FenceState::nothing_newer_than(claims), request, admission.expiry, now_unix_ms)
        .is_ok_and(|permit| !permit.needs_approval())
}

impl FastPath {
    fn at(claims: &GrantClaims) -> Self {
        let mut fast_path = Self::default();
        for entry in &claims.scopes {
            let resource = entry.s.resource();
            for (end, _) in resource.match_indices('/') {
                fast_path.locks.push(resource[..end].to_owned());
            }
            fast_path.locks.push(resource.to_owned());
            if entry.s.is_subtree() {
                fast_path.locks.push(format!("{resource}/"));
                fast_path.low.push(format!("{resource}/"));
                // `0` is the character after `/`.
                fast_path.high.push(format!("{resource}0"));
                fast_path.modes.push(entry.m.letter().to_string());
            }
            fast_path.scopes.push(entry.s.to_string());
            fast_path.add_overlapping(resource.to_owned(), entry.m);
            for above in entry.s.covering_subtrees() {
                fast_path.add_overlapping(above, entry.m);
            }
        }
        // A consistent lock order prevents deadlocks.
        fast_path.locks.sort_unstable();
        fast_path.locks.dedup();
        fast_path
    }

    /// Adds a scope to check. If it overlaps entries with different modes, a mark in any mode conflicts.
    fn add_overlapping(&mut self, scope: String, mode: Mode) {
        let is_new = !self.overlapping.contains(&scope);
        for (only, list) in
            [(Mode::Shared, &mut self.shared_only), (Mode::Optimistic, &mut self.optimistic_only)]
        {
            if mode != only {
                list.retain(|known| *known != scope);
            } else if is_new {
                list.push(scope.clone());
            }
        }
        if is_new {
            self.overlapping.push(scope);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::{
        Fence, LeaseId, RunId,
        api::{Actions, Authority},
        claims::GrantScope,
        id::{ClusterId, Incarnation},
    };

    fn at(scopes: &[(&str, Mode)]) -> FastPath {
        let entry = |(scope, m): &(&str, Mode)| GrantScope {
            s: scope.parse().unwrap(),
            m: *m,
            a: Actions::ANY,
            apr: Vec::new(),
        };
        FastPath::at(&GrantClaims {
            iss: ClusterId::from_bits(1),
            inc: Incarnation::from_bits(2),
            tenant: "default".parse().unwrap(),
            sub: RunId::from_bits(3),
            principal: "orchestrator:planner".parse().unwrap(),
            lease: LeaseId::from_bits(4),
            fence: Fence::new(10).unwrap(),
            scopes: scopes.iter().map(entry).collect(),
            authority: Authority::Write,
            iat: 0,
            exp: 100,
            jti: "1".to_owned(),
        })
    }

    #[test]
    fn subtree_locks_and_checks_its_descendants() {
        let fast_path = at(&[("a/b/**", Mode::Exclusive)]);
        assert_eq!(fast_path.locks, ["a", "a/b", "a/b/"]);
        assert_eq!((fast_path.low, fast_path.high), (vec!["a/b/".to_owned()], vec!["a/b0".to_owned()]));
        assert!(fast_path.overlapping.contains(&"a/**".to_owned()));
    }

    #[test]
    fn scope_overlapping_two_modes_is_checked_against_both() {
        let fast_path = at(&[("a/b", Mode::Shared), ("a/c", Mode::Optimistic), ("d/e", Mode::Shared)]);
        assert_eq!(fast_path.locks, ["a", "a/b", "a/c", "d", "d/e"]);
        assert!(fast_path.overlapping.contains(&"a/**".to_owned()));
        assert_eq!(fast_path.shared_only, ["a/b", "a/b/**", "d/e", "d/**", "d/e/**"]);
        assert_eq!(fast_path.optimistic_only, ["a/c", "a/c/**"]);
    }
}
