//! The secrets and starter policies that `gateway add` keeps outside the working tree.
//!
//! Each upstream has an *entry*, a random name that its files share. A configuration that names an entry of its own
//! path was set up by this user, unlike one that came with a checkout, so `up` may run it without being told to.
use super::{
    failure::Failure,
    local::{DEFAULT_CONFIG, upwards, write_private},
};
use ringfence_input::{
    file::{read_config, resolve},
    look_alike::LookAlike,
};
use sha2::{Digest, Sha256};
use std::{
    env,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
};

const STORES: &str = "ringfence/gateways";
pub(crate) const SECRET: &str = "secret";
pub(crate) const KEY_ID: &str = "id";
pub(crate) const POLICY: &str = "policy.yaml";
/// A directory with copies of the files that a credential's program reads.
pub(crate) const COPIES: &str = "files";

/// Returns the nearest `gateway.toml`, if this user has run `gateway add` on it.
pub fn nearest_config() -> Option<PathBuf> {
    let nearest = upwards(DEFAULT_CONFIG).into_iter().find(|file| file.is_file());
    nearest.filter(|file| Store::of(file).is_ok_and(|store| store.is_in_use()))
}

/// Returns the configuration, which is empty if there is none yet.
pub(crate) fn read(file: &Path) -> io::Result<String> {
    match read_config(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Ok(_) if fs::read_to_string(file).is_err() => {
            Err(io::Error::other("only UTF-8 can be extended; save the file as UTF-8"))
        }
        Ok(text) if text.parse::<toml_edit::DocumentMut>().is_err() => {
            match LookAlike::in_toml_or_json(&text) {
                Some(found) => Err(io::Error::other(found.to_string())),
                None => Ok(text),
            }
        }
        result => result,
    }
}

/// Returns the name of the upstream's first entry, to which a replaced credential adds a suffix.
pub(crate) fn first_entry(secret: &Path) -> &str {
    secret.file_stem().and_then(|stem| stem.to_str()?.split('+').next()).unwrap_or_default()
}

/// Resolves the directory of a file. The file itself may be missing, or a link that is replaced later.
pub(crate) fn real_path(file: &Path) -> io::Result<PathBuf> {
    let file = std::path::absolute(file)?;
    Ok(file.parent().unwrap_or(&file).canonicalize()?.join(file.file_name().unwrap_or_default()))
}

/// The private directory of one configuration.
pub(crate) struct Store {
    pub(crate) config: PathBuf,
    directory: PathBuf,
}

impl Store {
    pub(crate) fn of(config: &Path) -> io::Result<Self> {
        let config = real_path(config)?;
        let named = env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let state = named
            .into_iter()
            .chain(env::home_dir().map(|home| home.join(".local/state")))
            .find(|path| path.is_absolute());
        let state = state.ok_or_else(|| {
            io::Error::other("there is no directory for its secrets; set HOME or XDG_STATE_HOME")
        })?;
        let digest = hex::encode(&Sha256::digest(config.as_os_str().as_encoded_bytes())[..8]);
        Ok(Self { config, directory: state.join(STORES).join(digest) })
    }

    /// Whether the configuration uses an entry that was added to it at its present path.
    pub(crate) fn is_in_use(&self) -> bool {
        secrets_of(&self.config).iter().any(|file| file.parent() == Some(&self.directory) && file.exists())
    }

    pub(crate) fn file(&self, entry: &str, kind: &str) -> PathBuf {
        self.directory.join(format!("{entry}.{kind}"))
    }

    /// Replaces the configuration's text, and deletes the entries that it no longer uses. Returns whether there were any.
    pub(crate) fn rewrite(&self, old: &str, new: &str) -> io::Result<bool> {
        let file = File::options().create(true).write(true).truncate(false).open(&self.config)?;
        file.lock()?;
        if read(&self.config)? != old {
            return Err(io::Error::other("the file has changed in the meantime; repeat the command"));
        }

        // Writing in place keeps the file's owner, mode and links.
        let write =
            |text: &str| file.write_all_at(text.as_bytes(), 0).and_then(|()| file.set_len(text.len() as u64));
        let mut unused = secrets_of(&self.config);
        let bom = if fs::read_to_string(&self.config)?.starts_with('\u{feff}') { "\u{feff}" } else { "" };
        let line_end = if old.contains("\r\n") { "\r\n" } else { "\n" };
        write(&format!("{bom}{}", new.replace("\r\n", "\n").replace('\n', line_end)))
            .inspect_err(|_| drop(write(old)))?;

        let remaining = secrets_of(&self.config);
        unused.retain(|secret| !remaining.contains(secret));
        unused.iter().try_fold(false, |any, secret| Ok(self.remove_entry(secret)? || any))
    }

    /// Deletes the entry that has this secret, unless it belongs to another configuration.
    fn remove_entry(&self, secret: &Path) -> io::Result<bool> {
        if secret.parent() != Some(&self.directory) {
            return Ok(false);
        }
        [SECRET, KEY_ID, POLICY]
            .map(|kind| secret.with_extension(kind))
            .iter()
            .filter(|file| file.exists())
            .try_for_each(fs::remove_file)?;
        let copies = secret.with_extension(COPIES);
        if copies.exists() {
            fs::remove_dir_all(copies)?;
        }
        // This fails if another upstream has files there.
        fs::remove_dir(&self.directory).ok();
        Ok(true)
    }

    /// Chooses the name of a new entry, without writing anything.
    pub(crate) fn new_entry(&self, upstream: &str) -> Result<NewEntry<'_>, Failure> {
        let existing = self
            .directory
            .ancestors()
            .find_map(|directory| directory.canonicalize().ok())
            .unwrap_or_default();
        let tree = self.config.ancestors().find(|directory| directory.join(".git").exists());
        let tree = tree.filter(|tree| existing.starts_with(tree));

        // A repository of dotfiles is no agent's checkout, but must not get the secrets either.
        let global = crate::shared::global::Global::paths()
            .ok()
            .filter(|it| real_path(&it.config).is_ok_and(|own| own == self.config));
        if let Some(file) = tree.and(global).map(|global| global.dir.with_file_name(".gitignore")) {
            file.parent()
                .map_or(Ok(()), fs::create_dir_all)
                .and_then(|()| fs::write(&file, "*\n"))
                .map_err(|error| Failure::local(&file.display().to_string(), error))?;
        } else if let Some(tree) = tree {
            return Err(Failure::Usage(format!(
                "the secret would be stored in the git working tree {}; set XDG_STATE_HOME to a directory outside it",
                tree.display()
            )));
        }
        Ok(NewEntry { store: self, name: format!("{upstream}-{:08x}", rand::random::<u32>()) })
    }
}

/// Returns the stored secrets that a configuration uses, even if it has been moved since they were added.
pub fn secrets_of(config: &Path) -> Vec<PathBuf> {
    let document: toml_edit::DocumentMut =
        read_config(config).unwrap_or_default().parse().unwrap_or_default();
    let upstreams = document
        .get("upstreams")
        .and_then(toml_edit::Item::as_table_like)
        .into_iter()
        .flat_map(|all| all.iter());
    let named = upstreams.filter_map(|(_, upstream)| {
        let auth = upstream.get("auth")?;
        auth.get("secret_file").or_else(|| auth.get("credential_process")?.get(1))?.as_str()
    });
    let files = named.filter_map(|name| resolve(config.parent()?, name.as_ref()).ok());
    files
        .filter(|file| file.ancestors().nth(2).is_some_and(|directory| directory.ends_with(STORES)))
        .collect()
}

/// An entry whose files are removed unless the configuration uses it.
pub(crate) struct NewEntry<'a> {
    store: &'a Store,
    pub(crate) name: String,
}

impl NewEntry<'_> {
    pub(crate) fn file(&self, kind: &str) -> PathBuf {
        self.store.file(&self.name, kind)
    }

    pub(crate) fn write(&self, kind: &str, text: &str) -> Result<(), Failure> {
        let file = self.file(kind);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.store.directory)
            .and_then(|()| write_private(&file, text.as_bytes()))
            .map_err(|error| Failure::local(&format!("failed to write {}", file.display()), error))
    }

    /// Takes over the starter policy of the upstream's present entry, without installing it again. Returns its secret.
    pub(crate) fn succeed(&mut self, upstream: &str) -> Result<Option<String>, Failure> {
        let is_own =
            |secret: &PathBuf| first_entry(secret).rsplit_once('-').is_some_and(|(name, _)| name == upstream);
        let Some(old) = secrets_of(&self.store.config).into_iter().find(is_own) else { return Ok(None) };
        self.name = format!("{}+{:08x}", first_entry(&old), rand::random::<u32>());
        read_config(old.with_extension(POLICY)).map_or(Ok(()), |policy| self.write(POLICY, &policy))?;
        Ok(read_config(old).ok())
    }
}

impl Drop for NewEntry<'_> {
    fn drop(&mut self) {
        if !secrets_of(&self.store.config).contains(&self.file(SECRET)) {
            self.store.remove_entry(&self.file(SECRET)).ok();
        }
    }
}
