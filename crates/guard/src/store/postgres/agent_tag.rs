//! The tag on the statements of an agent's request. `schema/rows/agent_marks.sql` has the check that uses it.
use std::cell::Cell;

tokio::task_local! {
    static IS_TAGGED: Cell<bool>;
}

/// Runs an agent's request. The tasks that it spawns are not tagged, because they can outlive the response.
#[cfg(all(feature = "axum", feature = "cluster-no-provider"))]
pub(crate) async fn tagged<T>(request: impl Future<Output = T>) -> T {
    IS_TAGGED.scope(Cell::new(true), request).await
}

/// Ends the tag of the current request, whose guarded write has committed.
#[cfg(all(feature = "axum", feature = "cluster-no-provider"))]
pub(crate) fn end() {
    IS_TAGGED.try_with(|is_tagged| is_tagged.set(false)).ok();
}

/// A statement that replaces the tag of a connection, and keeps the rest of its name.
#[cfg(feature = "sqlx")]
macro_rules! set_tag {
    ($tag:literal) => {
        concat!(
            "SELECT set_config('application_name', '",
            $tag,
            "' || regexp_replace(current_setting('application_name'), '^ringfence:agent[?]? ', ''), false)"
        )
    };
}

/// The statement for a connection that returns to its pool. sqlx calls no hook for `try_acquire` or `try_begin`, so
/// their caller, who may be an agent, would otherwise inherit the tag of the previous request.
#[cfg(feature = "sqlx")]
pub(super) const UNKNOWN_CALLER: &str = set_tag!("ringfence:agent? ");

/// Returns the statement that gives a connection the tag of the current task.
#[cfg(feature = "sqlx")]
pub(super) fn statement() -> &'static str {
    if IS_TAGGED.try_with(Cell::get).unwrap_or(false) { set_tag!("ringfence:agent ") } else { set_tag!("") }
}
