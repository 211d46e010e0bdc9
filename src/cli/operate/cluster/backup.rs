//! `ringfence cluster backup`: saves a backup to a file.
use crate::storage::{backup, durable};
use ringfence_cli::shared::{
    failure::Failure,
    local::{expect_file, temporary_file},
    output, progress,
};
use ringfence_client::Client;
use ringfence_core::{DecodeError, State};
use ringfence_protocol::Timestamp;
use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    process::ExitCode,
};

/// Downloads a backup, verifies it, and then renames it into place.
pub(super) async fn run(file: &Path, client: &Client) -> Result<(), Failure> {
    expect_file(file)?;
    let mut download = client.stream_backup().await?;
    let unwritable = |error| Failure::local(&format!("failed to write {}", file.display()), error);
    let mut unfinished = temporary_file(file).map_err(unwritable)?;
    let bar = progress::bytes("downloading the backup", None);
    while let Some(chunk) = download.next_chunk().await? {
        unfinished.write_all(&chunk).map_err(unwritable)?;
        bar.inc(chunk.len() as u64);
    }
    bar.set_message("verifying the backup");
    ringfence_platform::sync_all(unfinished.as_file()).map_err(unwritable)?;
    let (head, state) = backup::read(unfinished.path())
        .map_err(|error| Failure::local("the downloaded backup is incomplete; retry", error))?;
    let verdict = verify(unfinished.path(), &head, &state)?;
    unfinished
        .persist(file)
        .map_err(io::Error::from)
        .and_then(|_| sync_parent_dir(file))
        .map_err(unwritable)?;
    drop(bar);
    output::note(&format!(
        "wrote {}: cluster {} (incarnation {}) at entry {}, taken at {}, {} bytes of state, {verdict}",
        file.display(),
        head.cluster,
        head.incarnation,
        head.index,
        Timestamp::from_unix_ms(head.taken_unix_ms),
        state.len()
    ));
    Ok(())
}

/// Makes the checks of `restore`. A backup that another clock or release can restore is kept.
fn verify(file: &Path, head: &backup::BackupMetadata, state: &[u8]) -> Result<&'static str, Failure> {
    const UNUSABLE: &str =
        "the downloaded backup could not be restored; take it from another node with --url";
    match State::from_bytes(state) {
        Ok(state) => crate::raft::Source::decoded(file, head, state)
            .rehearse()
            .map_err(|error| Failure::local(UNUSABLE, error))?,
        Err(
            DecodeError::UnknownVersion { .. }
            | DecodeError::UnknownLevel { .. }
            | DecodeError::UnknownField(_),
        ) => {
            output::note(
                "warning: the cluster is newer than this program, which therefore checked only the checksums; upgrade it",
            );
            return Ok("complete");
        }
        Err(error) => return Err(Failure::local(UNUSABLE, error)),
    }
    let (taken, now) = (Timestamp::from_unix_ms(head.taken_unix_ms), crate::clock::wall());
    if taken > now.plus_ms(super::restore::FAR_AHEAD_MS) {
        output::note(&format!(
            "warning: the backup is dated {taken}, but this machine's clock says {now}, so a restore may need --fence-above; \
             find the wrong clock with `ringfence doctor`"
        ));
    }
    Ok("verified")
}

/// Adds a backup to a directory, and only then deletes all but the newest `keep`.
pub(super) async fn rotate(directory: &Path, keep: usize, client: &Client) -> Result<ExitCode, Failure> {
    let unusable = |error| {
        Failure::local(&format!("failed to use {} as the backup directory", directory.display()), error)
    };
    fs::create_dir_all(directory).map_err(unusable)?;
    let name = format!("ringfence-{}.backup", crate::clock::wall().to_string().replace(['-', ':'], ""));
    run(&directory.join(&name), client).await?;
    // The new backup is kept even if a wrong clock gave others a later name.
    let mut older = durable::file_names(directory).map_err(unusable)?;
    older.retain(|other| *other != name && has_the_form_of(&name, other));
    // After a second founding, the backups of an empty cluster must not displace the last one of the real cluster.
    let cluster_of = |name: &String| backup::read_head(&directory.join(name)).ok().map(|head| head.cluster);
    let mut newest: std::collections::BTreeMap<_, _> =
        older.iter().filter_map(|name| Some((cluster_of(name)?, name.clone()))).collect();
    newest.remove(&cluster_of(&name).unwrap_or_default());
    for (cluster, kept) in &newest {
        output::note(&format!(
            "warning: keeping {kept}, the last backup of the other cluster {cluster}; restore it or delete it"
        ));
        older.retain(|other| other != kept);
    }
    // Names in the future go first, or they would outlive every later backup.
    older.sort_by_key(|other| *other < name);
    for old in older.iter().rev().skip(keep - 1) {
        fs::remove_file(directory.join(old)).map_err(unusable)?;
        output::note(&format!("deleted {}", directory.join(old).display()));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether two names differ only in their digits.
fn has_the_form_of(name: &str, other: &str) -> bool {
    name.len() == other.len()
        && name.bytes().zip(other.bytes()).all(|(a, b)| a == b || a.is_ascii_digit() && b.is_ascii_digit())
}

fn sync_parent_dir(file: &Path) -> io::Result<()> {
    let directory = file.parent().filter(|directory| !directory.as_os_str().is_empty());
    ringfence_platform::sync_all(&File::open(directory.unwrap_or(Path::new(".")))?)
}
