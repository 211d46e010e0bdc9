//! The intent store: a directory in which an agent records each request before sending it.
//!
//! Each record is one file and survives process and machine crashes. A write syncs a temporary file, renames
//! it atomically and syncs the directory. An unreadable record is reported, never treated as absent. This
//! module sends no requests.
//!
//! Several processes can share a directory. Every read-modify-write holds a file lock, which is released if
//! the process exits.
use super::record::{Intent, IntentRecord, LastResponse, Slot};
use crate::call::fresh_key;
use ringfence_protocol::idempotency::IdempotencyKey;
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// Error from the intent store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IntentStoreError {
    /// The directory or a file in it cannot be read or written. No request is sent unless it was recorded
    /// first.
    #[error("{}: {source}", file.display())]
    Io {
        /// Path of the file or directory.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A record is corrupt or was written by a newer version.
    #[error("{} is not a valid intent record: {source}", file.display())]
    Unreadable {
        /// Path of the record.
        file: PathBuf,
        /// The parse error.
        source: serde_json::Error,
    },
    /// No record has this key.
    #[error("no intent record has this key; check the key and the intent store directory")]
    NoSuchNote,
    /// An equivalent operation, or an earlier one in the same slot, is unfinished.
    #[error("an earlier operation is unfinished; retry it with its own key to learn its outcome first")]
    NotOver(Box<IntentRecord>),
}

/// Result of looking up a slot.
pub(super) enum Entry {
    /// A newly created record.
    New(IntentRecord),
    /// An existing record of the same intent.
    Known(IntentRecord),
    /// A record of a different intent, which may have taken effect.
    Other(IntentRecord),
}

/// A durable store of intent records, backed by a directory.
#[derive(Debug, Clone)]
pub struct IntentStore {
    directory: PathBuf,
}

impl IntentStore {
    /// Opens the directory, creating it with owner-only permissions if necessary.
    ///
    /// # Errors
    /// [`IntentStoreError::Io`] if the directory cannot be created or is not writable.
    pub fn open(directory: impl Into<PathBuf>) -> Result<Self, IntentStoreError> {
        let store = Self { directory: directory.into() };
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&store.directory);
        made.map_err(|source| IntentStoreError::Io { file: store.directory.clone(), source })?;
        store.lock().map(drop)?;
        Ok(store)
    }

    /// Returns all records, oldest first.
    ///
    /// # Errors
    /// [`IntentStoreError`] if any record is unreadable, because its action may be in progress.
    pub fn records(&self) -> Result<Vec<IntentRecord>, IntentStoreError> {
        let files = fs::read_dir(&self.directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let files = files.map_err(|source| IntentStoreError::Io { file: self.directory.clone(), source })?;
        let mut files: Vec<PathBuf> = files.into_iter().map(|entry| entry.path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
        let mut notes = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
        notes.sort_unstable_by_key(|note| note.number);
        Ok(notes)
    }

    /// Returns the record for `key`.
    ///
    /// # Errors
    /// [`IntentStoreError::NoSuchNote`] if there is none, or the error from reading it.
    pub fn record(&self, key: &IdempotencyKey) -> Result<IntentRecord, IntentStoreError> {
        // Accept only the format of generated keys, to prevent path traversal.
        let is_ours = key.as_str().len() == 32 && key.as_str().bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_ours {
            return Err(IntentStoreError::NoSuchNote);
        }
        match read(&self.file(key)) {
            Err(IntentStoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Err(IntentStoreError::NoSuchNote)
            }
            read => read,
        }
    }

    /// Records an intent with a new key, unless it conflicts with an unfinished one.
    pub(super) fn new_operation(&self, slot: Slot, intent: Intent) -> Result<IntentRecord, IntentStoreError> {
        let _lock = self.lock()?;
        self.begin(Some(slot), intent)
    }

    /// Records an intent with a new key, ignoring unfinished ones.
    pub(super) fn forced_operation(
        &self,
        slot: Slot,
        intent: Intent,
    ) -> Result<IntentRecord, IntentStoreError> {
        let _lock = self.lock()?;
        self.add(Some(slot), intent)
    }

    /// Returns the slot's latest record if it has the same intent or may have taken effect. Otherwise creates
    /// a record.
    pub(super) fn once(&self, slot: Slot, intent: Intent) -> Result<Entry, IntentStoreError> {
        let _lock = self.lock()?;
        let last = self.records()?.into_iter().rfind(|note| note.slot.as_ref() == Some(&slot));
        match last {
            Some(note) if note.intent.is_equivalent_to(&intent) => Ok(Entry::Known(note)),
            Some(note) if !note.ended_without_effect() => Ok(Entry::Other(note)),
            Some(_) | None => self.begin(Some(slot), intent).map(Entry::New),
        }
    }

    /// Returns the record of an equivalent pending or held lease, or creates one.
    pub(super) fn lease(&self, intent: Intent) -> Result<IntentRecord, IntentStoreError> {
        let _lock = self.lock()?;
        let same = |note: &IntentRecord| !note.has_ended() && note.intent.is_equivalent_to(&intent);
        let Some(mut note) = self.records()?.into_iter().find(same) else { return self.add(None, intent) };
        if note.intent != intent && note.is_key_reusable() {
            note.intent = intent;
            self.write(&note)?;
        }
        Ok(note)
    }

    fn begin(&self, slot: Option<Slot>, intent: Intent) -> Result<IntentRecord, IntentStoreError> {
        let in_the_way = |note: &IntentRecord| {
            !note.has_ended() && (note.slot == slot || note.intent.is_equivalent_to(&intent))
        };
        if let Some(first) = self.records()?.into_iter().find(in_the_way) {
            return Err(IntentStoreError::NotOver(Box::new(first)));
        }
        self.add(slot, intent)
    }

    fn add(&self, slot: Option<Slot>, intent: Intent) -> Result<IntentRecord, IntentStoreError> {
        let number = self.records()?.last().map_or(1, |last| last.number.saturating_add(1));
        let key = fresh_key();
        let note = IntentRecord {
            number,
            key,
            slot,
            intent,
            attempts: 0,
            sendings: 0,
            in_doubt: false,
            written: Vec::new(),
            ending: None,
            standing: None,
        };
        self.write(&note)?;
        Ok(note)
    }

    /// Atomically updates the stored record. Call this before sending the corresponding request.
    pub(super) fn change<T>(
        &self,
        key: &IdempotencyKey,
        change: impl FnOnce(&mut IntentRecord) -> T,
    ) -> Result<(IntentRecord, T), IntentStoreError> {
        let _lock = self.lock()?;
        let mut note = self.record(key)?;
        let changed = change(&mut note);
        self.write(&note)?;
        Ok((note, changed))
    }

    fn write(&self, note: &IntentRecord) -> Result<(), IntentStoreError> {
        let file = self.file(&note.key);
        let mut note = note.clone();
        if let Some(LastResponse::Lease(lease)) = note.standing.as_mut().map(|standing| &mut standing.heard) {
            lease.grant = None;
        }
        let json = serde_json::to_vec_pretty(&note);
        let json = json.map_err(|source| IntentStoreError::Unreadable { file: file.clone(), source })?;
        replace(&self.directory, &file, &json).map_err(|source| IntentStoreError::Io { file, source })
    }

    /// Returns the key of a slot in `gateway/`, after storing a new one if there is none.
    pub(super) fn slot_key(&self, slot: &Slot) -> Result<IdempotencyKey, IntentStoreError> {
        let _lock = self.lock()?;
        let directory = self.directory.join("gateway");
        let name = ringfence_protocol::ResourceId::from_name(&slot.to_string().replace('/', "\n"))
            .expect("one segment is always an ID");
        let file = directory.join(format!("{name}.key"));
        let load = || {
            if file.try_exists()? {
                return IdempotencyKey::from_header(&read_limited(&file)?).map_err(io::Error::other);
            }
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            ringfence_platform::sync_all(&File::open(&self.directory)?)?;
            let key = fresh_key();
            replace(&directory, &file, key.as_str().as_bytes()).map(|()| key)
        };
        load().map_err(|source| IntentStoreError::Io { file, source })
    }

    fn file(&self, key: &IdempotencyKey) -> PathBuf {
        self.directory.join(key.as_str()).with_extension("json")
    }

    /// Locks the store exclusively until the returned file is dropped.
    fn lock(&self) -> Result<File, IntentStoreError> {
        let file = self.directory.join("lock");
        let open = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&file);
        let locked = open.and_then(|lock| lock.lock().map(|()| lock));
        locked.map_err(|source| IntentStoreError::Io { file, source })
    }
}

/// The format version of a record. Version 1 omits it.
#[derive(serde::Deserialize)]
struct Header {
    #[serde(default, rename = "format")]
    _format: ringfence_protocol::format::V1,
}

fn read_limited(file: &Path) -> io::Result<Vec<u8>> {
    const MAX_RECORD_BYTES: u64 = 64 << 20;
    if fs::metadata(file)?.len() > MAX_RECORD_BYTES {
        return Err(io::Error::other("the file exceeds the limit of 64 MiB; move it out of this directory"));
    }
    fs::read(file)
}

fn read(file: &Path) -> Result<IntentRecord, IntentStoreError> {
    let bytes =
        read_limited(file).map_err(|source| IntentStoreError::Io { file: file.to_owned(), source })?;
    serde_json::from_slice::<Header>(&bytes)
        .and_then(|_| serde_json::from_slice(&bytes))
        .map_err(|source| IntentStoreError::Unreadable { file: file.to_owned(), source })
}

/// Replaces a file atomically. The caller must hold the lock, which protects the temporary file.
fn replace(directory: &Path, file: &Path, content: &[u8]) -> io::Result<()> {
    let unfinished = file.with_extension("tmp");
    let mut new = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    let written = new.write_all(content).and_then(|()| ringfence_platform::sync_all(&new));
    written.and_then(|()| fs::rename(&unfinished, file)).inspect_err(|_| {
        fs::remove_file(&unfinished).ok();
    })?;
    ringfence_platform::sync_all(&File::open(directory)?)
}
