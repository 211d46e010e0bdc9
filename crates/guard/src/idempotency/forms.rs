//! The forms of a command, and the choice of the one whose fingerprint identifies an attempt.
//!
//! An approver gets the command with its credentials concealed, and with its route if that could be mistaken for another.
//! A client that computes the command, a record and an open approval can have any of the other forms.
use super::{attempt::Attempt, command::Command, upgrade};
use ringfence_protocol::{ErrorCode, Fingerprint, Problem};

impl Attempt {
    pub(crate) fn with_forms(&self, key: Option<&[u8]>) -> Self {
        let claims = self.grant.claims();
        let fingerprint = |command: &Command| command.fingerprint(&claims.tenant);
        let route = self.origin.route.as_deref().filter(|_| self.origin.is_shared != Some(false));
        let with_route = |command: &Command| Some(command.clone().with_member("route", route?.into()));

        let concealed = key.map(|key| self.concealed_command(key));
        let earlier = key.map(|key| self.earlier_concealed_command(key));
        let mut unnamed = vec![self.fingerprint];
        unnamed.extend(earlier.as_ref().map(fingerprint));
        if let Some(concealed) = &concealed {
            unnamed
                .extend([fingerprint(concealed), fingerprint(&upgrade::with_plain_digests(&self.command))]);
        }
        let named: Vec<_> =
            concealed.iter().chain([&self.command]).chain(&earlier).filter_map(with_route).collect();
        let named_fingerprints: Vec<_> = named.iter().map(fingerprint).collect();

        // Only an approval needs the route, because a record has it among its headers.
        let has_rules = claims.scopes.iter().any(|entry| !entry.apr.is_empty());
        let shown = named.into_iter().next().filter(|_| has_rules);
        let names_route = shown.is_some();
        let mut attempt = self.clone();
        if let Some(shown) = shown.or(concealed) {
            (attempt.fingerprint, attempt.command) = (fingerprint(&shown), shown);
        }

        if let Some(approved) = self.approval.as_ref().map(|approval| approval.claims().fingerprint) {
            let is_unnamed = unnamed.contains(&approved);
            if named_fingerprints.contains(&approved)
                || (is_unnamed && !(names_route && self.needs_named_route()))
            {
                attempt.fingerprint = approved;
            }
        }

        attempt.other_fingerprints = [unnamed, named_fingerprints].concat();
        let extracted =
            self.origin.extracted.as_ref().map(|command| fingerprint(&upgrade::with_plain_digests(command)));
        attempt.extracted_fingerprint = extracted.filter(|it| !attempt.other_fingerprints.contains(it));
        attempt.other_fingerprints.extend(attempt.extracted_fingerprint);

        if let Some(key) = self.origin.unusual_key.as_deref().filter(|_| !self.is_protected) {
            let detail = format!(
                "the key `{key}` is an unusual spelling of a number or UUID; use the usual one. If the keys are text, the \
                 service's owner must declare the route with `Route::text_keys`"
            );
            attempt.doubt = Some(Box::new(Problem::new(ErrorCode::InvalidResource, detail)));
        }
        attempt
    }

    /// If the routes are not known, an approval may lack the route, unless the body poses as a command with one.
    fn needs_named_route(&self) -> bool {
        let form = self.command.form();
        self.origin.is_shared == Some(true) || (form.get("body").is_some() && form.get("route").is_some())
    }

    /// Returns whether a record with this fingerprint is one of the attempt's command.
    pub(crate) fn matches(&self, stored: Fingerprint) -> bool {
        stored == self.fingerprint || self.other_fingerprints.contains(&stored)
    }
}
