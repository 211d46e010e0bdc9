//! The warning that `lease exec` does not enforce the approval rules of its scopes.
use crate::cli::shared::output;
use ringfence_protocol::{claims::GrantPayload, jws::unverified};

/// Prints one warning for each scope of the grant that has an action which needs approval.
pub(super) fn print(grant: &str) {
    let claims = unverified::<GrantPayload>(grant).and_then(|claims| claims.expanded().ok());
    for entry in claims.iter().flat_map(|claims| &claims.base.scopes).filter(|entry| !entry.apr.is_empty()) {
        let actions: Vec<_> = entry
            .apr
            .iter()
            .map(|action| if action.is_any() { "any action" } else { action.as_str() })
            .collect();
        output::note(&format!(
            "warning: policy requires approval for {} on {}, but `lease exec` runs the command without asking for it; \
             only writes to a guarded service or through the gateway are held back",
            actions.join(", "),
            entry.s
        ));
    }
}
