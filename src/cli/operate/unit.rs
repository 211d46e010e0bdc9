//! The packaged systemd unit, which sets a data directory that the operator's shell does not know.
use crate::config::Config;
use std::{
    path::{Path, PathBuf},
    process::Command,
};

pub(super) const CONFIG_FILE: &str = "/etc/ringfence/node/node.toml";
/// It belongs to the unit's user, even if an override keeps the data elsewhere.
pub(super) const STATE_DIRECTORY: &str = "/var/lib/ringfence";
const VARIABLE: &str = "RINGFENCE_NODE_DATA_DIR";

fn setting(assignments: &str) -> Option<PathBuf> {
    shlex::split(assignments)?
        .iter()
        .rev()
        .find_map(|it| it.strip_prefix(VARIABLE)?.strip_prefix('='))
        .map(PathBuf::from)
}

/// Returns the data directory that the unit sets, if it is installed.
pub(super) fn data_dir() -> Option<PathBuf> {
    let shown = Command::new("systemctl")
        .args(["show", "ringfence.service", "--property=Environment", "--value"])
        .output();
    if let Some(shown) = shown.ok().filter(|it| it.status.success() && !it.stdout.is_empty()) {
        return setting(&String::from_utf8_lossy(&shown.stdout));
    }
    // systemd does not run, as in a rescue system.
    ["/etc", "/lib", "/usr/lib"]
        .iter()
        .any(|root| Path::new(root).join("systemd/system/ringfence.service").exists())
        .then(|| STATE_DIRECTORY.into())
}

/// Whether the unit runs with this configuration file.
pub(super) fn uses(file: &Path) -> bool {
    Path::new(CONFIG_FILE).canonicalize().is_ok_and(|own| file.canonicalize().is_ok_and(|file| file == own))
}

/// Gives the unit's configuration the unit's data directory, unless the operator has chosen one.
pub(super) fn adopt_data_dir(file: &Path, config: &mut Config) {
    if uses(file)
        && std::env::var_os(VARIABLE).is_none_or(|own| own.is_empty())
        && let Some(directory) = data_dir()
    {
        config.node.data_dir = directory;
    }
}
