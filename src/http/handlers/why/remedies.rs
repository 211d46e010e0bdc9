//! The commands that would end a wait. They name objects by ID, because several principals can use one name.
use super::wording::named;
use ringfence_protocol::{
    RunId,
    api::{ChainLink, LeaseState, Remedy, WaitCause, WaitCauseKind, WaitExplanation},
};

/// Returns the remedies for the waiter's own causes, and then those for its roots.
pub(super) fn of(explanation: &WaitExplanation) -> Vec<Remedy> {
    let name = named(Some(&explanation.run_name), explanation.run);
    let own = explanation.causes.iter().filter_map(|cause| of_cause(cause, &name, explanation.job));
    let links = explanation.waits.iter().flat_map(|wait| &wait.blockers);

    // The other roots are a lock delay and a disconnected waiter, which both end by themselves.
    let holders = links.filter(|link| link.is_root && link.conflict.state == LeaseState::Held);
    let mut remedies = Vec::<Remedy>::new();
    for remedy in own.chain(holders.flat_map(of_root)) {
        if remedies.iter().all(|earlier| earlier.command != remedy.command) {
            remedies.push(remedy);
        }
    }
    remedies
}

fn of_root(root: &ChainLink) -> Vec<Remedy> {
    let name = named(root.run_name.as_ref(), root.conflict.run);
    if !root.causes.is_empty() {
        return root.causes.iter().filter_map(|cause| of_cause(cause, &name, root.job)).collect();
    }

    let remedy = if let Some(job) = root.job {
        let text = format!("{name} is working. If you cannot wait for it, cancel it, which undoes nothing");
        Some(Remedy::new(text, format!("ringfence job cancel {job}")))
    } else {
        let text =
            format!("If you cannot wait for {name}, revoke its lease, which does not stop its process");
        let lease = root.conflict.lease;
        let command = |fence| format!("ringfence lease revoke {lease} --fence {fence} --reason REASON");
        root.conflict.fence.map(|fence| Remedy::new(text, command(fence)))
    };
    Vec::from_iter(remedy)
}

fn of_cause(cause: &WaitCause, name: &str, job: Option<RunId>) -> Option<Remedy> {
    if let Some(attention) = &cause.attention {
        let step = attention.step.as_ref().map_or_else(|| "STEP".to_owned(), |step| quoted(step.as_str()));
        let text = "Check the target. If the step has not taken effect, use `--again` instead of `--done`";
        let command = format!("ringfence job resolve --done --evidence EVIDENCE -- {} {step}", job?);
        return Some(Remedy::new(text.to_owned(), command));
    }

    let (text, command) = match cause.kind {
        WaitCauseKind::Freeze => {
            let text = "When agents may write again, lift the freeze";
            return Some(Remedy::new(text.to_owned(), cause.freeze.as_ref()?.remedy()));
        }
        WaitCauseKind::Approval => {
            let approval = cause.approval?;
            let text = format!(
                "Review the request with `ringfence approval show {approval}`, and deny it or approve it"
            );
            (text, format!("approval approve {approval} --fingerprint FINGERPRINT"))
        }
        WaitCauseKind::Denied => (
            format!("Cancel {name}, which frees its write set and undoes nothing"),
            format!("job cancel {}", job?),
        ),
        WaitCauseKind::DeniedWhilePaused => (
            format!(
                "If its worker catches a denial, use `ringfence job continue {}`. Otherwise cancel {name}, which undoes nothing",
                job?
            ),
            format!("job cancel {}", job?),
        ),
        WaitCauseKind::UnknownOutcome => (
            "Check the target, and state whether the operation has `succeeded` or `failed`".to_owned(),
            format!("op resolve {} OUTCOME --evidence EVIDENCE", cause.operation?),
        ),
        WaitCauseKind::Stopped => (
            format!(
                "Remove the cause of the failures. Then continue {name}, and send the printed ID to a worker"
            ),
            format!("job continue {}", job?),
        ),
        WaitCauseKind::NoWorker if !cause.failures.is_empty() => (
            format!(
                "Find the cause of the failures in the workers' logs. To give {name} up, cancel it, which undoes nothing"
            ),
            format!("job cancel {}", job?),
        ),
        WaitCauseKind::NoWorker => (
            format!("Send {} to a worker. If none will take {name}, cancel it, which undoes nothing", job?),
            format!("job cancel {}", job?),
        ),
        WaitCauseKind::HungWorker => (
            format!("If the worker of {name} hangs, end its run, and then send {} to another worker", job?),
            format!("run end {} --reason hung", cause.run?),
        ),
        WaitCauseKind::Ready | WaitCauseKind::Paused | WaitCauseKind::Expired => (
            format!("Continue {name}, and send the printed ID to a worker"),
            format!("job continue {}", job?),
        ),
        WaitCauseKind::Attention | WaitCauseKind::Other | _ => return None,
    };
    Some(Remedy::new(text, format!("ringfence {command}")))
}

/// Quotes a word for a POSIX shell. A worker chooses the names of its steps, and a person pastes the command.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::api::{AttentionCause, JobAttention};

    #[test]
    fn the_name_of_a_step_stays_one_argument() {
        let (mut cause, job) = (WaitCause::new(WaitCauseKind::UnknownOutcome), RunId::from_bits(1));
        cause.attention = Some(JobAttention::new(AttentionCause::UnknownWrite, "-it's $(due)".parse().ok()));

        let command = of_cause(&cause, "`ship`", Some(job)).unwrap().command;
        assert_eq!(
            command,
            format!(r"ringfence job resolve --done --evidence EVIDENCE -- {job} '-it'\''s $(due)'")
        );
    }
}
