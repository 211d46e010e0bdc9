//! The user's SSH settings, and the wrapper that reports a push which no rewrite has caught.
use super::{
    config::{self, Setting},
    quoted,
    remote::SSH_HOSTS,
};
use crate::{
    Error,
    environment::{Variable, set},
    workspace::{SSH_WRAPPER, Workspace},
};
use ringfence_input::file::read_config;
use rustix::fs::{Access, Mode, access, chmod};
use std::{
    collections::BTreeMap,
    env,
    process::{Command, Stdio},
};

const COMMAND: &str = "GIT_SSH_COMMAND";
const PROGRAM: &str = "GIT_SSH";

fn command(settings: &[Setting]) -> String {
    let configured = || config::last(settings, "core.sshcommand").map(str::to_owned);
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    variable(COMMAND)
        .or_else(configured)
        .unwrap_or_else(|| quoted(variable(PROGRAM).as_deref().unwrap_or("ssh")))
}

/// Returns the name to which git's SSH command would connect for a host. This makes no connection.
pub(super) fn resolve(host: &str, settings: &[Setting]) -> String {
    let output = Command::new("sh")
        .args(["-c", &format!("{} -G \"$0\"", command(settings)), host])
        .stdin(Stdio::null())
        .output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let name = text
        .lines()
        .find_map(|line| line.strip_prefix("hostname "))
        .filter(|name| !name.eq_ignore_ascii_case(host));
    name.map(str::to_owned).or_else(|| aliases().remove(host)).unwrap_or_else(|| host.to_owned())
}

/// Returns the plain aliases in `~/.ssh/config`, each with its host name.
pub(super) fn aliases() -> BTreeMap<String, String> {
    let text =
        env::home_dir().and_then(|home| read_config(home.join(".ssh/config")).ok()).unwrap_or_default();
    let (mut aliases, mut names) = (BTreeMap::new(), Vec::new());

    for line in text.lines() {
        let mut words = line
            .split([' ', '\t', '=', '"'])
            .filter(|word| !word.is_empty())
            .take_while(|word| !word.starts_with('#'));
        match words.next().unwrap_or_default().to_ascii_lowercase().as_str() {
            "host" => names = words.filter(|name| !name.contains(['*', '?', '!'])).collect(),
            "match" => names.clear(),
            "hostname" if let Some(host) = words.next() => {
                for name in &names {
                    aliases.entry((*name).to_owned()).or_insert_with(|| host.replace("%h", name));
                }
            }
            _ => {}
        }
    }
    aliases
}

/// Puts the wrapper around the user's own command. Git could not tell that it wraps `plink`, which takes other options.
pub(super) fn wrapper<'a>(
    hosts: impl Iterator<Item = &'a str>,
    settings: &[Setting],
    workspace: &Workspace,
) -> Result<Option<Variable>, Error> {
    if command(settings).to_ascii_lowercase().contains("plink") {
        return Ok(None);
    }
    let mut hosts: Vec<_> = hosts.collect();
    hosts.extend(
        SSH_HOSTS.iter().filter(|(_, web)| hosts.contains(web)).map(|(own, _)| *own).collect::<Vec<_>>(),
    );

    let write = |ssh: &str| {
        let (hosts, ssh) = (quoted(&hosts.join(" ").to_ascii_lowercase()), quoted(ssh));
        workspace.write(
            SSH_WRAPPER,
            format!("#!/bin/sh\nprotected={hosts} ssh={ssh}\n{}", include_str!("wrapper.sh")),
        )
    };
    if let Some(inherited) = workspace.inherited(COMMAND) {
        let script = write(&inherited.to_string_lossy())?;
        return Ok(Some(set(COMMAND, format!("sh {}", quoted(&script.to_string_lossy())))));
    }

    // Git prefers a `core.sshCommand` from any source to this variable, and hides some of those sources from a wrapper.
    // Such a command reaches the wrapper through the shim for `ssh`.
    let program = workspace.inherited(PROGRAM).unwrap_or_else(|| "ssh".into());
    let script = write(&quoted(&program.to_string_lossy()))?;
    let can_run = chmod(&script, Mode::RWXU).and_then(|()| access(&script, Access::EXEC_OK)).is_ok();
    Ok(can_run.then(|| set(PROGRAM, script)))
}
