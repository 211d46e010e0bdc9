//! The mark on the statements of an agent's request. `schema/22_agent_marks.sql` has the check that uses it.
use std::cell::Cell;

tokio::task_local! {
    static IS_MARKED: Cell<bool>;
}

/// Runs an agent's request. The tasks that it spawns are not marked, because they can outlive the response.
#[cfg(all(feature = "axum", feature = "cluster-no-provider"))]
pub(crate) async fn marked<T>(request: impl Future<Output = T>) -> T {
    IS_MARKED.scope(Cell::new(true), request).await
}

/// Ends the mark of the current request, whose guarded write has committed.
#[cfg(all(feature = "axum", feature = "cluster-no-provider"))]
pub(crate) fn end() {
    IS_MARKED.try_with(|is_marked| is_marked.set(false)).ok();
}

/// Returns the statement that gives a connection the mark of the current task, and keeps the rest of its name.
#[cfg(feature = "sqlx")]
pub(super) fn statement() -> &'static str {
    if IS_MARKED.try_with(Cell::get).unwrap_or(false) {
        "SELECT set_config('application_name', \
         regexp_replace(current_setting('application_name'), '^(ringfence:agent )?', 'ringfence:agent '), false)"
    } else {
        "SELECT set_config('application_name', substr(current_setting('application_name'), 17), false) \
         WHERE starts_with(current_setting('application_name'), 'ringfence:agent ')"
    }
}
