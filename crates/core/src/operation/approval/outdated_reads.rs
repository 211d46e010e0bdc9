//! Whether a change that a receipt lists has outdated the read on which an approval is based.
//!
//! This predicts the guard's check in `crates/guard/schema/rows/positions.sql`, which still decides. So each doubtful
//! case keeps the approval. Receipts arrive late and in any order, so their time says nothing.
use ringfence_protocol::{
    Reason,
    api::{AuditReceipt, Operation, WrittenResource},
    gateway::OperationKind,
};

/// The item with which a guard flags the read positions of a write that disregards the independent columns.
const DISREGARDS_INDEPENDENT: &str = "disregards=independent";

/// Returns whether the guard is going to reject `operation`, whose resource has had this change.
pub(super) fn is_outdated(operation: &Operation, change: &WrittenResource, receipt: &AuditReceipt) -> bool {
    let replaced = change.replaced_version.as_ref().map(|version| version.as_str());

    // `If-Match` disregards nothing, not even the writer's own changes.
    if operation.expected_version.as_ref().is_some_and(|it| Some(it.as_str().trim_matches('"')) == replaced) {
        return true;
    }

    // A create overwrites nothing in its route's resource.
    let Some(header) = operation.read_positions.as_ref().filter(|_| operation.action.as_str() != "create")
    else {
        return false;
    };
    let items = || header.as_str().split(',').map(str::trim);

    // A gateway has its positions from reads, so they say nothing about the route of the write.
    let is_from_guard = operation.kind() != OperationKind::Gateway;
    if change.is_independent && (!is_from_guard || items().any(|item| item == DISREGARDS_INDEPENDENT)) {
        return false;
    }

    let writer = items().find_map(|item| item.strip_prefix("writer="));
    if writer.is_some() && writer == receipt.writer.as_ref().map(Reason::as_str) {
        return false;
    }

    // Versions only rise, and a read that has shown the change has a higher one than the change replaced.
    if let Some(read) = items().filter_map(|item| version_in(item, change.resource.as_str())).max() {
        return replaced.and_then(|it| it.parse::<u64>().ok()).is_some_and(|replaced| read <= replaced);
    }

    // A list has no versions, so its positions decide.
    is_from_guard && receipt.transaction.as_ref().is_some_and(|it| is_unseen(it.as_str(), items()))
}

/// Returns the version of an item `RESOURCE;VERSION=POSITION`.
fn version_in(item: &str, resource: &str) -> Option<u64> {
    item.strip_prefix(resource)?.strip_prefix(';')?.split_once('=')?.0.parse().ok()
}

/// Returns whether there are positions of a transaction's epoch, and none of them sees it.
fn is_unseen<'a>(transaction: &str, items: impl Iterator<Item = &'a str>) -> bool {
    let Some((epoch, Ok(id))) =
        transaction.split_once('.').map(|(epoch, id)| (epoch, u64::from_str_radix(id, 16)))
    else {
        return false;
    };

    let positions = items.filter_map(|item| item.rsplit('=').next());
    let mut snapshots = positions.filter_map(|it| it.strip_prefix(epoch)?.strip_prefix('.')).peekable();
    snapshots.peek().is_some() && snapshots.all(|snapshot| sees(snapshot, id) == Some(false))
}

/// Returns whether a snapshot `ENDED-AGE-AGE…` sees a transaction, or `None` if it is malformed.
fn sees(snapshot: &str, id: u64) -> Option<bool> {
    let mut numbers = snapshot.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
    let ended = numbers.next()??;
    let first_unseen = ended.checked_add(numbers.clone().count() as u64)?;

    let Some(age) = first_unseen.checked_sub(id).filter(|age| *age > 0) else { return Some(false) };
    Some(numbers.all(|running| running != Some(age)))
}
