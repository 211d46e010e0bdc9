//! A value that follows its files, so that a long-running process survives their rotation.
use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

type Read = fn(&Path) -> io::Result<Vec<u8>>;
/// Takes the content of each file, and whether it would replace a value.
type Parse<T> = Box<dyn Fn(&[Vec<u8>], bool) -> io::Result<T> + Send + Sync>;

/// The last usable content of some files.
pub struct Watched<T> {
    files: Vec<PathBuf>,
    read: Read,
    parse: Parse<T>,
    max_age: Duration,
    loaded: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    content: Vec<Vec<u8>>,
    value: Arc<T>,
    checked: Instant,
    is_failing: bool,
}

impl<T> fmt::Debug for Watched<T> {
    /// Leaves out the content, which may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

impl<T> Watched<T> {
    fn new(files: &[&Path], read: Read, max_age: Duration, parse: Parse<T>) -> io::Result<Self> {
        let content = files.iter().copied().map(read).collect::<io::Result<Vec<_>>>()?;
        let loaded = Loaded {
            value: Arc::new(parse(&content, false)?),
            content,
            checked: Instant::now(),
            is_failing: false,
        };
        // A pipe can be read only once.
        let max_age = if files.iter().all(|file| file.is_file()) { max_age } else { Duration::MAX };
        Ok(Self {
            files: files.iter().map(PathBuf::from).collect(),
            read,
            parse,
            max_age,
            loaded: Mutex::new(loaded),
        })
    }

    /// Follows PEM files. They are read for each use, which is a TLS handshake.
    pub(crate) fn pem(files: &[&Path], parse: Parse<T>) -> io::Result<Self> {
        Self::new(files, ringfence_input::file::read_pem, Duration::ZERO, parse)
    }

    /// Follows a text file, which is read at most every 10 ms. An old token may be deleted right after its replacement.
    ///
    /// # Errors
    /// If the file is unreadable, or `parse` rejects it.
    pub fn text(file: &Path, parse: fn(&str) -> io::Result<T>) -> io::Result<Self>
    where
        T: 'static,
    {
        let read: Read = |file| ringfence_input::file::read_config(file).map(String::into_bytes);
        Self::new(
            &[file],
            read,
            Duration::from_millis(10),
            Box::new(move |content, _| parse(&String::from_utf8_lossy(&content[0]))),
        )
    }

    /// Returns the current value.
    pub fn get(&self) -> Arc<T> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.checked.elapsed() >= self.max_age {
            let error = self.refresh(&mut loaded).err();
            if let Some(error) = error.as_ref().filter(|_| !loaded.is_failing) {
                tracing::warn!(files = ?self, %error, "failed to reload; keeping the previous content");
            }
            (loaded.checked, loaded.is_failing) = (Instant::now(), error.is_some());
        }
        Arc::clone(&loaded.value)
    }

    /// Returns the value without looking at the files.
    pub(crate) fn last(&self) -> Arc<T> {
        Arc::clone(&self.loaded.lock().unwrap_or_else(PoisonError::into_inner).value)
    }

    fn refresh(&self, loaded: &mut Loaded<T>) -> io::Result<()> {
        let content = self.files.iter().map(|file| (self.read)(file)).collect::<io::Result<Vec<_>>>()?;
        if content != loaded.content {
            loaded.value = Arc::new((self.parse)(&content, true)?);
            loaded.content = content;
        }
        Ok(())
    }
}
