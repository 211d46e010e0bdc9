//! Finds the kind of an error whose type is not known.
use crate::{error::Error, job_error::JobError, kind::ErrorKind, lost::Lost};
use std::iter::successors;

impl ErrorKind {
    /// Returns the kind of an error, or of the first of its sources that has one.
    ///
    /// Use this for the error of a guarded request, and once `?` has converted an error:
    ///
    /// ```
    /// # use ringfence_client::{ErrorKind, Lost};
    /// let error = anyhow::Error::from(Lost::DeadlinePassed).context("failed to deploy");
    /// assert_eq!(ErrorKind::of(&*error), ErrorKind::LeaseLost);
    /// ```
    #[must_use]
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Self {
        successors(Some(error), |&error| error.source()).find_map(Self::of_link).unwrap_or(Self::Other)
    }

    fn of_link(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        #[cfg(feature = "reqwest")]
        if let Some(kind) = kind_of(error) {
            return Some(kind);
        }
        if let Some(lost) = error.downcast_ref::<Lost>() {
            return Some(Self::of_lost(lost));
        }
        let of_job = error.downcast_ref::<JobError>().map(JobError::kind);
        of_job.or_else(|| error.downcast_ref::<Error>().map(Error::kind))
    }
}

/// Returns the kind of an error of reqwest.
#[cfg(feature = "reqwest")]
fn kind_of(error: &(dyn std::error::Error + 'static)) -> Option<ErrorKind> {
    // Both variants are transparent, so `source` would skip the error inside.
    let error = match error.downcast_ref::<reqwest_middleware::Error>() {
        Some(reqwest_middleware::Error::Middleware(inner)) => return Some(ErrorKind::of(&**inner)),
        Some(reqwest_middleware::Error::Reqwest(inner)) => inner,
        None => error.downcast_ref::<reqwest::Error>()?,
    };
    if error.status() == Some(http::StatusCode::PRECONDITION_FAILED) {
        return Some(ErrorKind::Stale);
    }
    error.is_connect().then_some(ErrorKind::Unavailable)
}
