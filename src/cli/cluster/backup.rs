//! `ringfence cluster backup`: saves a backup to a file.
use crate::{
    cli::{
        failure::Failure,
        local::{AtomicFile, expect_file, temporary_path},
        output,
    },
    storage::backup,
};
use ringfence_client::Client;
use ringfence_protocol::Timestamp;
use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    process::ExitCode,
};

/// Downloads a backup, verifies it, and then renames it into place.
pub(super) async fn run(file: &Path, client: &Client) -> Result<ExitCode, Failure> {
    expect_file(file)?;
    let mut download = client.stream_backup().await?;
    let unwritable = |error| Failure::local(&format!("failed to write {}", file.display()), error);
    let mut unfinished = AtomicFile::begin(file).map_err(unwritable)?;
    while let Some(chunk) = download.next_chunk().await? {
        unfinished.file.write_all(&chunk).map_err(unwritable)?;
    }
    unfinished.file.sync_all().map_err(unwritable)?;
    let (head, state) = backup::read(&temporary_path(file))
        .map_err(|error| Failure::local("the downloaded backup is incomplete; retry", error))?;
    unfinished.commit().and_then(|()| sync_parent_dir(file)).map_err(unwritable)?;
    output::note(&format!(
        "wrote {}: cluster {} (incarnation {}) at entry {}, taken at {}, {} bytes of state, verified",
        file.display(),
        head.cluster,
        head.incarnation,
        head.index,
        Timestamp::from_unix_ms(head.taken_unix_ms),
        state.len()
    ));
    Ok(ExitCode::SUCCESS)
}

fn sync_parent_dir(file: &Path) -> io::Result<()> {
    let directory = file.parent().filter(|directory| !directory.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}
