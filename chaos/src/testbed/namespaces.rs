//! One network namespace and address per node, connected by a bridge. Requires root.
//!
//! The receiver's packet filter implements partitions and packet loss, so TCP behaves as it would on a real
//! network.
use super::{net::NetworkConditions, relay::PeerResolver};
use anyhow::{Context, Result, ensure};
use std::{
    fmt::Write as _,
    io::Write as _,
    net::{IpAddr, Ipv4Addr},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

/// Prefix of namespace names. The harness's process ID follows it.
const PREFIX: &str = "rfchaos";

#[derive(Debug)]
pub(super) struct Namespaces {
    pid: u32,
    ids: Vec<u64>,
    /// The conditions last applied, kept to avoid rewriting unchanged rules.
    conditions: NetworkConditions,
}

/// Runs a command with `lines` as its standard input.
fn run_with_stdin(command: &mut Command, lines: &str) -> Result<()> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("{command:?}"))?;
    child.stdin.take().context("the child process has no standard input")?.write_all(lines.as_bytes())?;
    let done = child.wait_with_output()?;
    ensure!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

/// Removes namespaces and bridges left behind by a killed harness.
fn remove_stale_namespaces() -> Result<()> {
    let listed = Command::new("ip").args(["netns", "list"]).output().context("ip (iproute2)")?;
    for line in String::from_utf8_lossy(&listed.stdout).lines() {
        let name = line.split(' ').next().unwrap_or_default();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').nth(1));
        if let Some(pid) = pid.filter(|pid| !Path::new("/proc").join(pid).exists()) {
            drop(Command::new("ip").args(["netns", "del", name]).output());
            drop(Command::new("ip").args(["link", "del", &format!("rfc{pid}b")]).output());
        }
    }
    Ok(())
}

impl Namespaces {
    pub(super) fn create(ids: &[u64]) -> Result<Self> {
        remove_stale_namespaces()?;
        // Construct the value first, so that `Drop` cleans up after a partial setup.
        let made =
            Self { pid: std::process::id(), ids: ids.to_vec(), conditions: NetworkConditions::default() };
        let (pid, host) = (made.pid, made.host());
        let mut lines = format!("link add name rfc{pid}b type bridge\n");
        writeln!(lines, "addr add {host}/24 dev rfc{pid}b\nlink set rfc{pid}b up")?;
        for id in ids {
            let name = made.name(*id);
            writeln!(lines, "netns add {name}")?;
            writeln!(lines, "link add rfc{pid}n{id} type veth peer name eth0 netns {name}")?;
            writeln!(lines, "link set rfc{pid}n{id} master rfc{pid}b up")?;
        }
        run_with_stdin(Command::new("ip").args(["-batch", "-"]), &lines)?;
        for id in ids {
            let lines =
                format!("addr add {}/24 dev eth0\nlink set eth0 up\nlink set lo up\n", made.address(*id));
            run_with_stdin(Command::new("ip").args(["-n", &made.name(*id), "-batch", "-"]), &lines)?;
        }
        Ok(made)
    }

    fn name(&self, id: u64) -> String {
        format!("{PREFIX}-{}-{id}", self.pid)
    }

    fn address(&self, id: u64) -> Ipv4Addr {
        // Node IDs are small and start at 1. The harness uses host number 254.
        subnet(self.pid, u8::try_from(id).unwrap_or(253))
    }

    /// Returns the harness's address on the bridge.
    pub(super) fn host(&self) -> String {
        subnet(self.pid, 254).to_string()
    }

    pub(super) fn addresses(&self, id: u64) -> (String, String) {
        let address = self.address(id);
        (format!("{address}:7101"), format!("{address}:7201"))
    }

    /// Identifies a connecting node by its source address.
    pub(super) fn peer_resolver(&self) -> Arc<PeerResolver> {
        let ids: Vec<_> = self.ids.iter().map(|id| (IpAddr::V4(self.address(*id)), *id)).collect();
        Arc::new(move |from, _| ids.iter().find(|(address, _)| *address == from.ip()).map(|(_, id)| *id))
    }

    /// Returns a `setpriv` command in the node's namespace. The caller appends its arguments.
    pub(super) fn enter(&self, id: u64) -> Command {
        let mut command = self.inside(id);
        command.arg("setpriv");
        command
    }

    fn inside(&self, id: u64) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name(id)));
        command
    }

    /// Destroys the node's TCP sockets, discarding unsent data.
    pub(super) fn destroy_sockets(&self, id: u64) -> Result<()> {
        let killed =
            self.inside(id).args(["ss", "--kill", "--tcp", "--all"]).output().context("ss (iproute2)")?;
        ensure!(killed.status.success(), "ss: {}", String::from_utf8_lossy(&killed.stderr));
        Ok(())
    }

    pub(super) fn apply(&mut self, conditions: &NetworkConditions) -> Result<()> {
        if self.conditions == *conditions {
            return Ok(());
        }
        for to in &self.ids {
            let mut rules = String::from("table inet chaos\ndelete table inet chaos\ntable inet chaos {\n");
            rules.push_str("chain in { type filter hook input priority 0;\n");
            for from in self.ids.iter().filter(|from| *from != to) {
                let address = self.address(*from);
                if conditions.cut.contains(&(*from, *to)) {
                    writeln!(rules, "ip saddr {address} drop")?;
                } else if conditions.loss_per_mille > 0 {
                    let lost = conditions.loss_per_mille;
                    writeln!(rules, "ip saddr {address} numgen random mod 1000 < {lost} drop")?;
                }
            }
            rules.push_str("}\n}\n");
            run_with_stdin(self.inside(*to).args(["nft", "-f", "-"]), &rules)?;
        }
        self.conditions = conditions.clone();
        Ok(())
    }
}

/// Returns an address in a subnet derived from the process ID, to separate concurrent harnesses.
fn subnet(pid: u32, host: u8) -> Ipv4Addr {
    let [.., high, low] = pid.to_be_bytes();
    Ipv4Addr::new(10, 64 + high % 64, low, host)
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for id in &self.ids {
            // Delete the link explicitly: unsent data keeps the namespace, and therefore its link, alive.
            drop(Command::new("ip").args(["link", "del", &format!("rfc{}n{id}", self.pid)]).output());
            drop(Command::new("ip").args(["netns", "del", &self.name(*id)]).output());
        }
        drop(Command::new("ip").args(["link", "del", &format!("rfc{}b", self.pid)]).output());
    }
}
