//! A folder in which an agent writes down what it means to do, before anything of it is sent.
//!
//! It owns the folder's files, one a note. It guarantees that a note that was written is read by whoever comes next,
//! whatever became of the process or the machine: a new file is flushed, put in place of the old one in one step, and
//! the folder flushed after it. What can't be read is named and never taken for nothing. It must not send anything.
//!
//! Several processes may share a folder: whatever is judged by what is written, and then written, is so under one lock,
//! which ends with its process.
use super::note::{Heard, Intent, Note, Slot};
use crate::call::fresh_key;
use ringfence_protocol::idempotency::IdempotencyKey;
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// Why a notebook can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NotebookError {
    /// The folder or a file in it can't be read or written. Nothing was sent for it.
    #[error("{}: {source}", file.display())]
    Io {
        /// Which.
        file: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// A file holds no note: damaged, or written by a later version.
    #[error("{} holds no note: {source}", file.display())]
    Unreadable {
        /// Which.
        file: PathBuf,
        /// What is wrong with it.
        source: serde_json::Error,
    },
    /// There is no note with this key.
    #[error("no note has this key")]
    NoSuchNote,
    /// An earlier operation in the same slot, or one that means the same, isn't over.
    #[error("an earlier operation isn't over: find out what became of it first, under its own key")]
    NotOver(Box<Note>),
}

/// What a slot has.
pub(super) enum Entry {
    /// A new note.
    New(Note),
    /// The same intent, from before.
    Known(Note),
    /// Another intent, which may have had an effect.
    Other(Note),
}

/// Notes in a folder.
#[derive(Debug, Clone)]
pub struct Notebook {
    folder: PathBuf,
}

impl Notebook {
    /// Opens a folder, or makes it; only its owner may read it.
    ///
    /// # Errors
    /// [`NotebookError::Io`] where it can't be made, or nothing can be written in it.
    pub fn open(folder: impl Into<PathBuf>) -> Result<Self, NotebookError> {
        let notebook = Self { folder: folder.into() };
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&notebook.folder);
        made.map_err(|source| NotebookError::Io { file: notebook.folder.clone(), source })?;
        notebook.lock().map(drop)?;
        Ok(notebook)
    }

    /// All notes, the oldest first.
    ///
    /// # Errors
    /// [`NotebookError`] where one can't be read: what it stands for may be under way.
    pub fn notes(&self) -> Result<Vec<Note>, NotebookError> {
        let files = fs::read_dir(&self.folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let files = files.map_err(|source| NotebookError::Io { file: self.folder.clone(), source })?;
        let mut files: Vec<PathBuf> = files.into_iter().map(|entry| entry.path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
        let mut notes = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
        notes.sort_unstable_by_key(|note| note.number);
        Ok(notes)
    }

    /// The note of a key.
    ///
    /// # Errors
    /// [`NotebookError::NoSuchNote`], or that it can't be read.
    pub fn note(&self, key: &IdempotencyKey) -> Result<Note, NotebookError> {
        // Only keys that were made here name files: anything else could name one elsewhere.
        let is_ours = key.as_str().len() == 32 && key.as_str().bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_ours {
            return Err(NotebookError::NoSuchNote);
        }
        match read(&self.file(key)) {
            Err(NotebookError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Err(NotebookError::NoSuchNote)
            }
            read => read,
        }
    }

    /// Writes down a new intent with a new key, unless an earlier one isn't over.
    pub(super) fn new_operation(&self, slot: Slot, intent: Intent) -> Result<Note, NotebookError> {
        let _lock = self.lock()?;
        self.begin(Some(slot), intent)
    }

    /// The same beside whatever isn't over.
    pub(super) fn forced_operation(&self, slot: Slot, intent: Intent) -> Result<Note, NotebookError> {
        let _lock = self.lock()?;
        self.add(Some(slot), intent)
    }

    /// What was written down last in a slot, if it is the same intent or had an effect; otherwise a new note.
    pub(super) fn once(&self, slot: Slot, intent: Intent) -> Result<Entry, NotebookError> {
        let _lock = self.lock()?;
        let last = self.notes()?.into_iter().rfind(|note| note.slot.as_ref() == Some(&slot));
        match last {
            Some(note) if note.intent.means(&intent) => Ok(Entry::Known(note)),
            Some(note) if !note.came_to_nothing() => Ok(Entry::Other(note)),
            Some(_) | None => self.begin(Some(slot), intent).map(Entry::New),
        }
    }

    /// The note of a lease that is being asked for or held, or a new one.
    pub(super) fn lease(&self, intent: Intent) -> Result<Note, NotebookError> {
        let _lock = self.lock()?;
        let same = |note: &Note| !note.is_over() && note.intent.means(&intent);
        let Some(mut note) = self.notes()?.into_iter().find(same) else { return self.add(None, intent) };
        if note.intent != intent && note.has_its_key_free() {
            note.intent = intent;
            self.write(&note)?;
        }
        Ok(note)
    }

    fn begin(&self, slot: Option<Slot>, intent: Intent) -> Result<Note, NotebookError> {
        let in_the_way = |note: &Note| !note.is_over() && (note.slot == slot || note.intent.means(&intent));
        if let Some(first) = self.notes()?.into_iter().find(in_the_way) {
            return Err(NotebookError::NotOver(Box::new(first)));
        }
        self.add(slot, intent)
    }

    fn add(&self, slot: Option<Slot>, intent: Intent) -> Result<Note, NotebookError> {
        let number = self.notes()?.last().map_or(1, |last| last.number.saturating_add(1));
        let key = fresh_key();
        let note = Note {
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

    /// Changes a note as it is now, whoever wrote it last. Whoever sends something does so after this.
    pub(super) fn change<T>(
        &self,
        key: &IdempotencyKey,
        change: impl FnOnce(&mut Note) -> T,
    ) -> Result<(Note, T), NotebookError> {
        let _lock = self.lock()?;
        let mut note = self.note(key)?;
        let changed = change(&mut note);
        self.write(&note)?;
        Ok((note, changed))
    }

    fn write(&self, note: &Note) -> Result<(), NotebookError> {
        let file = self.file(&note.key);
        let mut note = note.clone();
        if let Some(Heard::Lease(lease)) = note.standing.as_mut().map(|standing| &mut standing.heard) {
            lease.grant = None;
        }
        let json = serde_json::to_vec_pretty(&note);
        let json = json.map_err(|source| NotebookError::Unreadable { file: file.clone(), source })?;
        replace(&self.folder, &file, &json).map_err(|source| NotebookError::Io { file, source })
    }

    fn file(&self, key: &IdempotencyKey) -> PathBuf {
        self.folder.join(key.as_str()).with_extension("json")
    }

    /// Keeps others out until it is dropped.
    fn lock(&self) -> Result<File, NotebookError> {
        let file = self.folder.join("lock");
        let open = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&file);
        let locked = open.and_then(|lock| lock.lock().map(|()| lock));
        locked.map_err(|source| NotebookError::Io { file, source })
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

fn read(file: &Path) -> Result<Note, NotebookError> {
    let bytes = read_limited(file).map_err(|source| NotebookError::Io { file: file.to_owned(), source })?;
    serde_json::from_slice::<Header>(&bytes)
        .and_then(|_| serde_json::from_slice(&bytes))
        .map_err(|source| NotebookError::Unreadable { file: file.to_owned(), source })
}

/// Under the lock: nobody else has an unfinished file.
fn replace(folder: &Path, file: &Path, content: &[u8]) -> io::Result<()> {
    let unfinished = file.with_extension("tmp");
    let mut new = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    let written = new.write_all(content).and_then(|()| new.sync_all());
    written.and_then(|()| fs::rename(&unfinished, file)).inspect_err(|_| {
        fs::remove_file(&unfinished).ok();
    })?;
    File::open(folder)?.sync_all()
}
