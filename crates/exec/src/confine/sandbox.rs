//! One run of a confined command, as `exec` sees it from outside.
use super::{
    Confinement,
    git::Snapshot,
    init::{self, Launch},
    layout::{Layout, Mount},
    network::Network,
    worktrees::SiblingLocks,
};
use crate::{
    Error, Proxy,
    environment::{Variable, certificates_of},
    process::own_group,
    proxy::Egress,
    workspace::{WRITABLE, Workspace},
};
use rustix::{
    process::{getpgrp, test_kill_process_group},
    termios::{tcgetpgrp, tcsetpgrp},
};
use std::{
    env,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    net::{UnixListener, UnixStream},
};

/// In a user namespace of its own, the command could detach a cover, and then replace the file below it.
const ISOLATION: &str = "--unshare-all --unshare-user --disable-userns --cap-drop ALL --die-with-parent --as-pid-1 --proc /proc --dev /dev";
const GIT_CONFIG: &str = "/etc/gitconfig";
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// The mounts, the network and the files of a confined command. When it is dropped, it reports what the command left for git.
pub struct Sandbox<'a> {
    confinement: &'a Confinement,
    proxy: &'a Proxy,
    workspace: &'a Workspace,
    layout: Layout,
    egress: Arc<Egress>,
    listener: UnixListener,
    /// Each is open if possible, so that no other file gets its inode.
    covered: Vec<(PathBuf, Option<u64>, Option<File>)>,
    git: Snapshot,
    siblings: SiblingLocks,
    /// Set if this process has started in the foreground.
    terminal: Option<File>,
}

fn inode(path: &Path) -> Option<u64> {
    Some(path.symlink_metadata().ok()?.ino())
}

fn is_outdated(bubblewrap: &Path) -> Option<bool> {
    let text =
        String::from_utf8(std::process::Command::new(bubblewrap).arg("--version").output().ok()?.stdout)
            .ok()?;
    Some(text.strip_prefix("bubblewrap 0.")?.split('.').next()?.parse::<u32>().ok()? < 8)
}

/// Returns the files that a program's name stands for outside, in the order of `PATH`.
fn candidates(program: &OsStr) -> Vec<PathBuf> {
    let path = if program.as_encoded_bytes().contains(&b'/') {
        ".".into()
    } else {
        env::var_os("PATH").unwrap_or_default()
    };
    env::split_paths(&path).map(|directory| directory.join(program)).filter(|file| file.is_file()).collect()
}

impl<'a> Sandbox<'a> {
    /// Writes the files that the command gets.
    ///
    /// # Errors
    /// If the workspace cannot be written.
    pub fn new(
        confinement: &'a Confinement,
        proxy: &'a Proxy,
        workspace: &'a Workspace,
    ) -> Result<Self, Error> {
        let failed = |error| Error::system("failed to prepare the confinement", error);
        let (directory, mut layout) = (workspace.directory(), confinement.layout.clone());
        let egress = Arc::new(Egress::new(
            &confinement.hosts,
            &confinement.own_hosts,
            proxy.gateway(),
            workspace.notify,
        ));
        layout.cover_sockets();
        fs::create_dir(directory.join("bin")).map_err(failed)?;
        let program =
            (workspace.write("bin/ringfence", "")?, Mount::From(env::current_exe().map_err(failed)?));
        // This process writes to the workspace, and must not follow a link that the command has made.
        layout.mounts.extend([
            (directory.to_owned(), Mount::Read),
            (directory.join(WRITABLE), Mount::Write),
            program,
        ]);
        for (name, content) in egress.resolver_files() {
            layout.mounts.insert(Path::new("/etc").join(name), Mount::From(workspace.write(name, content)?));
        }
        // libgit2 ignores `GIT_CONFIG_SYSTEM`, and some builds of git have another default.
        let settings = workspace.write("gitconfig", &confinement.git.settings)?;
        if !layout.is_visible(Path::new(GIT_CONFIG)) {
            layout.mounts.insert(GIT_CONFIG.into(), Mount::From(settings));
        }
        layout.add_packaged_settings(&directory.join("etc")).map_err(failed)?;
        confinement.git.copy_hooks(&mut layout, directory).map_err(failed)?;
        let siblings = SiblingLocks::new(&layout, &confinement.git.repositories());
        let listener = init::at_socket(directory, UnixListener::bind).map_err(failed)?;
        let open = |path: &Path| (path.is_file() || path.is_dir()).then(|| File::open(path).ok())?;
        let covered = layout.covers.iter().map(|path| (path.clone(), inode(path), open(path))).collect();
        let terminal = File::open("/dev/tty")
            .ok()
            .filter(|terminal| own_group().is_some_and(|own| tcgetpgrp(terminal) == Ok(own)));
        Ok(Self {
            confinement,
            proxy,
            workspace,
            layout,
            egress,
            listener,
            covered,
            git: confinement.git.snapshot(),
            siblings,
            terminal,
        })
    }

    /// Returns the command line of bubblewrap. Other users can read it, so it has no variables.
    pub(crate) fn words(&self) -> Vec<OsString> {
        let (directory, mut words) =
            (self.workspace.directory(), vec![OsString::from(&self.confinement.bubblewrap)]);
        words.extend(ISOLATION.split(' ').map(OsString::from).chain(self.layout.arguments()));
        words.extend(
            [
                "--chdir".into(),
                self.layout.roots[0].clone(),
                directory.join("bin/ringfence"),
                init::COMMAND.into(),
                directory.into(),
            ]
            .map(PathBuf::into_os_string),
        );
        words
    }

    pub(crate) fn launch(
        &self,
        command: &[OsString],
        variables: &[Variable],
        shares_group: bool,
    ) -> Result<Launch, Error> {
        let (workspace, mut environment) = (self.workspace, self.confinement.environment.clone());
        for (name, value) in variables {
            let own = match value {
                Some(file) if *name == "RINGFENCE_CA_FILE" => Some(
                    workspace
                        .write("cluster-ca.pem", certificates_of(&fs::read(file).unwrap_or_default()))?
                        .into(),
                ),
                other => other.clone(),
            };
            environment.remove(*name);
            environment.extend(own.map(|value| ((*name).to_owned(), value)));
        }
        environment
            .entry("PATH".to_owned())
            .or_insert_with(|| "/usr/bin:/bin".into())
            .extend([OsStr::new(":"), workspace.directory().join("bin").as_os_str()]);
        // Both variables have already decided which settings are in this file.
        environment.remove("GIT_CONFIG_NOSYSTEM");
        environment.insert("GIT_CONFIG_SYSTEM".to_owned(), workspace.directory().join("gitconfig").into());
        environment.insert("PWD".to_owned(), self.layout.roots[0].clone().into());
        command.iter().take(1).for_each(|program| self.note_other_program(program));
        Ok(Launch { command: command.to_vec(), environment, shares_group })
    }

    /// Waits for the first process inside, and returns its ID and the connection on which it will report.
    pub(crate) async fn connect(&self) -> io::Result<(i32, UnixStream)> {
        let (sockets, reports) = (self.listener.accept().await?.0, self.listener.accept().await?.0);
        init::at_socket(self.workspace.directory(), fs::remove_file)?;
        let pid = reports.peer_cred()?.pid().ok_or(io::ErrorKind::Unsupported)?;
        self.proxy.confine(Arc::clone(&self.egress), Network::new(pid, sockets.into_std()?)?)?;
        Ok((pid, reports))
    }

    pub(crate) async fn start(reports: &mut UnixStream, launch: &Launch) -> io::Result<()> {
        reports.write_all((serde_json::to_string(launch)? + "\n").as_bytes()).await
    }

    /// Returns the error for a bubblewrap that has ended early. It has printed the cause.
    pub(crate) fn remedy(&self) -> io::Error {
        let is_set = |name: &str, value: &str| {
            fs::read_to_string(Path::new("/proc/sys").join(name)).is_ok_and(|it| it.trim() == value)
        };
        let remedy = if env::current_exe().is_ok_and(|own| own.with_file_name("../resolv.conf").exists()) {
            "this command is already confined, so remove --confine"
        } else if is_outdated(&self.confinement.bubblewrap) == Some(true) {
            "it must be version 0.8 or later, which Ubuntu 22.04 does not have; run `micromamba create -p ~/bubblewrap -c conda-forge bubblewrap` or build it from source, and put that `bwrap` first on PATH"
        } else if is_set("user/max_user_namespaces", "0") {
            "enable user namespaces with `sudo sysctl user.max_user_namespaces=10000`"
        } else if is_set("kernel/unprivileged_userns_clone", "0") {
            "enable user namespaces with `sudo sysctl kernel.unprivileged_userns_clone=1`"
        } else if is_set("kernel/apparmor_restrict_unprivileged_userns", "1") {
            "let it create user namespaces by loading the AppArmor profile `bwrap-userns-restrict` of the package `apparmor-profiles`, as Ubuntu 24.04 requires: `sudo apt install apparmor-profiles && sudo cp /usr/share/apparmor/extra-profiles/bwrap-userns-restrict /etc/apparmor.d && sudo apparmor_parser -r /etc/apparmor.d/bwrap-userns-restrict`"
        } else {
            "it must be version 0.8 or later and may need permission to create user namespaces. In a container, run `exec` on the host instead, or limit the container's own network"
        };
        io::Error::other(format!("bubblewrap could not confine it, so nothing was run; {remedy}"))
    }

    /// Returns the options that would make a program visible.
    fn options_for(&self, file: &Path) -> Vec<String> {
        let place = |file: &Path| {
            let directory = file.parent()?.canonicalize().ok()?;
            let environment = directory.parent().filter(|it| it.join("pyvenv.cfg").exists());
            let is_visible = self.layout.is_visible(&directory.join(file.file_name().unwrap_or_default()));
            (!is_visible).then(|| environment.unwrap_or(&directory).to_owned())
        };
        let places = [place(file), place(&file.canonicalize().unwrap_or_default())];
        let mut options: Vec<_> =
            places.iter().flatten().map(|it| format!("--read {}", it.display())).collect();
        options.dedup();
        options
    }

    /// Reports that `PATH` leads to another program inside, such as the system's Python for that of a virtual environment.
    fn note_other_program(&self, program: &OsStr) {
        let files = candidates(program);
        if let Some(other) =
            files.iter().find(|file| self.options_for(file).is_empty()).filter(|file| **file != files[0])
        {
            let (own, options) = (files[0].display(), self.options_for(&files[0]).join(" "));
            (self.workspace.notify)(&format!("note: running {}; for {own}, add {options}", other.display()));
        }
    }

    /// Adds the option that would make a missing program visible.
    pub(crate) fn explain(&self, program: &OsStr, error: io::Error) -> io::Error {
        let found = candidates(program).into_iter().next();
        let Some(file) = found.filter(|_| error.kind() == io::ErrorKind::NotFound) else { return error };
        let options = self.options_for(&file);
        let advice = if options.is_empty() {
            "--read with the directory of its interpreter".to_owned()
        } else {
            options.join(" ") + ", or the directory of its whole installation"
        };
        io::Error::new(
            error.kind(),
            format!("the program is not visible to a confined command; add {advice}"),
        )
    }

    /// Waits until a hidden or read-only path has been replaced from outside, which removes its cover. Cancel safe.
    pub async fn exposure(&self) -> &Path {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            self.siblings.lock_new(&self.layout);
            if let Some((path, ..)) = self.covered.iter().find(|(path, known, _)| inode(path) != *known) {
                return path;
            }
        }
    }
}

impl Drop for Sandbox<'_> {
    fn drop(&mut self) {
        // A shell inside cannot name the process group from which it took the terminal.
        if let Some(terminal) = &self.terminal
            && tcgetpgrp(terminal)
                .is_ok_and(|group| test_kill_process_group(group) == Err(rustix::io::Errno::SRCH))
        {
            tcsetpgrp(terminal, getpgrp()).ok();
        }
        for repository in self.confinement.git.without_lfs_hook() {
            (self.workspace.notify)(&format!(
                "warning: {} has LFS files, but no hook to upload them in your own pushes; run `git lfs install` there",
                repository.display()
            ));
        }
        for change in self.confinement.git.changes(&self.git) {
            (self.workspace.notify)(&format!(
                "warning: review this before you use git, which can run it unconfined: {}",
                change.replace('\n', " ")
            ));
        }
    }
}
