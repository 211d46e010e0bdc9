//! Bodies that are kept on disk once they outgrow memory.
//!
//! A write must be complete before it starts, and may be sent again. Spool files have no name, so they disappear with
//! the process.
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::task::spawn_blocking;

const CHUNK_BYTES: usize = 256 << 10;

/// The directory for large bodies, and the space that they take.
#[derive(Clone)]
pub struct Spool {
    directory: PathBuf,
    max_bytes: u64,
    /// Shared with the spools of earlier configurations.
    used: Arc<AtomicU64>,
}

/// The reason that a body cannot be kept.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    #[error("the body exceeds {0} bytes")]
    TooLarge(u64),
    #[error("the bodies in progress would exceed {0} bytes (`limits.spool_bytes`)")]
    Full(u64),
    #[error("failed to write to the spool directory (`spool_dir`): {0}")]
    Disk(#[from] io::Error),
}

impl Spool {
    pub fn new(directory: Option<&Path>, max_bytes: u64, previous: Option<&Self>) -> Self {
        Self {
            directory: directory.map_or_else(std::env::temp_dir, Path::to_owned),
            max_bytes,
            used: previous.map(|spool| Arc::clone(&spool.used)).unwrap_or_default(),
        }
    }

    pub fn create_file(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.directory)
    }

    /// Starts a body that moves to disk above `memory_bytes`.
    pub fn writer(&self, memory_bytes: usize, max_bytes: u64) -> SpoolWriter<'_> {
        SpoolWriter {
            spool: self,
            memory_bytes,
            max_bytes,
            length: 0,
            buffer: Vec::new(),
            start: Bytes::new(),
            file: None,
        }
    }
}

/// A spool file, which counts towards the limit until it is dropped.
#[derive(Debug)]
struct SpoolFile {
    file: File,
    reserved: AtomicU64,
    used: Arc<AtomicU64>,
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        self.used.fetch_sub(*self.reserved.get_mut(), Ordering::Relaxed);
    }
}

/// A complete body on disk.
#[derive(Debug, Clone)]
pub struct Spooled {
    file: Arc<SpoolFile>,
    length: u64,
}

impl PartialEq for Spooled {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file)
    }
}

impl Eq for Spooled {}

/// A complete body, which can be sent any number of times.
#[derive(Debug, Clone)]
pub enum Payload {
    Memory(Bytes),
    Disk(Spooled),
}

impl Payload {
    pub fn length(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::Disk(spooled) => spooled.length,
        }
    }

    /// Returns a blocking reader that starts at an offset.
    pub const fn reader(&self, offset: u64) -> impl Read {
        PayloadReader { payload: self, offset }
    }

    pub fn into_body(self) -> Body {
        let spooled = match self {
            Self::Memory(bytes) => return bytes.into(),
            Self::Disk(spooled) => spooled,
        };
        Body::from_stream(stream::try_unfold(0, move |offset| {
            let Spooled { file, length } = spooled.clone();
            let size = usize::try_from(length - offset).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
            let read = move || {
                let mut chunk = vec![0; size];
                file.file.read_exact_at(&mut chunk, offset)?;
                io::Result::Ok((size > 0).then_some((chunk, offset + size as u64)))
            };
            async move { spawn_blocking(read).await? }
        }))
    }
}

struct PayloadReader<'a> {
    payload: &'a Payload,
    offset: u64,
}

impl Read for PayloadReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.payload {
            Payload::Memory(bytes) => {
                bytes.get(self.offset.try_into().unwrap_or(usize::MAX)..).unwrap_or_default().read(buffer)?
            }
            Payload::Disk(spooled) => spooled.file.file.read_at(buffer, self.offset)?,
        };
        self.offset += count as u64;
        Ok(count)
    }
}

/// A body that is arriving.
pub struct SpoolWriter<'a> {
    spool: &'a Spool,
    memory_bytes: usize,
    max_bytes: u64,
    length: u64,
    buffer: Vec<u8>,
    /// The first bytes that went to disk.
    start: Bytes,
    file: Option<Arc<SpoolFile>>,
}

impl SpoolWriter<'_> {
    /// Makes room for a body of at least this length, so that one which cannot fit is rejected before it arrives.
    pub fn reserve(&mut self, length: u64) -> Result<(), SpoolError> {
        if length > self.max_bytes {
            return Err(SpoolError::TooLarge(self.max_bytes));
        }
        if length <= self.memory_bytes as u64 {
            return Ok(());
        }
        let Spool { used, max_bytes, .. } = self.spool;
        let file = match &self.file {
            Some(file) => file,
            None => {
                let (file, used) = (self.spool.create_file()?, Arc::clone(used));
                self.file.insert(Arc::new(SpoolFile { file, reserved: AtomicU64::new(0), used }))
            }
        };
        let more = length.saturating_sub(file.reserved.load(Ordering::Relaxed));
        let add = |used: u64| used.checked_add(more).filter(|used| used <= max_bytes);
        used.try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .map_err(|_| SpoolError::Full(*max_bytes))?;
        file.reserved.fetch_add(more, Ordering::Relaxed);
        Ok(())
    }

    pub async fn push(&mut self, chunk: &[u8]) -> Result<(), SpoolError> {
        self.length += chunk.len() as u64;
        self.reserve(self.length)?;
        self.buffer.extend_from_slice(chunk);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        let Some(file) = self.file.clone() else { return Ok(()) };
        let buffer = std::mem::take(&mut self.buffer);
        if self.start.is_empty() {
            self.start = Bytes::copy_from_slice(&buffer[..buffer.len().min(CHUNK_BYTES)]);
        }
        spawn_blocking(move || (&file.file).write_all(&buffer)).await?
    }

    /// Also returns the first 256 KiB of a body that is on disk.
    pub async fn finish_with_start(mut self) -> Result<(Payload, Bytes), SpoolError> {
        self.flush().await?;
        let start = self.start.clone();
        Ok((self.finish().await?, start))
    }

    pub async fn finish(mut self) -> Result<Payload, SpoolError> {
        self.flush().await?;
        let length = self.length;
        Ok(self.file.map_or_else(
            || Payload::Memory(self.buffer.into()),
            |file| Payload::Disk(Spooled { file, length }),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    async fn store(spool: &Spool, bytes: &[u8]) -> Result<Payload, SpoolError> {
        let mut writer = spool.writer(10, 700_000);
        for chunk in bytes.chunks(70_001) {
            writer.push(chunk).await?;
        }
        writer.finish().await
    }

    #[tokio::test]
    async fn a_body_is_read_back_whole_and_frees_its_space() {
        let (spool, bytes) =
            (Spool::new(None, 1_000_000, None), Vec::from_iter((0..=250).cycle().take(700_001)));
        for length in [0, 10, 11, CHUNK_BYTES, 700_000] {
            let payload = store(&spool, &bytes[..length]).await.unwrap();
            assert_eq!(matches!(payload, Payload::Disk(_)), length > 10);
            for copy in [payload.clone(), payload] {
                assert_eq!(copy.into_body().collect().await.unwrap().to_bytes(), bytes[..length]);
            }
        }
        assert!(matches!(store(&spool, &bytes).await, Err(SpoolError::TooLarge(_))));
        let first = store(&spool, &bytes[..600_000]).await.unwrap();
        assert!(matches!(store(&spool, &bytes[..600_000]).await, Err(SpoolError::Full(_))));
        drop(first);
        assert_eq!(spool.used.load(Ordering::Relaxed), 0);
    }
}
