//! Aliases that keep code written for 0.1.0 compiling.
//!
//! Enums are re-exported, because their variants cannot be imported through a type alias.

/// The 0.1.0 name of [`RecordedExchange`](super::RecordedExchange).
#[deprecated(note = "use `RecordedExchange`")]
pub type Shown = super::RecordedExchange;
/// The 0.1.0 name of [`CoverageStatus`](super::CoverageStatus).
#[deprecated(note = "use `CoverageStatus`")]
pub use super::CoverageStatus as Standing;
/// The 0.1.0 name of [`RecordedResponse`](super::RecordedResponse).
#[deprecated(note = "use `RecordedResponse`")]
pub use super::RecordedResponse as ShownAnswer;
/// The 0.1.0 name of [`Scenario`](super::Scenario).
#[deprecated(note = "use `Scenario`")]
pub use super::Scenario as Scene;

impl super::Kit {
    /// The 0.1.0 name of [`Self::run`].
    ///
    /// # Errors
    /// See [`Self::run`].
    #[deprecated(note = "use `run`")]
    pub async fn play(
        self,
        scenarios: &[super::Scenario],
        on_outcome: impl FnMut(&super::Outcome),
    ) -> Result<super::Report, ringfence_client::Error> {
        self.run(scenarios, on_outcome).await
    }
}
