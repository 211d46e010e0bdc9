//! The directory of a local cluster: saved ports, keys, the operator token and one configuration file per
//! node.
use crate::{cli::operate::cluster::keygen, ids};
use ringfence_cli::{
    access::audit,
    shared::{
        failure::Failure,
        local::{LocalNode, write_private},
        token_access,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::{TcpListener, TcpStream, ToSocketAddrs},
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

const DEFAULT_NODES: u16 = 3;
const DEFAULT_PORT: u16 = 7101;
const LAYOUT_FILE: &str = "up.json";
const KEY_FILE: &str = "signing.pem";
const AUDIT_KEY_FILE: &str = "audit.key";
const TOKEN_FILE: &str = "operator.token";
/// Offset from a node's API port to its peer port.
const PEER_OFFSET: u16 = 100;
const MIN_STABLE_PORT: u16 = 10_240;
const PORT_TRIES: u32 = 100;

/// The node IDs and ports assigned when the cluster was created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Layout {
    nodes: Vec<Ports>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ports {
    id: u64,
    api: u16,
    peer: u16,
}

impl Layout {
    /// Loads the layout from `dir`, or creates it.
    ///
    /// # Errors
    /// Fails if the directory is unusable, or was created with a different node count or port.
    pub(super) fn open(
        dir: &Path,
        nodes: Option<u16>,
        port: Option<u16>,
        starts_now: bool,
    ) -> Result<Self, Failure> {
        let file = dir.join(LAYOUT_FILE);
        match ringfence_input::file::read_config(&file).map(String::into_bytes) {
            Ok(text) => {
                let layout: Self = serde_json::from_slice(&text)
                    .map_err(|error| Failure::local(&format!("failed to parse {}", file.display()), error))?;
                layout.check(dir, nodes, port)?;
                Ok(layout)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self::make(dir, nodes.unwrap_or(DEFAULT_NODES), port.unwrap_or(DEFAULT_PORT), starts_now)
                    .map_err(|error| {
                        Failure::local(&format!("failed to initialize {}", dir.display()), error)
                    })
            }
            Err(error) => Err(Failure::local(&format!("failed to read {}", file.display()), error)),
        }
    }

    fn check(&self, dir: &Path, nodes: Option<u16>, port: Option<u16>) -> Result<(), Failure> {
        let (count, first) = (self.nodes.len(), self.nodes.first().map_or(0, |ports| ports.api));
        let other = match (nodes, port) {
            (Some(asked), _) if usize::from(asked) != count => format!("has {count} nodes, not {asked}"),
            (_, Some(asked)) if asked != 0 && asked != first => {
                format!("starts at port {first}, not {asked}")
            }
            _ => return Ok(()),
        };
        Err(Failure::Usage(format!(
            "the existing cluster in {} {other}; omit the option, or choose another --dir",
            dir.display()
        )))
    }

    fn make(dir: &Path, nodes: u16, port: u16, starts_now: bool) -> io::Result<Self> {
        let layout = Self { nodes: if port == 0 { system_ports(nodes)? } else { ports_from(nodes, port)? } };
        // The cluster would keep these ports, so that a retry with other ones could not help.
        let mut addresses = layout
            .nodes
            .iter()
            .flat_map(|ports| [ports.api, ports.peer])
            .map(|port| format!("127.0.0.1:{port}"));
        if let Some(address) = addresses.find(|address| starts_now && is_listening(address)) {
            return Err(io::Error::other(format!(
                "address {address} is already in use; stop the other `ringfence up`, or choose free ports with --port 0"
            )));
        }
        write_private(&dir.join(KEY_FILE), keygen::new_key().as_bytes())?;
        write_private(&dir.join(AUDIT_KEY_FILE), audit::new_key().as_bytes())?;
        let token = keygen::new_operator_token();
        write_private(&dir.join(TOKEN_FILE), token.as_bytes())?;
        token_access::record_creator(dir)?;
        // Written last, because this file identifies the directory as complete.
        write_private(&dir.join(LAYOUT_FILE), &serde_json::to_vec_pretty(&layout)?)?;
        Ok(layout)
    }

    /// Moves a single node to free ports if one of its own is in use.
    pub(super) fn leave_taken_ports(mut self, dir: &Path) -> io::Result<()> {
        if let [own] = &mut self.nodes[..]
            && [own.api, own.peer].iter().any(|port| TcpListener::bind(("127.0.0.1", *port)).is_err())
        {
            *own = Ports { id: own.id, ..system_ports(1)?[0] };
            write_private(&dir.join(LAYOUT_FILE), &serde_json::to_vec_pretty(&self)?)?;
        }
        Ok(())
    }

    /// Writes each node's configuration and returns the nodes. Their PIDs are 0 until they start.
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub(super) fn write_configs(&self, dir: &Path) -> io::Result<Vec<LocalNode>> {
        let initial: Vec<String> =
            self.nodes.iter().map(|ports| format!("\"{}=127.0.0.1:{}\"", ports.id, ports.peer)).collect();
        self.nodes.iter().map(|ports| ports.write_config(dir, &initial.join(", "))).collect()
    }
}

impl Ports {
    fn write_config(&self, dir: &Path, initial: &str) -> io::Result<LocalNode> {
        let Self { id, api, peer } = *self;
        // A cluster created without an audit key continues without one.
        let audit = if dir.join(AUDIT_KEY_FILE).exists() {
            format!("\n[audit]\nkey_file = \"{AUDIT_KEY_FILE}\"\n")
        } else {
            String::new()
        };
        let text = format!(
            "# Written by `ringfence up` at each start.\n\
             [node]\nid = {id}\ndata_dir = \"node-{id}/data\"\n\n\
             [api]\nlisten = \"127.0.0.1:{api}\"\n\n\
             [peer]\nlisten = \"127.0.0.1:{peer}\"\n\n\
             [cluster]\ninitial = [{initial}]\n\n\
             [auth]\noperator_token_file = \"{TOKEN_FILE}\"\n\n\
             [signing]\nkey_files = [\"{KEY_FILE}\"]\n{audit}"
        );
        fs::create_dir_all(dir.join(format!("node-{id}")))?;
        let config = dir.join(format!("node-{id}.toml"));
        write_private(&config, text.as_bytes())?;
        Ok(LocalNode {
            id,
            api: format!("http://127.0.0.1:{api}"),
            peer: format!("127.0.0.1:{peer}"),
            pid: 0,
            data_dir: dir.join(format!("node-{id}/data")),
            config,
        })
    }
}

/// Returns the path of a node's log file.
pub(super) fn log_file(node: &LocalNode) -> PathBuf {
    node.config.with_file_name(format!("node-{}", node.id)).join("node.log")
}

/// Reads the operator token from `dir`.
///
/// # Errors
/// Fails if the token file cannot be read.
pub(super) fn operator_token(dir: &Path) -> Result<String, Failure> {
    let file = dir.join(TOKEN_FILE);
    let text = ringfence_input::file::read_config(&file)
        .map_err(|error| Failure::local(&format!("failed to read {}", file.display()), error))?;
    Ok(text.trim().to_owned())
}

fn ports_from(nodes: u16, base: u16) -> io::Result<Vec<Ports>> {
    let last = u32::from(base) + u32::from(PEER_OFFSET) + u32::from(nodes);
    if last > u32::from(u16::MAX) || nodes > PEER_OFFSET {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("--port {base} leaves no room for {nodes} nodes; choose a lower port"),
        ));
    }
    Ok((0..nodes)
        .map(|at| Ports { id: u64::from(at) + 1, api: base + at, peer: base + PEER_OFFSET + at })
        .collect())
}

/// Returns the range for saved ports. It lies below the ephemeral range, so that no outgoing connection
/// occupies a port when the cluster restarts.
fn stable_ports() -> Range<u16> {
    MIN_STABLE_PORT..ringfence_platform::first_ephemeral_port()
}

/// Picks free ports. All stay bound until the last is chosen, to avoid duplicates.
fn system_ports(nodes: u16) -> io::Result<Vec<Ports>> {
    let held: Vec<TcpListener> = (0..2 * nodes).map(|_| free_port()).collect::<io::Result<_>>()?;
    let ports: Vec<u16> = held
        .iter()
        .map(|listener| listener.local_addr().map(|address| address.port()))
        .collect::<io::Result<_>>()?;
    Ok(ports.chunks(2).zip(1..).map(|(pair, id)| Ports { id, api: pair[0], peer: pair[1] }).collect())
}

pub(super) fn free_port() -> io::Result<TcpListener> {
    let range = stable_ports();
    if !range.is_empty() {
        for _ in 0..PORT_TRIES {
            if let Ok(listener) = TcpListener::bind(("127.0.0.1", ids::port_within(range.clone()))) {
                return Ok(listener);
            }
        }
    }
    TcpListener::bind("127.0.0.1:0")
}

const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) fn is_listening(address: &str) -> bool {
    address
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}
