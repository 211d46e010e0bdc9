//! A guard that finds its cluster through the environment.
use super::{Client, SharedStore, StartingGuard};
use crate::Guard;
use std::{env, error::Error};

impl Guard {
    /// Placeholder.
    ///
    /// # Errors
    /// Placeholder.
    pub fn from_env(store: impl SharedStore + Clone) -> Result<StartingGuard, ringfence_client::BuildError> {
        let variable = |name| env::var(name).unwrap_or_default();
        let client = Client::new(variable("RINGFENCE_URL").split(','), &variable("RINGFENCE_TOKEN"))?;
        let build = move || Ok::<_, Box<dyn Error + Send + Sync>>(client.clone());
        Ok(Self::start(build, "default".parse().expect("a valid tenant"), store))
    }
}
