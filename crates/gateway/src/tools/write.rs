//! The call of a write tool. It takes the path of any other write, and also waits for an approver.
use super::{Host, Outcome, Stage, Toolbox, notices};
use crate::{
    cluster::PendingDelivery,
    response,
    upstream::{Context, mcp::is_result},
    write::{Session, Write},
};
use ringfence_protocol::{ErrorCode, OperationState, Problem, REPLAYED_HEADER};
use std::sync::Arc;

pub(super) async fn run(
    toolbox: &Toolbox<'_>,
    context: Context<'_>,
    key: Option<&str>,
    host: &Host,
) -> Result<Outcome, Problem> {
    let session =
        Session::new(context.call, key, host.impatient.clone(), Arc::clone(toolbox.deliveries)).await?;
    let write = Write { context, backend: toolbox.backend, session: Some(&session) };
    loop {
        let mut response = write.run_transparent(&session).await.unwrap_or_else(|it| response::problem(&it));
        let pending =
            response.extensions().get::<Problem>().filter(|it| it.error == ErrorCode::ApprovalPending);
        if let Some(operation) = pending.map(|problem| problem.operation)
            && !context.link.is_some_and(|link| toolbox.server().has_lost(&link.server))
        {
            host.stage.send_replace(Stage::AwaitingApproval);
            if host.impatient.run_until_cancelled(context.cluster.decision(operation)).await.is_some() {
                host.stage.send_replace(Stage::Writing);
                continue;
            }
        }
        let headers = response.headers();
        let is_replayed = headers.get(REPLAYED_HEADER).is_some_and(|value| value == "true");
        let may_have_effect = is_result(headers)
            && headers.get("ringfence-state").is_some_and(|state| state == OperationState::Failed.as_str());
        if let Some(link) = context.link.filter(|_| is_replayed) {
            link.replayed.set(()).ok();
        }

        let is_repeatable = context.call.route.repeatable;
        let delivery = response.extensions_mut().remove::<Arc<PendingDelivery>>();
        let reply = notices::of_response(response, is_repeatable).await;
        if !may_have_effect || is_repeatable || key.is_some() {
            return Ok((reply, delivery));
        }

        // A tool can report an error after its effect, as after a timeout. While the delivery is not confirmed, the
        // cluster takes an equal call for a retry of this one.
        drop(delivery);
        return Ok((if is_replayed { notices::with_repeat_advice(reply) } else { reply }, None));
    }
}
