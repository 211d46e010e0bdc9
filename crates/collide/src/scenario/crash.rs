//! The scenario in which the service crashes during a write.
use super::retries::expect_idempotent_retry;
use crate::{
    context::{Abort, ScenarioContext, format_status, has_code},
    draft::Draft,
    transcript::RecordedResponse,
};
use futures_util::future::{Either, select};
use ringfence_protocol::{ErrorCode, Mode};
use std::{pin::pin, process::Stdio, time::Duration};
use tokio::{process::Command, time::sleep};

/// Interval between checks that the write has started.
const POLL: Duration = Duration::from_millis(5);

pub(super) async fn worker_killed(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let Some(worker) = &context.kit.routes.worker else {
        return Err(Abort::Skip(
            "the routes file has no `worker` section; add one with a `kill` command".to_owned(),
        ));
    };
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen);
    let responded = wait_until_started(context, &draft).await?;
    run(&worker.kill).await?;
    if let Some(start) = &worker.start {
        run(start).await?;
    }
    let again = context.send_until_settled("A", &draft).await?;
    if has_code(&again, ErrorCode::OutcomeUnknown) {
        context.expect(true, "the service reports an unknown outcome and does not execute the write again");
        return Ok(());
    }
    if responded {
        context.expect_replayed("the retry after the restart", &again);
    } else {
        context.expect_accepted("the retry after the restart", &again);
    }
    expect_idempotent_retry(context, "A", &draft).await
}

/// Sends a write and waits until it completes (`true`) or a duplicate finds it in progress (`false`).
async fn wait_until_started(context: &mut ScenarioContext<'_>, draft: &Draft) -> Result<bool, Abort> {
    let (target, request) = (&context.kit.target, draft.request());
    let request = request.map_err(|error| Abort::Unclear(error.to_string()))?;
    let in_progress = async {
        loop {
            sleep(POLL).await;
            if let Ok(send) = target.exchange(request.clone()).await
                && has_code(&send, ErrorCode::OperationInProgress)
            {
                return;
            }
        }
    };
    let first = pin!(target.exchange(request.clone()));
    let mut shown = draft.shown("A");
    let responded = match select(first, pin!(in_progress)).await {
        Either::Left((response, _)) => {
            let response = response.map_err(|error| Abort::Unclear(error.to_string()))?;
            shown.answer = RecordedResponse::of(&response, true);
            // A send can overtake the first request.
            let is_overtaken = has_code(&response, ErrorCode::OperationInProgress);
            context.require(
                response.status < 300 || is_overtaken,
                &format!("A's valid write was rejected: {}", format_status(&response)),
            )?;
            !is_overtaken
        }
        Either::Right(((), _)) => false,
    };
    context.record_exchange(shown);
    let when = if responded { "immediately after responding" } else { "while the write was in progress" };
    context.expect(true, format!("the worker was killed {when}"));
    Ok(responded)
}

pub(super) async fn run(command: &[String]) -> Result<(), Abort> {
    let failed = |why: String| Abort::Unclear(format!("`{}` {why}", command.join(" ")));
    let (program, arguments) = command
        .split_first()
        .ok_or_else(|| failed("is an empty command; check `worker` in the routes file".to_owned()))?;
    let status = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .await
        .map_err(|error| failed(format!("failed to start: {error}")))?;
    if status.success() { Ok(()) } else { Err(failed(format!("failed: {status}"))) }
}
