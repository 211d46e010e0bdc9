//! The HTTP state backend of Terraform and `OpenTofu`: the lock that a request belongs to.
use crate::preset::{Facts, Request, declare_facts};
use ringfence_protocol::{Problem, Reason};
use serde_json::Value;

declare_facts! {
    routes {
        // The `ID` parameter of a save.
        LockId = "lock_id",
    }
}

/// The action of the routes that the gateway serves itself.
pub(crate) const LOCK_ACTION: &str = "lock";
/// The start of the purpose of a lease that stands for a lock. The lock's ID follows.
const PURPOSE: &str = "Terraform lock ";
const MAX_ID_BYTES: usize = 64;

pub(super) fn read(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    if let Some(id) = request.parameter("ID")? {
        facts.add(Fact::LockId, id);
        facts.lock = facts.get(Fact::LockId).first().cloned();

        // The store has never seen this lock.
        let is_other = |pair: &&str| form_urlencoded::parse(pair.as_bytes()).all(|(name, _)| name != "ID");
        facts.query = Some(request.query.split('&').filter(is_other).collect::<Vec<_>>().join("&"));
    }
    Ok(facts)
}

/// Returns the purpose of the lease for the lock that a client describes.
pub(crate) fn purpose(info: &Value) -> Result<Reason, Problem> {
    let text = |name: &str| info[name].as_str().unwrap_or_default();
    let id = text("ID");
    if !(1..=MAX_ID_BYTES).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        let detail = format!("send the lock as JSON, with an `ID` of 1 to {MAX_ID_BYTES} visible characters");
        return Err(Problem::invalid_field("ID", detail));
    }

    Ok(Reason::shortened(&format!("{PURPOSE}{id} for {} by {}", text("Operation"), text("Who"))))
}

/// Returns the ID of the lock that a lease stands for.
pub(crate) fn lock_id(purpose: Option<&Reason>) -> Option<&str> {
    purpose?.as_str().strip_prefix(PURPOSE)?.split(' ').next()
}
