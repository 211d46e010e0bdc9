//! What is made from files, and made anew when they change.
use crate::{
    clock,
    config::ConfigError,
    tasks::{AtEnd, Tasks},
};
use sha2::{Digest, Sha256};
use std::{
    path::Path,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

/// Between two looks at the files.
const PAUSE: Duration = Duration::from_secs(1);
/// After how long files that could not be used are tried again, though nothing has changed.
const RETRY: Duration = Duration::from_secs(60);

/// Files, and what is made of them.
pub trait Source: Send + Sync + 'static {
    /// What is made.
    type Made: Send + Sync + 'static;
    /// The listener it is for, as a label of metrics.
    const LISTENER: &'static str;

    /// The files.
    fn files(&self) -> Vec<&Path>;

    /// Reads the files.
    ///
    /// # Errors
    /// [`ConfigError::File`], naming the one that can't be used.
    fn make(&self) -> Result<Self::Made, ConfigError>;
}

/// What was made of the files last. New connections use it; those that are open keep what they began with.
#[derive(Debug)]
pub struct Live<S: Source> {
    source: S,
    current: RwLock<Arc<S::Made>>,
    first: Fingerprint,
}

/// The hash of all contents; files that can't be read have one too.
type Fingerprint = [u8; 32];

impl<S: Source> Live<S> {
    /// Reads the files, and from now on again whenever their contents change.
    ///
    /// # Errors
    /// [`ConfigError::File`], naming the one that can't be used.
    pub fn start(source: S, tasks: &Tasks) -> Result<Arc<Self>, ConfigError> {
        // Before they are read: a change in between is seen as one.
        let first = fingerprint(&source);
        let current = RwLock::new(Arc::new(source.make()?));
        let live = Arc::new(Self { source, current, first });
        tasks.spawn("certificates", AtEnd::StopsNode, Arc::clone(&live).watch());
        Ok(live)
    }

    /// What a new connection is to use.
    #[must_use]
    pub fn get(&self) -> Arc<S::Made> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Contents are compared, not times: a file that is a link to another folder's has none that tells.
    async fn watch(self: Arc<Self>) {
        let (mut tried, mut seen) = (self.first, self.first);
        let mut failed_at = None;
        loop {
            tokio::time::sleep(PAUSE).await;
            let Some(now) = self.blocking(|live| fingerprint(&live.source)).await else { continue };
            // Seen twice alike: a key whose certificate is only just being written is not judged yet.
            // What failed may be right by now: a certificate that was not valid yet, a disk that could not be read.
            let is_due = failed_at.is_some_and(|at| clock::since(at) > RETRY);
            if now == seen && (now != tried || is_due) {
                tried = now;
                let is_done = self.blocking(Self::reload).await.unwrap_or(false);
                failed_at = (!is_done).then(clock::monotonic);
            }
            seen = now;
        }
    }

    /// Files may lie on a disk that hangs.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let live = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&live)).await.ok()
    }

    /// Whether what there is now is in use.
    fn reload(&self) -> bool {
        match self.source.make() {
            Ok(made) => {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(made);
                tracing::info!(listener = S::LISTENER, "new certificates are in use");
                true
            }
            Err(error) => {
                metrics::counter!("ringfence_tls_reload_failures_total", "listener" => S::LISTENER)
                    .increment(1);
                tracing::error!(listener = S::LISTENER, %error, "changed certificates can't be used; those before stay");
                false
            }
        }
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
    use std::fs;
    use std::path::PathBuf;
    use tokio_util::sync::CancellationToken;

    /// A file that can be used where it holds a number.
    #[derive(Debug)]
    struct Number(PathBuf);

    impl Source for Number {
        type Made = u32;
        const LISTENER: &'static str = "test";

        fn files(&self) -> Vec<&Path> {
            vec![&self.0]
        }

        fn make(&self) -> Result<u32, ConfigError> {
            let text = fs::read_to_string(&self.0).unwrap_or_default();
            text.parse().map_err(|_| ConfigError::Invalid(text))
        }
    }

    async fn until(live: &Live<Number>, wanted: u32) {
        let reached = async {
            while *live.get() != wanted {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), reached).await.unwrap();
    }

    #[tokio::test]
    async fn what_works_stays_until_the_file_can_be_used_again() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("number");
        let tasks = Tasks::new(CancellationToken::new());
        assert!(Live::start(Number(file.clone()), &tasks).is_err());
        fs::write(&file, "1").unwrap();
        let live = Live::start(Number(file.clone()), &tasks).unwrap();
        fs::write(&file, "broken").unwrap();
        live.reload();
        assert_eq!(*live.get(), 1);
        fs::write(&file, "2").unwrap();
        until(&live, 2).await;
        tasks.stop().cancel();
        tasks.join().await;
    }
}
