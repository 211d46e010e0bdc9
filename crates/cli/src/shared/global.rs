//! The set-up of `gateway add --global`: one node and one gateway for all of a user's directories, started on demand.
use super::{
    failure::Failure,
    local::{DEFAULT_CONFIG, URL_FILE},
    output, pid_file,
};
use ringfence_process::lock::DirectoryLock;
use std::{
    env,
    fs::{self, DirBuilder, File},
    io::{self, BufRead, BufReader},
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    process::{Command, Stdio},
};

/// The arguments with which this program runs that cluster.
pub const BACKGROUND: [&str; 2] = ["up", "--background"];
/// The log of the gateway, in the cluster's directory.
pub const LOG_FILE: &str = "up.log";
/// The data directory of the node, in the cluster's directory.
pub const DATA_DIR: &str = "node-1/data";
const SHOWN_LOG_LINES: usize = 8;

/// The paths of the set-up.
pub struct Global {
    /// The gateway's configuration.
    pub config: PathBuf,
    /// The cluster's directory.
    pub dir: PathBuf,
}

/// Only variables count, so that a service or a cleared environment does not use the set-up of its account.
fn xdg_directory(variable: &str, default: &str) -> Result<PathBuf, Failure> {
    let usual = env::var_os("HOME").map(|home| PathBuf::from(home).join(default));
    let found =
        env::var_os(variable).map(PathBuf::from).into_iter().chain(usual).find(|path| path.is_absolute());
    found
        .map(|path| path.join("ringfence"))
        .ok_or_else(|| Failure::Usage(format!("--global needs a home directory; set HOME or {variable}")))
}

impl Global {
    /// Returns the paths, which may not exist.
    pub fn paths() -> Result<Self, Failure> {
        Ok(Self {
            config: xdg_directory("XDG_CONFIG_HOME", ".config")?.join(DEFAULT_CONFIG),
            dir: xdg_directory("XDG_STATE_HOME", ".local/state")?.join("cluster"),
        })
    }

    /// Lets one command at a time start or stop the cluster.
    fn lock(&self) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let file = File::create(self.dir.join("start.lock"))?;
        file.lock()?;
        Ok(file)
    }

    /// Returns once the node and the gateway serve.
    pub(crate) fn start(&self) -> Result<(), Failure> {
        let failed =
            |error| Failure::local(&format!("failed to start the cluster in {}", self.dir.display()), error);
        let _lock = self.lock().map_err(failed)?;

        if let Some(running) = pid_file::find(&self.dir) {
            // Otherwise it is stopping, its node has died, or the command that started it was interrupted.
            if self.dir.join(URL_FILE).exists() && DirectoryLock::acquire(&self.dir.join(DATA_DIR)).is_err() {
                if running.version != env!("CARGO_PKG_VERSION") {
                    output::note(&format!(
                        "note: the background cluster runs release {}; when no agent is working, run `ringfence down` to replace it",
                        running.version
                    ));
                }
                return Ok(());
            }
            running.stop().map_err(failed)?;
        }
        self.spawn().map_err(failed)
    }

    /// Returns whether the cluster was running.
    pub fn stop(&self) -> io::Result<bool> {
        let _lock = self.dir.exists().then(|| self.lock()).transpose()?;
        pid_file::find(&self.dir).map_or(Ok(false), |running| running.stop().map(|()| true))
    }

    fn spawn(&self) -> io::Result<()> {
        let path = self.dir.join(LOG_FILE);
        let log = File::options().create(true).append(true).open(&path)?;
        let earlier_bytes = usize::try_from(log.metadata()?.len()).unwrap_or(0);

        // The shell exits at once, so the cluster is not among the processes that end with this command.
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", "\"$0\" \"$@\" &"])
            .arg(env::current_exe()?)
            .args(BACKGROUND)
            .current_dir(&self.dir);
        for (name, _) in env::vars_os()
            .filter(|(name, _)| name.to_string_lossy().starts_with("RINGFENCE_") && name != "RINGFENCE_LOG")
        {
            shell.env_remove(name);
        }
        let mut shell = shell
            .env_remove("NOTIFY_SOCKET")
            .env_remove("TMPDIR")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()?;
        shell.wait()?;

        let announcements = BufReader::new(shell.stdout.take().expect("it is piped"));
        if announcements.lines().map_while(Result::ok).any(|line| line.starts_with("listening ")) {
            return Ok(());
        }
        let text = fs::read_to_string(&path).unwrap_or_default();
        let lines: Vec<_> = text.get(earlier_bytes..).unwrap_or(&text).lines().collect();
        Err(io::Error::other(format!(
            "its log ends with\n{}",
            lines[lines.len().saturating_sub(SHOWN_LOG_LINES)..].join("\n")
        )))
    }
}
