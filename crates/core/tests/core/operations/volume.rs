//! Operation lookups at scale. The default count is small; see `bench/README.md` for large
//! runs.
use super::{Stage, operation, operation_spec};
use crate::{histories::fingerprint, world::key};
use ringfence_core::{Actor, OperationFilter, OperationRequest, RequestKind};
use ringfence_protocol::{ApprovalId, OperationId, OperationState};
use serde_json::json;
use std::time::Instant;

/// Number of repetitions per query.
const TIMES: u32 = 100;

/// Creates one ticket operation per event and leaves 1% unfinished.
fn fill(stage: &mut Stage, count: u64) -> Vec<OperationId> {
    let mut ids = Vec::new();
    for number in 0..count {
        let actor = Actor::Run(stage.run);
        let id = stage.world.id();
        let body = json!({"resource": format!("ticket/{number}"), "action": "create",
            "business_key": format!("event-{number}"), "command": {"title": number}});
        let claim = OperationRequest::Claim {
            id: OperationId::from_bits(id),
            approval: ApprovalId::from_bits(id),
            fingerprint: fingerprint(usize::try_from(number).unwrap()),
            spec: Box::new(operation_spec(&body)),
        };
        let name = key(&format!("key-{number}"), 0);
        let claimed = stage.world.ask(actor, Some(name), RequestKind::Operation(Box::new(claim))).reply;
        let id = operation(claimed.unwrap()).id;
        if number % 100 != 0 {
            let cancel = RequestKind::Operation(Box::new(OperationRequest::Cancel { operation: id }));
            stage.world.ask(actor, None, cancel).reply.unwrap();
        }
        ids.push(id);
    }
    ids
}

/// Returns the resident memory of this process, if available.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kib| kib * 1024)
}

#[test]
fn every_filter_finds_one_operation_among_many() {
    let count: u64 = std::env::var("RINGFENCE_OPERATIONS").map_or(500, |text| text.parse().unwrap());
    let mut stage = Stage::new();
    let (begun, before) = (Instant::now(), resident_bytes());
    let ids = fill(&mut stage, count);
    println!("{count} operations claimed, most of them ended, in {:?}", begun.elapsed());
    if let (Some(before), Some(after)) = (before, resident_bytes()) {
        println!("{} bytes of memory for each; as a snapshot:", after.saturating_sub(before) / count);
        println!("{} bytes for each", stage.world.state.to_bytes().len() as u64 / count);
    }
    let wanted = count / 200 * 100;
    let id = ids[usize::try_from(wanted).unwrap()];
    let subject = stage.world.state.subject(&Actor::Run(stage.run)).unwrap();
    let any = OperationFilter::default;
    let questions = [
        ("key", OperationFilter { key: Some(format!("key-{wanted}")), ..any() }, None),
        (
            "business key",
            OperationFilter { business_key: format!("event-{wanted}").parse().ok(), ..any() },
            None,
        ),
        ("resource", OperationFilter { resource: format!("ticket/{wanted}").parse().ok(), ..any() }, None),
        // Lists are paginated, so start from the preceding operation.
        (
            "run",
            OperationFilter { run: Some(stage.run), ..any() },
            ids.get(usize::try_from(wanted).unwrap() - 1),
        ),
        (
            "state",
            OperationFilter { state: Some(OperationState::Queued), ..any() },
            ids.get(usize::try_from(wanted).unwrap() - 1),
        ),
    ];
    for (by, filter, after) in questions {
        let begun = Instant::now();
        for _ in 0..TIMES {
            let found = stage.world.state.read_operations(&subject, &filter, after.copied(), 1).unwrap();
            assert_eq!(found.operations[0].id, id, "{by}");
        }
        println!("found by {by} in {:?}", begun.elapsed() / TIMES);
    }
}
