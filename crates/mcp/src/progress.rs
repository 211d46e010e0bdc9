//! Progress notifications for tools that wait.
use rmcp::{RoleServer, model::ProgressNotificationParam, service::RequestContext};
use std::{pin::pin, time::Duration};
use tokio::time::{Instant, timeout};

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work` and reports the elapsed seconds, if the host asked for progress.
pub(super) async fn with_progress<T>(
    context: &RequestContext<RoleServer>,
    message: &str,
    work: impl Future<Output = T>,
) -> T {
    let (mut work, started) = (pin!(work), Instant::now());
    loop {
        if let Ok(result) = timeout(INTERVAL, &mut work).await {
            return result;
        }
        if let Some(token) = context.meta.get_progress_token().filter(|_| !context.ct.is_cancelled()) {
            let progress =
                ProgressNotificationParam::new(token, started.elapsed().as_secs_f64()).with_message(message);
            // Best effort: a host that does not read must not stall the request.
            timeout(INTERVAL, context.peer.notify_progress(progress)).await.ok();
        }
    }
}
