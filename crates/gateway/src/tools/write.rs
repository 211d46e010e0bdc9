//! The call of a write tool. It takes the path of any other write, and also waits for an approver.
use super::{Host, Outcome, Stage, Toolbox, notices};
use crate::{
    cluster::PendingDelivery,
    response,
    upstream::Context,
    write::{Session, Write},
};
use ringfence_protocol::{ErrorCode, Problem};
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
        if let Some(link) = context.link
            && response
                .headers()
                .get(ringfence_protocol::REPLAYED_HEADER)
                .is_some_and(|value| value == "true")
        {
            link.replayed.set(()).ok();
        }
        let delivery = response.extensions_mut().remove::<Arc<PendingDelivery>>();
        return Ok((notices::of_response(response, context.call.route.repeatable).await, delivery));
    }
}
