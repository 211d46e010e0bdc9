//! Automatic reloading of TLS configuration when its files change.
use crate::{
    clock,
    config::ConfigError,
    tasks::{ExitPolicy, Tasks},
};
use sha2::{Digest, Sha256};
use std::{
    path::Path,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

/// Interval between checks for file changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a failed reload if the files have not changed.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// A set of files from which a configuration is loaded.
pub trait Source: Send + Sync + 'static {
    /// The loaded configuration.
    type Loaded: Send + Sync + 'static;
    /// Listener name, used as a metric label.
    const LISTENER: &'static str;

    /// Returns the files to watch.
    fn files(&self) -> Vec<&Path>;

    /// Loads the configuration from the files.
    ///
    /// # Errors
    /// Returns [`ConfigError::File`] if a file is unreadable or invalid.
    fn load(&self) -> Result<Self::Loaded, ConfigError>;

    /// Returns a fault that does not prevent a start, but keeps a configuration from replacing one without it.
    fn flaw(&self, _loaded: &Self::Loaded) -> Option<ConfigError> {
        None
    }

    /// Reports a configuration that is now in use.
    fn publish(&self, _loaded: &Self::Loaded) {}
}

/// The most recently loaded configuration. New connections use it, and open connections are unaffected by
/// reloads.
#[derive(Debug)]
pub struct Reloader<S: Source> {
    source: S,
    current: RwLock<Arc<S::Loaded>>,
    first: Fingerprint,
}

/// A hash of the contents of all files. An unreadable file contributes its error message.
type Fingerprint = [u8; 32];

impl<S: Source> Reloader<S> {
    /// Loads the files and spawns a task that reloads them when their contents change.
    ///
    /// # Errors
    /// Returns [`ConfigError::File`] if a file is unreadable or invalid.
    pub fn start(source: S, tasks: &Tasks) -> Result<Arc<Self>, ConfigError> {
        // Hash before loading, so that a change in between triggers a reload.
        let first = fingerprint(&source);
        let current = RwLock::new(Arc::new(source.load()?));
        let live = Arc::new(Self { source, current, first });
        metrics::counter!("ringfence_tls_reload_failures_total", "listener" => S::LISTENER).increment(0);
        live.publish().inspect(|flaw| tracing::error!("{flaw}"));
        tasks.spawn("certificates", ExitPolicy::StopsNode, Arc::clone(&live).watch());
        Ok(live)
    }

    /// Returns the configuration for a new connection.
    #[must_use]
    pub fn get(&self) -> Arc<S::Loaded> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Polls the files for changes. Compares contents, because modification times are unreliable for
    /// symlinked files.
    async fn watch(self: Arc<Self>) {
        let (mut tried, mut seen) = (self.first, self.first);
        let mut failed_at = self.source.flaw(&self.get()).map(|_| clock::monotonic());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(now) = self.blocking(|live| fingerprint(&live.source)).await else { continue };
            // Require two identical polls, so that a key is not loaded while its certificate is still being
            // written. Retry failures, which may be transient: a certificate that was not yet valid, or a
            // read error.
            let is_due = failed_at.is_some_and(|at| clock::since(at) > RETRY_INTERVAL);
            if now == seen && (now != tried || is_due) {
                let is_retry = std::mem::replace(&mut tried, now) == now;
                let is_done = self.blocking(move |live| live.reload(is_retry)).await.unwrap_or(false);
                failed_at = (!is_done).then(clock::monotonic);
            }
            seen = now;
        }
    }

    /// Runs `work` on the blocking pool, because file I/O can hang.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let live = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&live)).await.ok()
    }

    /// Reports the current configuration, and returns its flaw.
    fn publish(&self) -> Option<ConfigError> {
        let (current, source) = (self.get(), &self.source);
        source.publish(&current);
        let flaw = source.flaw(&current);
        super::status::set_error(S::LISTENER, flaw.as_ref().map(ToString::to_string));
        flaw
    }

    /// Reloads the files and returns whether they are good. Only the first failure of the same files is logged.
    fn reload(&self, is_retry: bool) -> bool {
        let is_good = self.source.flaw(&self.get()).is_none();
        let loaded = self
            .source
            .load()
            .and_then(|new| self.source.flaw(&new).filter(|_| is_good).map_or(Ok(new), Err));
        let (error, advice) = match loaded {
            Ok(loaded) => {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
                let Some(flaw) = self.publish() else {
                    tracing::info!(listener = S::LISTENER, "reloaded TLS certificates");
                    return true;
                };
                (flaw, "the previous ones were not valid either")
            }
            Err(error) => (error, "keeping the previous ones"),
        };
        super::status::set_error(S::LISTENER, Some(error.to_string()));
        metrics::counter!("ringfence_tls_reload_failures_total", "listener" => S::LISTENER).increment(1);
        if !is_retry {
            tracing::error!(listener = S::LISTENER, %error, "failed to reload TLS certificates; {advice}");
        }
        false
    }
}

fn fingerprint(source: &impl Source) -> Fingerprint {
    let mut hash = Sha256::new();
    for file in source.files() {
        match ringfence_input::file::read_pem(file) {
            Ok(content) => hash.update(Sha256::digest(&content)),
            Err(error) => hash.update(error.to_string()),
        }
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, path::PathBuf};
    use tokio_util::sync::CancellationToken;

    /// A source whose file is valid if it contains a number.
    #[derive(Debug)]
    struct Number(PathBuf);

    impl Source for Number {
        type Loaded = u32;
        const LISTENER: &'static str = "test";

        fn files(&self) -> Vec<&Path> {
            vec![&self.0]
        }

        fn load(&self) -> Result<u32, ConfigError> {
            let text = fs::read_to_string(&self.0).unwrap_or_default();
            text.parse().map_err(|_| ConfigError::Invalid(text))
        }
    }

    async fn until(live: &Reloader<Number>, wanted: u32) {
        let reached = async {
            while *live.get() != wanted {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), reached).await.unwrap();
    }

    #[tokio::test]
    async fn previous_value_is_kept_until_the_file_is_valid_again() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("number");
        let tasks = Tasks::new(CancellationToken::new());
        assert!(Reloader::start(Number(file.clone()), &tasks).is_err());
        fs::write(&file, "1").unwrap();
        let live = Reloader::start(Number(file.clone()), &tasks).unwrap();
        fs::write(&file, "broken").unwrap();
        assert!(!live.reload(false));
        assert_eq!(*live.get(), 1);
        fs::write(&file, "2").unwrap();
        until(&live, 2).await;
        tasks.stop().cancel();
        tasks.join().await;
    }
}
