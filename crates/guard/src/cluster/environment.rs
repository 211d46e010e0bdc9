//! A guard that finds its cluster through the environment.
use super::{error::BoxError, starting::StartingGuard, store::SharedStore};
use crate::Guard;
use ringfence_client::{BuildError, Client, ClientBuilder, Role};

impl Guard {
    /// Like [`Guard::start`] for the tenant `default`, with the settings of [`Client::from_env`].
    ///
    /// The token is that of the role `target` in `RINGFENCE_DIR`, or the one in `RINGFENCE_TOKEN`. If the cluster rejects
    /// it, as after a restore, the guard reads the directory again.
    ///
    /// ```no_run
    /// # use ringfence_guard::{Guard, cluster::SharedStore};
    /// # fn start(pool: impl SharedStore + Clone) -> Result<(), Box<dyn std::error::Error>> {
    /// let guard = Guard::from_env(pool.clone())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the environment names no cluster or token, or an unusable file. The cluster need not be reachable.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    pub fn from_env(store: impl SharedStore + Clone) -> Result<StartingGuard, BuildError> {
        // No retry would correct a missing setting, so it is reported here and not only logged.
        target_client()?;
        let tenant = "default".parse().expect("a valid tenant");
        Ok(Self::start(|| target_client().map_err(BoxError::from), tenant, store))
    }
}

fn target_client() -> Result<Client, BuildError> {
    ClientBuilder::from_env(Role::Target)?.build()
}
