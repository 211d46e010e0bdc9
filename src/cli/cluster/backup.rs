//! `ringfence cluster backup`: a backup in a file.
use crate::{
    cli::{
        failure::Failure,
        local::{Unfinished, expect_file, unfinished_name},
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

/// Takes a backup, verifies it, and only then gives it its name.
pub(super) async fn run(file: &Path, client: &Client) -> Result<ExitCode, Failure> {
    expect_file(file)?;
    let content = client.backup().await?.body;
    let unwritable = |error| Failure::local(&format!("{} can't be written", file.display()), error);
    let mut unfinished = Unfinished::begin(file).map_err(unwritable)?;
    unfinished.file.write_all(&content).and_then(|()| unfinished.file.sync_all()).map_err(unwritable)?;
    let (head, state) = backup::read(&unfinished_name(file))
        .map_err(|error| Failure::local("the downloaded backup is incomplete; retry", error))?;
    unfinished.put_in_place().and_then(|()| sync_folder(file)).map_err(unwritable)?;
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

fn sync_folder(file: &Path) -> io::Result<()> {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}
