//! The search for a local cluster from the working directory upwards.
use super::{
    connection::ConnectionArgs,
    failure::Failure,
    gateway_store::{self, Store},
    global::Global,
    local::upwards,
};
use std::{fs::Metadata, os::unix::fs::MetadataExt, path::PathBuf, sync::OnceLock};

/// The directory of a local cluster, if no other is given.
pub const DEFAULT_DIR: &str = "ringfence-data";

/// Returns the user's local clusters, the nearest first.
pub fn local_clusters() -> impl Iterator<Item = PathBuf> {
    // A directory that came with a checkout or from another user must not receive the command's requests.
    let is_own = |dir: Metadata| {
        dir.is_dir() && dir.uid() == rustix::process::geteuid().as_raw() && dir.mode() & 0o777 == 0o700
    };
    upwards(DEFAULT_DIR).into_iter().filter(move |dir| dir.metadata().is_ok_and(is_own))
}

impl ConnectionArgs {
    /// Selects the nearest local cluster or else the global one, unless an option or a variable names a cluster.
    pub fn discover(&mut self) {
        if self.url.is_empty() && self.dir.is_none() {
            let mut found = local_clusters();
            (self.dir, self.shadowed_dir) = (found.next(), found.next());

            // The global cluster would not protect the upstreams of a project whose own cluster has yet to start.
            if self.dir.is_none() && gateway_store::nearest_config().is_none() {
                self.dir = Global::existing().map(|global| global.dir);
            }
        }
        self.is_global =
            self.url.is_empty() && Global::paths().is_ok_and(|global| self.dir == Some(global.dir));
    }

    /// Starts the global cluster, if it is the selected one and does not run.
    pub(crate) fn start_global(&self) -> Result<(), Failure> {
        static STARTED: OnceLock<Result<(), String>> = OnceLock::new();
        if !self.is_global {
            return Ok(());
        }
        STARTED
            .get_or_init(|| {
                Global::paths().and_then(|global| global.start()).map_err(|error| error.to_string())
            })
            .clone()
            .map_err(Failure::Local)
    }
}

impl Global {
    /// A configuration that has only been copied from another machine does not count.
    pub(crate) fn existing() -> Option<Self> {
        Self::paths().ok().filter(|it| {
            it.config.exists()
                && (it.dir.exists() || Store::of(&it.config).is_ok_and(|store| store.is_in_use()))
        })
    }
}
