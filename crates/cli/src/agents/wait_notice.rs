//! The notes that a command prints while it waits in the queue.
use crate::shared::output::{self, escape};
use ringfence_client::Client;
use ringfence_protocol::{
    RunId,
    api::{LeaseState, PolledLease},
};
use std::sync::{Mutex, PoisonError};

/// The last note of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reported {
    Nothing,
    Waiting,
    Blocker(RunId, LeaseState),
}

/// Returns a client that prints whom it waits for, and again when that changes. `what` names the awaited object.
pub(super) fn reporting(client: &Client, what: &'static str) -> Client {
    let reported = Mutex::new(Reported::Nothing);
    client.with_wait_observer(move |polled| {
        let mut reported = reported.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(note) = next_note(&mut reported, what, polled) {
            output::note(&note);
        }
    })
}

fn next_note(reported: &mut Reported, what: &str, polled: Option<&PolledLease>) -> Option<String> {
    let position = polled.and_then(|polled| polled.queue_position);
    let position = position.map(|position| format!(" at position {position}")).unwrap_or_default();
    let start = format!("note: waiting for {what}{position}");

    let Some(blocker) = polled.and_then(|polled| polled.blocker.as_ref()) else {
        if *reported != Reported::Nothing {
            return None;
        }
        *reported = Reported::Waiting;
        return Some(start);
    };
    let current = Reported::Blocker(blocker.run, blocker.state);
    if std::mem::replace(reported, current) == current {
        return None;
    }

    let relation = if blocker.state == LeaseState::Held {
        "is held by"
    } else if blocker.state == LeaseState::Waiting {
        "goes first to"
    } else {
        "is in the lock delay of"
    };
    let purpose = blocker.purpose.as_ref().map(|purpose| format!(" for `{purpose}`")).unwrap_or_default();
    Some(escape(&format!(
        "{start}: {} {relation} `{}` ({}){purpose}",
        blocker.scope, blocker.run_name, blocker.run
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::LeaseId;

    fn behind(run: u128, name: &str, position: u64) -> PolledLease {
        let blocker = serde_json::json!({"run": RunId::from_bits(run), "run_name": name, "state": "held",
            "scope": "staging/a", "purpose": "load test"});
        let polled = serde_json::json!({"lease": LeaseId::from_bits(1), "state": "waiting",
            "queue_position": position, "blocker": blocker});
        serde_json::from_value(polled).unwrap()
    }

    #[test]
    fn a_note_is_printed_at_first_and_when_the_holder_changes() {
        let mut reported = Reported::Nothing;
        let mut note = |polled: Option<PolledLease>| next_note(&mut reported, "the lease", polled.as_ref());
        assert_eq!(note(None).unwrap(), "note: waiting for the lease");
        assert_eq!(note(None), None);

        let expected = format!(
            "note: waiting for the lease at position 3: staging/a is held by `nightly` ({}) for `load test`",
            RunId::from_bits(1)
        );
        assert_eq!(note(Some(behind(1, "nightly", 3))).unwrap(), expected);
        assert_eq!(note(Some(behind(1, "nightly", 2))), None);
        assert_eq!(note(None), None);
        assert!(
            note(Some(behind(2, "hotfix", 1))).unwrap().contains("position 1: staging/a is held by `hotfix`")
        );
    }
}
