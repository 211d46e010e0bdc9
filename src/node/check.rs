//! The checks of a start that need no lock or port, so that they can run beside the node.
use super::{MembershipRecord, NodeError, api_url, peer_source, read_audit_key, settings, webhooks};
use crate::{
    config::{Config, ConfigError},
    raft::StartError,
    storage::{diverged::DivergenceMarker, durable, identity::Identity},
    tls::{ApiSource, Source},
};
use rustix::fs::Access;
use std::{fs, io, net::UdpSocket, os::unix::fs::MetadataExt, path::Path};

/// Checks the files that a configuration names, and its data directory. Writes nothing.
pub(crate) fn check(config: &Config) -> Result<(), NodeError> {
    settings(config, &api_url(config, config.api.listen))?;
    webhooks(config)?;
    if let Some(source) = config.tls.api().map(ApiSource::new)
        && let Some(flaw) = source.flaw(&source.load()?)
    {
        return Err(flaw.into());
    }
    peer_source(config)?.map(|source| source.load()).transpose()?;
    let (directory, key) =
        (std::path::absolute(&config.node.data_dir)?, read_audit_key(config.audit.key_file.as_deref())?);
    let nearest = directory.ancestors().find(|it| it.exists()).unwrap_or(&directory);
    if !nearest.is_dir() {
        return Err(ConfigError::File {
            key: "node.data_dir",
            file: nearest.to_owned(),
            reason: "not a directory".to_owned(),
        }
        .into());
    }
    check_access(nearest, nearest.metadata()?.uid(), if nearest == directory { 2 } else { 0 })?;
    if nearest == directory {
        check_content(&directory, config.node.id, &key)?;
        if directory.metadata()?.uid() != 0
            && let Some(file) = config.clone().paths_mut().find(|file| is_only_for_root(file))
        {
            return Err(ConfigError::Invalid(format!(
                "only root can read {}; give it to the group or the user of the service",
                file.display()
            ))
            .into());
        }
    }
    Ok(())
}

fn check_content(
    directory: &Path,
    configured: u64,
    key: &ringfence_audit::AuditKey,
) -> Result<(), StartError> {
    DivergenceMarker::expect_none(directory)?;
    if let Some(found) = Identity::load(directory)?.map(|it| it.node_id).filter(|found| *found != configured)
    {
        return Err(StartError::OtherNode { directory: directory.to_owned(), found, configured });
    }
    Ok(crate::audit::expect_key(&directory.join("audit"), key)?)
}

/// Root may write anything, so it also looks for its own files in the directory of another `owner`.
fn check_access(path: &Path, owner: u32, depth: u8) -> Result<(), ConfigError> {
    let unusable = |reason| ConfigError::File { key: "node.data_dir", file: path.to_owned(), reason };
    match rustix::fs::access(path, Access::WRITE_OK).map_err(io::Error::from).and_then(|()| path.metadata()) {
        // The running node has just removed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(unusable(format!("{error}{}", durable::advice(&error)))),
        Ok(found) if found.uid() == 0 && owner != 0 && rustix::process::geteuid().is_root() => {
            return Err(unusable(format!(
                "the owner is root, unlike that of the directory; run `chown -R {owner}` on the directory"
            )));
        }
        Ok(_) => {}
    }
    // A volume's root can have entries of its own, such as `lost+found`.
    let is_own = |entry: &fs::DirEntry| {
        depth == 1
            || ["LOCK", "node.json", "log", "snapshots", "audit", "archive", "permanent-keys"]
                .iter()
                .any(|name| entry.file_name() == *name)
    };
    let entries = (depth > 0).then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten().flatten();
    entries.filter(is_own).try_for_each(|entry| check_access(&entry.path(), owner, depth - 1))
}

fn is_only_for_root(file: &Path) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    is_root
        && file
            .metadata()
            .is_ok_and(|it| it.uid() == 0 && it.mode() & if it.gid() == 0 { 0o004 } else { 0o044 } == 0)
}

/// Checks what a start accepts or retries, but is probably a mistake before a restart. Returns warnings.
pub(crate) fn check_restart(config: &Config, record: &MembershipRecord) -> Result<Vec<String>, String> {
    for (key, address) in [("api.listen", config.api.listen), ("peer.listen", config.peer.listen)] {
        if UdpSocket::bind((address.ip(), 0))
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        {
            return Err(format!("{key}: {} is not an address of this host; correct it", address.ip()));
        }
    }
    let (directory, mut warnings) = (&config.node.data_dir, Vec::new());
    if matches!(Identity::load(directory), Ok(None)) {
        record.loss(directory).map_or(Ok(()), Err)?;
        warnings.push(format!(
            "{} has no data; unless the node is new, correct node.data_dir",
            directory.display()
        ));
    }
    let (advertised, port) = (config.advertised_peer(), config.peer.listen.port());
    if !advertised.ends_with(&format!(":{port}")) {
        warnings.push(format!("peers connect to {advertised}, but peer.listen has port {port}; unless that is forwarded, correct it"));
    }
    Ok(warnings)
}
