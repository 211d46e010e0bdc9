//! The global cluster, which no person watches: it finds free ports, limits its own files, and ends if its node does.
use super::{
    layout::{self, Layout},
    nodes::POLL,
};
use ringfence_cli::shared::{
    failure::Failure,
    global::{DATA_DIR, LOG_FILE},
    local::URL_FILE,
};
use ringfence_process::lock::{DirectoryLock, LockError};
use std::{fs, io, net::TcpListener, path::Path, time::Duration};
use tokio::time::{sleep, timeout};
const PORT_FILE: &str = "gateway.port";
const MAX_LOG_BYTES: u64 = 4 << 20;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for the node of a killed predecessor to end, and replaces the ports that another program has taken since.
/// Returns the gateway's address, unless that is the configured one.
pub(super) async fn prepare(dir: &Path, config: &Path) -> Result<Option<String>, Failure> {
    fs::remove_file(dir.join(URL_FILE)).ok();
    let until_free = async {
        while let Err(LockError::InUse { .. }) = DirectoryLock::acquire(&dir.join(DATA_DIR)) {
            sleep(POLL).await;
        }
    };
    timeout(ORPHAN_TIMEOUT, until_free)
        .await
        .map_err(|_| Failure::Local(format!("an earlier node still runs in {}; stop it", dir.display())))?;

    let moved = Layout::open(dir, Some(1), Some(0), true).map(|layout| layout.leave_taken_ports(dir))?;
    moved
        .and_then(|()| choose_gateway_address(dir, config))
        .map_err(|error| Failure::local("failed to choose free ports", error))
}

/// The port is kept if possible, so that a command which outlives a restart still reaches the gateway.
fn choose_gateway_address(dir: &Path, config: &Path) -> io::Result<Option<String>> {
    let document: toml_edit::DocumentMut =
        ringfence_input::file::read_config(config).unwrap_or_default().parse().unwrap_or_default();
    let address = document.get("listen").and_then(|it| it.as_str()).unwrap_or_default();
    let if_free = |port: &str| {
        port.parse().ok().filter(|port: &u16| *port != 0 && TcpListener::bind(("127.0.0.1", *port)).is_ok())
    };
    if address.strip_prefix("127.0.0.1:").is_none_or(|port| if_free(port).is_some()) {
        return Ok(None);
    }

    let file = dir.join(PORT_FILE);
    let port = match if_free(&fs::read_to_string(&file).unwrap_or_default()) {
        Some(port) => port,
        None => layout::free_port()?.local_addr()?.port(),
    };
    fs::write(file, port.to_string())?;
    Ok(Some(format!("127.0.0.1:{port}")))
}

/// Moves the content of a full log to a second file. Its writer appends, and so continues at the start.
pub(super) async fn limit_logs(dir: &Path) -> ! {
    loop {
        for log in [LOG_FILE, "node-1/node.log"].map(|name| dir.join(name)) {
            if log.metadata().is_ok_and(|it| it.len() > MAX_LOG_BYTES) {
                fs::copy(&log, log.with_extension("log.old")).ok();
                fs::write(&log, "").ok();
            }
        }
        sleep(LOG_INTERVAL).await;
    }
}
