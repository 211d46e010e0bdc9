//! The handling of errors and rows that both drivers share.
use crate::{error::GuardError, precondition::etag::Version};
use ringfence_protocol::{ErrorCode, Problem};

/// Returns whether a SQLSTATE is transient: a lock timeout, deadlock or serialization failure.
pub(crate) fn is_busy(sqlstate: &str) -> bool {
    ["55P03", "40P01", "40001"].contains(&sqlstate)
}

/// Returns whether a SQLSTATE leaves the outcome of a `COMMIT` unknown. A pooler may have lost its server
/// connection, or the server may have stopped between committing and responding.
pub(crate) fn is_commit_uncertain(sqlstate: &str) -> bool {
    ["08", "57P", "58"].iter().any(|class| sqlstate.starts_with(class))
}

/// Returns whether a driver's error means that the server cannot take writes for now, as during a failover.
#[cfg(feature = "axum")]
pub(crate) fn is_outage(error: &(dyn std::error::Error + 'static)) -> bool {
    // A lost connection, a shutdown, too many connections, a standby, and a transaction that was idle for too long.
    let is_temporary = |sqlstate: &str| {
        ["08", "57P", "53300", "25006", "25P03"].iter().any(|class| sqlstate.starts_with(class))
    };
    #[cfg(feature = "postgres")]
    if let Some(own) = error.downcast_ref::<tokio_postgres::Error>() {
        return own.is_closed()
            || own.code().is_some_and(|code| is_temporary(code.code()))
            || error.source().is_some_and(<dyn std::error::Error>::is::<std::io::Error>);
    }
    #[cfg(feature = "sqlx")]
    if let Some(own) = error.downcast_ref::<::sqlx::Error>() {
        return matches!(own, ::sqlx::Error::Io(_) | ::sqlx::Error::PoolTimedOut)
            || own
                .as_database_error()
                .and_then(|error| error.code())
                .is_some_and(|code| is_temporary(&code));
    }
    false
}

/// Converts a column value to a version.
pub(crate) fn version(number: i64) -> Result<Version, String> {
    u64::try_from(number)
        .ok()
        .and_then(Version::new)
        .ok_or_else(|| format!("invalid version {number}: must be at least 1"))
}

/// Returns the single changed row, or an error if there are several. `changed` must not be empty.
pub(crate) fn only_one<R, E>(mut changed: Vec<R>) -> Result<R, GuardError<E>> {
    match (changed.pop(), changed.len()) {
        (Some(row), 0) => Ok(row),
        (Some(_) | None, _) => {
            let detail = "the service's statement matched more than one row and was rolled back; its predicate \
                 must select a single row";
            Err(Problem::new(ErrorCode::Internal, detail).into())
        }
    }
}
