//! What `ringfence.judge_at_once` is asked about a grant: the locks that its comparison needs, and the marks that count.
//!
//! `sql/0002_marks.sql` says which these are; that function falls back to the rules there whenever something is found.
use super::{
    message,
    statement::{Statement, Value},
};
use crate::{
    decide::decide,
    judge::{Admission, Effect, Verdict},
    marks::Seen,
    record::Record,
};
use ringfence_protocol::{Mode, body::StepKeys, claims::GrantClaims};

/// Of more scopes the functions lock the whole cluster.
const MOST_SCOPES: usize = 32;

#[derive(Debug, Default, PartialEq, Eq)]
struct Glance {
    locks: Vec<String>,
    scopes: Vec<String>,
    overlapping: Vec<String>,
    shared_only: Vec<String>,
    optimistic_only: Vec<String>,
    low: Vec<String>,
    high: Vec<String>,
    modes: Vec<String>,
}

/// Asks about an attempt; no answer: it may be made, as far as the database knows.
pub(super) const JUDGE: &str = "SELECT ringfence.judge_at_once(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18)";
/// Lets an attempt pass, or fails with [`MORE_TO_IT`].
#[cfg(feature = "postgres")]
pub(super) const PASS: &str = "SELECT to_jsonb(ringfence.pass(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16))";
/// The state of the error with which `ringfence.pass` sends to `ringfence.judge`.
#[cfg(feature = "postgres")]
pub(super) const MORE_TO_IT: &str = "RF001";

/// `sent_with_begin`: as of [`Session::SENDS_WITH_BEGIN`](super::session::Session::SENDS_WITH_BEGIN).
pub(super) fn judge_at_once(admission: &Admission<'_>, sent_with_begin: bool) -> Statement {
    let glance = is_plain(admission).then(|| Glance::at(admission.attempt.grant().claims()));
    let mut values = vec![Value::text(&message::attempt(admission))];
    values.extend(about(admission, glance));
    values.push(Value::Boolean(sent_with_begin));
    Statement::new(JUDGE, values)
}

/// Nothing where there is more to the attempt than the database could let pass.
#[cfg(feature = "postgres")]
pub(super) fn pass(admission: &Admission<'_>) -> Option<Statement> {
    let glance = is_plain(admission).then(|| Glance::at(admission.attempt.grant().claims()))?;
    Some(Statement::new(PASS, about(admission, Some(glance))))
}

fn about(admission: &Admission<'_>, glance: Option<Glance>) -> [Value; 16] {
    let attempt = admission.attempt;
    let claims = attempt.grant().claims();

    let (is_plain, glance) = (glance.is_some(), glance.unwrap_or_default());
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
        Value::Texts(is_plain.then_some(glance.locks)),
        texts(glance.scopes),
        texts(glance.overlapping),
        texts(glance.shared_only),
        texts(glance.optimistic_only),
        texts(glance.low),
        texts(glance.high),
        texts(glance.modes),
    ]
}

/// The grant, the resource and the clock say what the database left open: it may have taken its time.
pub(super) fn judged_here(admission: &Admission<'_>) -> Verdict {
    let claims = admission.attempt.grant().claims();
    let (seen, now_unix_ms) = (Seen::nothing_newer_than(claims), admission.clock.unix_ms());
    match decide(claims, &seen, admission.attempt.command().request(), admission.expiry, now_unix_ms) {
        Ok(permit) => {
            // The database knows nothing of it yet.
            let record = Record { begun: 0, ..Record::begun_by(admission.attempt, None) };
            Verdict::Permitted { permit, record: Box::new(record) }
        }
        Err(refusal) => Verdict::Refused(refusal.reason),
    }
}

/// Whether the attempt is a plain write that its grant covers, so that only what the database knows can be in its way.
fn is_plain(admission: &Admission<'_>) -> bool {
    let attempt = admission.attempt;
    let claims = attempt.grant().claims();
    let is_special = attempt.preview
        || attempt.alone
        || attempt.command().business_key().is_some()
        || StepKeys::taken_back(attempt.key.as_str()).is_some();
    if is_special || admission.effect != Effect::Inside || claims.scopes.len() > MOST_SCOPES {
        return false;
    }
    let now_unix_ms = admission.clock.unix_ms();
    let request = attempt.command().request();
    decide(claims, &Seen::nothing_newer_than(claims), request, admission.expiry, now_unix_ms)
        .is_ok_and(|permit| !permit.needs_approval())
}

impl Glance {
    fn at(claims: &GrantClaims) -> Self {
        let mut glance = Self::default();
        for entry in &claims.scopes {
            let resource = entry.s.resource();
            for (end, _) in resource.match_indices('/') {
                glance.locks.push(resource[..end].to_owned());
            }
            glance.locks.push(resource.to_owned());
            if entry.s.is_subtree() {
                glance.locks.push(format!("{resource}/"));
                glance.low.push(format!("{resource}/"));
                // `0` is the character after `/`.
                glance.high.push(format!("{resource}0"));
                glance.modes.push(entry.m.letter().to_string());
            }
            glance.scopes.push(entry.s.to_string());
            glance.add_overlapping(resource.to_owned(), entry.m);
            for above in entry.s.covering_subtrees() {
                glance.add_overlapping(above, entry.m);
            }
        }
        // All take them in this order.
        glance.locks.sort_unstable();
        glance.locks.dedup();
        glance
    }

    /// What overlaps entries of several modes counts as much as against the strictest of them.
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
        body::{Actions, Authority},
        claims::GrantScope,
        id::{ClusterId, Incarnation},
    };

    fn at(scopes: &[(&str, Mode)]) -> Glance {
        let entry = |(scope, m): &(&str, Mode)| GrantScope {
            s: scope.parse().unwrap(),
            m: *m,
            a: Actions::ANY,
            apr: Vec::new(),
        };
        Glance::at(&GrantClaims {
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
    fn a_subtree_is_locked_and_looked_at_with_all_below_it() {
        let glance = at(&[("a/b/**", Mode::Exclusive)]);
        assert_eq!(glance.locks, ["a", "a/b", "a/b/"]);
        assert_eq!((glance.low, glance.high), (vec!["a/b/".to_owned()], vec!["a/b0".to_owned()]));
        assert!(glance.overlapping.contains(&"a/**".to_owned()));
    }

    #[test]
    fn what_overlaps_two_modes_counts_against_both() {
        let glance = at(&[("a/b", Mode::Shared), ("a/c", Mode::Optimistic), ("d/e", Mode::Shared)]);
        assert_eq!(glance.locks, ["a", "a/b", "a/c", "d", "d/e"]);
        assert!(glance.overlapping.contains(&"a/**".to_owned()));
        assert_eq!(glance.shared_only, ["a/b", "a/b/**", "d/e", "d/**", "d/e/**"]);
        assert_eq!(glance.optimistic_only, ["a/c", "a/c/**"]);
    }
}
