//! The wait for an approver, and the withdrawal of the requests for which nothing waits any more.
use super::{Shared, forward::Held};
use ringfence_client::Client;
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, Problem, RunId,
    api::{CancelReason, Operation},
};
use std::{fs, path::Path, time::Duration};
use tokio::time::sleep;

const APPROVAL_POLL: Duration = Duration::from_millis(250);

/// Cancels the requests for approval that a proxy with this directory has held for a command which is ending.
///
/// They are files, so that another process can do this if that of the proxy is killed.
pub async fn withdraw_approvals(client: &Client, run: RunId, directory: &Path) {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    for id in files.filter_map(|file| file.file_name().to_str()?.parse::<OperationId>().ok()) {
        // Another run can be waiting with the same key, and a later one can still use an approval.
        if client
            .api()
            .operation(id)
            .await
            .is_ok_and(|it| it.body.run == Some(run) && it.body.state == OperationState::AwaitingApproval)
        {
            // If this fails, the approval expires.
            client.api().cancel_operation(id).await.ok();
        }
    }
}

impl Shared {
    pub(super) fn announce(&self, held: &Held, cause: &str) {
        self.notify_client(held, &format!("ringfence: {} is waiting for approval: {cause}", held.name));
    }

    /// Waits until an operation no longer awaits approval. Returns a problem if sending it would only ask again.
    pub(super) async fn hold(&self, held: &Held, id: OperationId, has_key: bool) -> Option<Problem> {
        let file = self.options.directory.join(id.to_string());
        // Within one run, a canceled key stays canceled. So that request remains open for the next command's retry.
        if !(has_key && self.options.has_shared_run) {
            fs::write(&file, []).ok();
        }
        let problem = self.await_decision(held, id, has_key).await;
        fs::remove_file(file).ok();
        problem
    }

    async fn await_decision(&self, held: &Held, id: OperationId, has_key: bool) -> Option<Problem> {
        let mut announced = None;
        let mut was_pending = false;
        loop {
            let found = self.options.client.api().operation(id).await.map(|found| found.body);

            // The user learns of the approval even if it was decided before the first poll.
            if let Ok(Operation { approval: Some(approval), .. }) = found
                && announced.replace(approval) != Some(approval)
            {
                self.announce(held, &format!("{}/ui/approvals/{approval}", self.options.console));
            }

            match found {
                Ok(Operation { state: OperationState::AwaitingApproval, approval: Some(_), .. }) => {
                    was_pending = true;
                }
                Ok(Operation { cancel_reason: Some(reason), detail, .. }) => {
                    let code = match reason {
                        CancelReason::ApprovalDenied => return None,
                        CancelReason::ApprovalExpired => ErrorCode::ApprovalExpired,
                        // The gateway asks again if it was another run that has withdrawn.
                        CancelReason::Requested if has_key => return None,
                        CancelReason::Requested | _ => ErrorCode::Canceled,
                    };
                    let why = detail.as_ref().map_or("", |detail| detail.as_str());
                    return Some(Problem::new(
                        code,
                        format!("{id} was not sent ({why}); a new request asks again"),
                    ));
                }
                Ok(_) if was_pending => return None,
                Err(error) if error.problem().is_none_or(|problem| problem.retryable) => {}
                // The gateway explains it. The pause keeps a disagreement between the two from becoming a busy loop.
                Ok(_) | Err(_) => {
                    sleep(APPROVAL_POLL).await;
                    return None;
                }
            }
            sleep(APPROVAL_POLL).await;
        }
    }
}
