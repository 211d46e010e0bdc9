//! The code that a confined command could leave for git to run later. Hooks are read-only. The configuration must stay
//! writable for `push -u`, so its new settings are reported.
use super::{
    layout::{Layout, entries, subdirectories},
    secrets::text_of,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Seek, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The endings of the names that select a program, or further settings.
const ENDINGS: &str = "allow askpass browser clean cmd command difffilter driver editor external fsmonitor gitproxy helper hook httpd pager \
    path process program receivepack smtpserver smudge templatedir textconv tool tunnel uploadpack vcs viewer";
/// A submodule's name can have slashes.
const MAX_DEPTH: u8 = 6;
const MAX_REPORTED: usize = 20;

/// The content of each file that decides what git runs, or `None` if it is not plain text.
pub(super) type Snapshot = BTreeMap<PathBuf, Option<String>>;

pub(super) struct Git {
    program: Option<PathBuf>,
    roots: Vec<PathBuf>,
    /// The user's name and address as a configuration file, without which nothing can be committed.
    pub(super) identity: String,
}

fn runs_command((name, value): &(String, String)) -> bool {
    match name.split('.').next() {
        Some("pager" | "hook") => true,
        // Commands such as `rebase` take a program as an argument.
        Some("alias") => value.contains(['!', '-']) || value.contains("run") || value.contains("foreach"),
        _ if matches!(value.as_str(), "" | "true" | "false") => false,
        _ => {
            ENDINGS.split_whitespace().any(|ending| name.ends_with(ending))
                || value.starts_with('!')
                || value.contains("ext::")
        }
    }
}

fn collect_directories(directory: PathBuf, depth: u8, found: &mut Vec<PathBuf>) {
    let is_repository = directory.join("HEAD").is_file();
    let parents = if is_repository {
        vec![directory.join("modules"), directory.join("worktrees")]
    } else {
        vec![directory.clone()]
    };
    found.extend(is_repository.then_some(directory));
    for child in parents
        .iter()
        .filter(|parent| depth > 0 && !parent.is_symlink())
        .flat_map(|parent| subdirectories(parent))
    {
        collect_directories(child, depth - 1, found);
    }
}

impl Git {
    pub(super) fn protect(layout: &mut Layout, notify: fn(&str)) -> Self {
        let roots = layout.roots.iter().filter(|root| layout.is_writable(root)).cloned().collect();
        let mut git = Self { program: layout.trusted_program("git"), roots, identity: "[user]\n".to_owned() };
        for path in git.repositories() {
            if path.join("objects").is_dir()
                && path.canonicalize().is_ok_and(|real| layout.is_writable(&real))
            {
                fs::create_dir(path.join("hooks")).ok();
            }
            layout.make_read_only(&if path.is_file() { path } else { path.join("hooks") });
        }
        for (name, value) in git
            .settings(&["--get-regexp", r"^(user\.name|user\.email|core\.hookspath)$"], Stdio::null())
            .unwrap_or_default()
        {
            match name.strip_prefix("user.") {
                Some(name) => git.identity += &format!("{name} = {}\n", serde_json::json!(value)),
                None => layout.make_read_only(value.as_ref()),
            }
        }
        if let Some(directory) =
            own_directory(&layout.roots[0]).filter(|directory| !layout.is_visible(directory))
        {
            notify(&format!(
                "note: git will not find this repository; to permit that, add --write {}",
                directory.display()
            ));
        }
        git
    }

    fn settings(&self, options: &[&str], input: Stdio) -> Option<Vec<(String, String)>> {
        let mut command = Command::new(self.program.as_ref()?);
        // Git would otherwise also read the configuration that the command has written.
        if options.contains(&"--file") {
            command.current_dir("/");
        }
        let output = command
            .args(["config", "-z"])
            .args(options)
            .stdin(input)
            .output()
            .ok()
            .filter(|output| output.status.success())?;
        Some(
            String::from_utf8_lossy(&output.stdout)
                .split('\0')
                .filter_map(|entry| entry.split_once('\n'))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    fn commands_in(&self, text: &str) -> Option<BTreeSet<(String, String)>> {
        let mut file = tempfile::tempfile().ok()?;
        file.write_all(text.as_bytes()).and_then(|()| file.rewind()).ok()?;
        Some(
            self.settings(&["--file", "-", "--no-includes", "--list"], file.into())?
                .into_iter()
                .filter(runs_command)
                .collect(),
        )
    }

    /// Returns the git directories of each root and its children, and the files that point to one.
    fn repositories(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for directory in self.roots.iter().flat_map(|root| subdirectories(root).chain([root.clone()])) {
            match directory.join(".git") {
                pointer if pointer.is_file() => found.push(pointer),
                own if own.is_dir() => collect_directories(own, MAX_DEPTH, &mut found),
                _ if directory.join("HEAD").is_file() => {
                    collect_directories(directory, MAX_DEPTH, &mut found);
                }
                _ => {}
            }
        }
        found
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let files = self.repositories().into_iter().flat_map(|path| {
            let hooks = entries(&path.join("hooks"))
                .map(|entry| entry.path())
                .filter(|hook| hook.extension().is_none());
            hooks
                .chain(["config", "config.worktree", "commondir"].map(|name| path.join(name)))
                .chain(path.is_file().then_some(path))
        });
        files
            .filter(|file| file.symlink_metadata().is_ok())
            .map(|file| (file.clone(), text_of(&file)))
            .collect()
    }

    /// Describes everything since `before` that can make git run a command.
    pub(super) fn changes(&self, before: &Snapshot) -> Vec<String> {
        let (mut lines, known) =
            (Vec::new(), Vec::from_iter(self.repositories().iter().flat_map(fs::canonicalize)));
        for (file, text) in self.snapshot().into_iter().filter(|(file, text)| before.get(file) != Some(text))
        {
            let is_config = file.file_stem().is_some_and(|name| name == "config");
            let is_pointer = file.ends_with(".git") || file.ends_with("commondir");
            if let Some(new) = text.filter(|_| is_config).and_then(|text| self.commands_in(&text)) {
                let old =
                    before.get(&file).and_then(|text| self.commands_in(text.as_ref()?)).unwrap_or_default();
                lines.extend(new.difference(&old).map(|(name, value)| {
                    format!("{}: {name} = {:.200}", file.display(), format!("{value:?}"))
                }));
            } else if !(is_pointer && target_of(&file).is_some_and(|target| known.contains(&target))) {
                lines.push(format!("{} is new or has changed", file.display()));
            }
        }
        let omitted = lines.split_off(lines.len().min(MAX_REPORTED)).len();
        lines.extend((omitted > 0).then(|| format!("and {omitted} more")));
        lines
    }
}

fn target_of(pointer: &Path) -> Option<PathBuf> {
    pointer
        .parent()?
        .join(text_of(pointer)?.trim_end_matches('\n').trim_start_matches("gitdir: "))
        .canonicalize()
        .ok()
}

/// Returns the directory that git needs for a working directory: the top of its checkout, or what a linked worktree shares.
fn own_directory(working: &Path) -> Option<PathBuf> {
    let top = working.ancestors().find(|directory| directory.join(".git").exists())?;
    Some(
        target_of(&top.join(".git"))
            .map_or_else(|| top.to_owned(), |own| target_of(&own.join("commondir")).unwrap_or(own)),
    )
}
