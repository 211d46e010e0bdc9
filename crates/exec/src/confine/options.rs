//! The options of `exec --confine`, and the file that can hold them.
use crate::{Error, proxy::Host};
use clap::Args;
use ringfence_input::{
    file::{read_config, resolve},
    look_alike,
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

const HEADING: &str = "Confinement";
/// The variables that describe the terminal, the locale and the user's name.
const KEPT: &str = "COLORTERM COLUMNS LANG LANGUAGE LC_ADDRESS LC_ALL LC_COLLATE LC_CTYPE LC_MESSAGES LC_MONETARY LC_NUMERIC \
    LC_TIME LINES LOGNAME NO_COLOR PATH RINGFENCE_JOB SHELL TERM TZ USER";
const RESERVED: &str = "ALL_PROXY HOME HTTP_PROXY HTTPS_PROXY RINGFENCE_DIR RINGFENCE_TOKEN";

/// The options that confine a command.
#[derive(Debug, Default, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConfineOptions {
    /// Run the command under bubblewrap. It sees the system read-only, its working directory, an empty home and a cleared
    /// environment, and reaches only ringfence. Linux only.
    #[arg(long, help_heading = HEADING)]
    #[serde(skip)]
    confine: bool,
    /// TOML file with the lists `hosts`, `read`, `write` and `env`, to which the options add. Implies --confine.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    #[serde(skip)]
    pub(super) confine_file: Option<PathBuf>,
    /// Further host that the command may reach; may be repeated. Default ports: 80 and 443.
    #[arg(long = "host", value_name = "HOST[:PORT]", help_heading = HEADING)]
    pub(super) hosts: Vec<Host>,
    /// Further file or directory that the command may read; may be repeated.
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    pub(super) read: Vec<PathBuf>,
    /// Further file or directory that the command may read and write; may be repeated.
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    pub(super) write: Vec<PathBuf>,
    /// Variable to pass on or to set; may be repeated.
    #[arg(long, value_name = "NAME[=VALUE]", help_heading = HEADING)]
    env: Vec<String>,
}

impl ConfineOptions {
    fn resolved(mut self, base: &Path) -> Result<Self, String> {
        for path in self.read.iter_mut().chain(&mut self.write) {
            if path.as_os_str().is_empty() {
                return Err("a path is empty; remove it".to_owned());
            }
            *path = resolve(base, path).map_err(|error| error.to_string())?;
        }
        Ok(self)
    }

    fn of_file(file: &Path) -> Result<Self, String> {
        let text = read_config(file).map_err(|error| error.to_string())?;
        // The parser's own message quotes the line, which can have a secret.
        let describe = |error: toml::de::Error| {
            let line = text
                .bytes()
                .take(error.span().unwrap_or_default().start)
                .filter(|byte| *byte == b'\n')
                .count()
                + 1;
            let message = match error.message().trim() {
                "" => "this is not valid TOML; check its quotes and line ends",
                quoting if quoting.starts_with("invalid type") => {
                    "write a list of strings, as in env = [\"NAME\"]"
                }
                other => other,
            };
            look_alike::explain(&text, format!("line {line}: {}", message.replace('\n', "; ")))
        };
        toml::from_str::<Self>(&text).map_err(describe)?.resolved(file.parent().unwrap_or(file))
    }

    /// Adds the lists of the file. Returns `None` if the command is not to be confined.
    pub(super) fn complete(self) -> Result<Option<Self>, Error> {
        if !self.confine && self.confine_file.is_none() {
            let is_plain =
                self.hosts.is_empty() && self.read.is_empty() && self.write.is_empty() && self.env.is_empty();
            return is_plain.then_some(None).ok_or_else(|| {
                Error::Usage(
                    "--host, --read, --write and --env apply only to a confined command; add --confine"
                        .to_owned(),
                )
            });
        }
        let mut options = self.resolved(Path::new("")).map_err(Error::Usage)?;
        if let Some(file) = &options.confine_file {
            let listed = Self::of_file(file)
                .map_err(|why| Error::Usage(format!("--confine-file {}: {why}", file.display())))?;
            options.hosts.extend(listed.hosts);
            options.read.extend(listed.read);
            options.write.extend(listed.write);
            options.env.splice(..0, listed.env);
        }
        Ok(Some(options))
    }

    /// Returns the part of the environment that the command keeps.
    pub(super) fn environment(&self, notify: fn(&str)) -> Result<BTreeMap<String, OsString>, Error> {
        let mut kept: BTreeMap<_, _> =
            KEPT.split_whitespace().filter_map(|name| Some((name.to_owned(), env::var_os(name)?))).collect();
        for entry in &self.env {
            let (name, value) =
                entry.split_once('=').map_or((entry.trim(), None), |(name, value)| (name, Some(value)));
            if name.is_empty()
                || entry.contains('\0')
                || !name.chars().all(|it| it.is_alphanumeric() || "_-.".contains(it))
            {
                return Err(Error::Usage(format!(
                    "--env {name:?}: write NAME or NAME=VALUE, once for each variable"
                )));
            }
            if RESERVED.split(' ').any(|reserved| reserved.eq_ignore_ascii_case(name)) {
                return Err(Error::Usage(format!(
                    "--env {name}: `exec` decides this variable for a confined command; remove the option"
                )));
            }
            match value.map(OsString::from).or_else(|| env::var_os(name)) {
                Some(value) => drop(kept.insert(name.to_owned(), value)),
                None => {
                    notify(&format!("note: --env {name} passes nothing, because the variable is not set"));
                }
            }
        }
        Ok(kept)
    }
}
