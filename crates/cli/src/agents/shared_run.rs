//! The run that an agent's commands use one after another.
//!
//! The cluster decides which command has the run, and gives each overlapping command a further one. But it learns only
//! slowly that a command was killed. So a command also locks a file with its ID. The next command on that machine finds
//! the file unlocked, and takes over under the same ID.
use super::own_run::{self, LIFETIME_MS, REJOIN_INTERVAL, request_join};
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    output::{self, escape},
};
use ringfence_client::{Client, Error};
use ringfence_exec::git;
use ringfence_protocol::{
    ErrorCode, Reason, Scope,
    api::{JoinRun, Run},
    gateway::AGENT_BY_NAME,
};
use rustix::fs::{Mode, OFlags};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt},
    path::PathBuf,
};

const BUSY: &str = "note: another command is using the shared run, so this one gets its own, and is not checked against \
    earlier reads, because overlapping commands share their reads only from feature level 18";
const UNSUPPORTED: &str = "note: this command gets its own run, and is not checked against earlier reads, because \
    commands share one only from feature level 17; until then, use --join NAME";
/// The number of hexadecimal digits in a command's ID.
const ID_DIGITS: usize = 16;

/// The identity by which commands share a run.
pub(super) struct Agent {
    label: Reason,
    /// The name of the run.
    name: Reason,
}

impl Agent {
    pub(super) fn named(name: Reason) -> Self {
        Self { label: Reason::shortened(AGENT_BY_NAME), name }
    }

    /// Returns the agent of the current working tree, or outside one, of the current directory.
    pub(super) fn of_directory() -> Option<Self> {
        let directory = std::env::current_dir().ok()?;
        let top = git::working_tree(&directory).unwrap_or(&directory);
        let name = top.file_name().unwrap_or(top.as_os_str()).to_string_lossy();
        Some(Self { label: own_run::tree_label(top), name: Reason::shortened(&name) })
    }
}

/// A locked file with the ID of the command.
struct IdFile {
    file: File,
    path: PathBuf,
}

impl IdFile {
    /// Locks the first of the agent's files that no command on this machine has.
    fn lock(target: &ConnectionArgs, agent: &Agent, allow: &[Scope]) -> io::Result<Self> {
        let user = rustix::process::geteuid().as_raw();
        let name = (agent.label.as_str() == AGENT_BY_NAME).then_some(&agent.name);
        let dir = target.dir.as_ref().and_then(|dir| dir.canonicalize().ok());
        let allow = BTreeSet::from_iter(allow);
        let identity = format!("{:?}", (user, &target.url, dir, &target.token, &agent.label, name, allow));
        let digest = hex::encode(&Sha256::digest(identity)[..16]);

        let mut number = 0_u32;
        loop {
            // A host can give each command its own TMPDIR.
            match Self::lock_at(PathBuf::from(format!("/tmp/ringfence.{digest}.{number}.lock")), user) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => number += 1,
                result => return result,
            }
        }
    }

    /// Fails with [`io::ErrorKind::WouldBlock`] if another command has the file.
    fn lock_at(path: PathBuf, user: u32) -> io::Result<Self> {
        // Other users can write to the directory.
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR)?);
        let metadata = file.metadata()?;
        if !metadata.is_file() || metadata.uid() != user || metadata.nlink() > 1 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        match file.try_lock() {
            Ok(()) => Ok(Self { file, path }),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the ID that a killed command has left, or else stores `new`.
    fn id_or(&self, new: &str) -> io::Result<String> {
        let mut stored = String::new();
        (&self.file).take(ID_DIGITS as u64).read_to_string(&mut stored)?;
        if stored.len() == ID_DIGITS {
            return Ok(stored);
        }
        self.file.write_all_at(new.as_bytes(), 0).map(|()| new.to_owned())
    }

    fn remove(&self) {
        fs::remove_file(&self.path).ok();
    }
}

/// A shared run that this command has to itself.
pub(super) struct SharedRun {
    pub(super) run: Run,
    /// The ID of the command.
    command: Reason,
    id_file: Option<IdFile>,
}

impl SharedRun {
    /// Returns `None` if the command needs a run of its own. An empty `allow` list allows everything.
    pub(super) async fn join(
        client: &Client,
        target: &ConnectionArgs,
        agent: &Agent,
        allow: &[Scope],
    ) -> Result<Option<Self>, Failure> {
        // Without the file, the cluster still keeps commands apart.
        let id_file = IdFile::lock(target, agent, allow)
            .inspect_err(|error| tracing::debug!(%error, "failed to store the command's ID"))
            .ok();
        let new_id = format!("{:0ID_DIGITS$x}", rand::random::<u64>());
        let id = id_file.as_ref().and_then(|file| file.id_or(&new_id).ok()).unwrap_or(new_id.clone());

        let command = Reason::shortened(&id);
        let request = JoinRun {
            command: Some(command.clone()),
            agent: Some(agent.label.clone()),
            ..JoinRun::new(agent.name.clone(), (!allow.is_empty()).then(|| allow.to_vec()), None)
        };
        let result = match request_join(client, &request).await {
            Ok(run) if JoinRun::command_in(&run.labels) == Some(&id) => {
                announce(&run, agent);
                return Ok(Some(Self { run, command, id_file }));
            }
            Ok(_) => Ok(BUSY),
            Err(error) if error.code() == Some(ErrorCode::InvalidTransition) => Ok(UNSUPPORTED),
            Err(error) => Err(error),
        };

        // The next command needs the ID if the cluster may know it.
        let may_be_known = result.as_ref().is_err_and(|error| error.may_have_happened() || id != new_id);
        id_file.iter().filter(|_| !may_be_known).for_each(IdFile::remove);
        output::note(result?);
        Ok(None)
    }

    async fn report(&self, client: &Client, has_ended: bool) -> Result<Run, Error> {
        let own = JoinRun::new(self.run.name.clone(), None, Some(self.run.id));
        let request = JoinRun { command: Some(self.command.clone()), has_ended, ..own };
        request_join(client, &request).await
    }

    /// Keeps the run from ending as idle, and from passing to another command.
    pub(super) async fn keep(&self, client: &Client) -> ! {
        loop {
            tokio::time::sleep(REJOIN_INTERVAL).await;
            if let Err(error) = self.report(client, false).await {
                tracing::debug!(%error, "failed to keep the run");
            }
        }
    }

    /// Leaves the run to the next command.
    pub(super) async fn leave(&self, client: &Client) {
        match self.report(client, true).await {
            Err(error) if error.problem().is_none_or(|problem| problem.retryable) => {
                output::note(&format!(
                    "note: {} could not be freed for the next command: {error}",
                    self.run.id
                ));
            }
            // After a rejection, the run has ended.
            Ok(_) | Err(_) => self.id_file.iter().for_each(IdFile::remove),
        }
    }
}

/// A user who has given no name may not expect the command to continue an earlier one's run.
fn announce(run: &Run, agent: &Agent) {
    let is_new = run.expires_in_ms == LIFETIME_MS;
    if !is_new && agent.label.as_str() != AGENT_BY_NAME {
        output::note(&format!(
            "note: joined {}, the run of the commands in {}; give each agent that works there its own --name",
            run.id,
            escape(agent.name.as_str())
        ));
    }
}
