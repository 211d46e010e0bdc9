//! The keys of an MCP upstream, and the routes that its tools become.
use super::{Also, Auth, ConfigError, Kind, Mode, Route, Upstream, Versioning, validate::ensure};
use ringfence_input::file::resolve;
use ringfence_protocol::Action;
use serde::{Deserialize, Deserializer, de::Error};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

/// Hosts give up on a call after a minute.
const DEFAULT_REPLY_MS: u64 = 50_000;
/// Shorter than that, so that the model learns why a server did not respond.
const DEFAULT_TIMEOUT_MS: u64 = 45_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Mcp {
    /// Program and arguments of a server on standard I/O. No shell interprets them. Set either this or `url`.
    #[serde(deserialize_with = "words")]
    pub(crate) command: Vec<String>,
    /// Endpoint of a server on Streamable HTTP. It can use the upstream's `ca_file`, and any `auth` except `ssh_key`.
    pub(crate) url: Option<String>,
    /// The program's environment variables. It inherits only `PATH`.
    pub(crate) env: BTreeMap<String, String>,
    /// Further variables, each with the file that contains its value. These values are masked in responses.
    pub(crate) secret_files: BTreeMap<String, PathBuf>,
    /// Working directory of the program. A relative program path with a slash starts there. Default: that of the
    /// configuration.
    pub(crate) directory: Option<PathBuf>,
    /// Rejects a write without the argument `slot`.
    pub(crate) require_slot: bool,
    /// Texts of errors with which a tool refuses a call before it has any effect, such as `Input validation error`. An
    /// equal call then runs again, and a job can finish without that write.
    #[serde(deserialize_with = "texts")]
    pub(crate) refusals: Vec<String>,
    /// Time after which an unfinished write returns a result that tells the model to call again: 2,000 to 3,600,000.
    /// Keep it below the host's timeout. Default: 50,000.
    pub(crate) reply_ms: Option<u64>,
    /// Gives each run its own session, or its own copy of the program. Set `false` only if the server keeps no state for
    /// its client, such as a selected project. Default: `true`.
    per_run: Option<bool>,
    /// Maximum number of those at each replica: 1 to 100,000. For a further run, the longest-idle program is stopped.
    /// Without one, its calls get `busy`. Default: 10,000 sessions, or 32 programs.
    max_sessions: Option<usize>,
    /// Time in which the server must start and list its tools: 1,000 to 600,000. Default: 30,000.
    start_timeout_ms: Option<u64>,
}

fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    if texts.iter().any(|text| text.trim().is_empty()) {
        return Err(D::Error::custom(
            "a blank text would match every error; quote a part of the tool's message",
        ));
    }
    Ok(texts)
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tool {
    /// Template of the resource ID, in which `{/pointer}` is an argument. `.` and `..` in a value are resolved as text,
    /// and a value that climbs above its start is rejected. So is an empty value in a write. Required.
    resource: String,
    /// The action that leases and policies see. The default has `.` for `/`, and is cut to 64 characters. Default: the
    /// tool's name, or `read`.
    action: Option<Action>,
    /// Whether the tool reads or writes. The gateway ignores the server's annotations. Default: `write`.
    pub(super) kind: Option<Kind>,
    /// The accepted definition, as `ringfence gateway tools` prints it. Default: the first that the process sees.
    pub(crate) digest: Option<String>,
    /// The read tools on whose results a write builds, such as `["read_query"]`. Default: all that the run has used on
    /// its resources.
    pub(crate) reads: Option<Vec<String>>,
    /// Further objects that a call names.
    #[serde(default)]
    also: Vec<Also>,
    /// As for a route.
    #[serde(default)]
    creates: bool,
    /// As for a route.
    #[serde(default)]
    repeatable: bool,
    /// As for a route. Default: that of the upstream.
    settle_ms: Option<u64>,
    /// How long the gateway waits for the server's response: 100 to 3,600,000. Default: that of the upstream.
    timeout_ms: Option<u64>,
    /// For a write, whether it is checked against the run's reads. For a read, whether it counts as one. Default:
    /// `true`, except with `creates`.
    stale_check: Option<bool>,
    /// As for a route, except that `source` cannot be `header`. Default: that of the upstream.
    version: Option<Versioning>,
    /// As for a route.
    business_key: Option<String>,
    /// As for a route, with the call's arguments as the body.
    show: Option<Vec<String>>,
    /// As for a route, with the call's arguments as the body.
    #[serde(default)]
    hide: Vec<String>,
}

/// Whether a name can be a key of `tools`.
pub(crate) fn is_tool_name(name: &str) -> bool {
    (1..=128).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte))
        && name.split('/').all(|segment| !segment.trim_matches('.').is_empty())
}

/// An action has at most 64 characters, and no slash.
fn action_of(tool: &str) -> Option<Action> {
    format!("{:.64}", tool.replace('/', ".")).parse().ok()
}

fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Vec::deserialize(deserializer).map_err(|_| {
        D::Error::custom(r#"`mcp.command` must be a list of strings, such as ["server", "--flag"]"#)
    })
}

impl Tool {
    fn route(self, name: &str) -> Result<Route, ConfigError> {
        ensure(
            is_tool_name(name),
            "the name of a tool must have 1 to 128 letters, digits, `-`, `_`, `.`, `:` or `/`",
        )?;
        let is_digest = |digest: &str| {
            digest.strip_prefix("sha256:").is_some_and(|hex| {
                hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            })
        };
        ensure(
            self.digest.as_deref().is_none_or(is_digest),
            "`digest` must be `sha256:` and 64 hexadecimal digits; copy it from `ringfence gateway tools`",
        )?;
        Ok(Route {
            method: "POST".into(),
            path: format!("/tools/{name}"),
            tool: Some(name.to_owned()),
            resource: self.resource,
            action: self.action.or_else(|| action_of(name).filter(|_| self.kind != Some(Kind::Read))),
            kind: Some(self.kind.unwrap_or_default()),
            stale_check: Some(self.stale_check.unwrap_or(!self.creates)),
            also: self.also,
            creates: self.creates,
            repeatable: self.repeatable,
            settle_ms: self.settle_ms,
            timeout_ms: self.timeout_ms,
            version: self.version,
            business_key: self.business_key,
            show: self.show,
            hide: self.hide,
            ..Route::default()
        })
    }
}

impl Mcp {
    pub(crate) fn reply_limit(&self) -> Duration {
        Duration::from_millis(self.reply_ms.unwrap_or(DEFAULT_REPLY_MS))
    }

    pub(crate) fn start_timeout(&self) -> Duration {
        Duration::from_millis(self.start_timeout_ms.unwrap_or(30_000))
    }

    /// Returns the limit of the sessions of runs, or `None` if they all share one.
    pub(crate) fn session_limit(&self) -> Option<usize> {
        let default = if self.url.is_some() { 10_000 } else { 32 };
        self.per_run.unwrap_or(true).then(|| self.max_sessions.unwrap_or(default))
    }

    fn check(&self) -> Result<(), ConfigError> {
        ensure(
            self.start_timeout_ms.is_none_or(|ms| (1000..=600_000).contains(&ms)),
            "`mcp.start_timeout_ms` must be from 1000 to 600000",
        )?;
        ensure(
            self.max_sessions.is_none_or(|count| (1..=100_000).contains(&count)),
            "`mcp.max_sessions` must be from 1 to 100000",
        )?;
        ensure(
            self.max_sessions.is_none() || self.session_limit().is_some(),
            "`mcp.max_sessions` limits the sessions of runs; remove it, or remove `mcp.per_run = false`",
        )?;
        ensure(self.command.is_empty() == self.url.is_some(), "set either `mcp.command` or `mcp.url`")?;
        ensure(
            self.reply_ms.is_none_or(|ms| (2000..=3_600_000).contains(&ms)),
            "`mcp.reply_ms` must be from 2000 to 3600000",
        )?;
        if let Some(url) = &self.url {
            let authority = url.parse::<http::Uri>().ok().and_then(|url| {
                url.authority().cloned().filter(|_| matches!(url.scheme_str(), Some("http" | "https")))
            });
            ensure(
                authority
                    .is_some_and(|it| !it.as_str().contains('@') && super::validate::has_valid_port(&it))
                    && !url.contains('#'),
                "`mcp.url` must be http(s)://host[:port][/path] without credentials; put those in `auth`",
            )?;
            return ensure(
                self.env.is_empty() && self.secret_files.is_empty() && self.directory.is_none(),
                "`mcp.env`, `mcp.secret_files` and `mcp.directory` describe a program; with `mcp.url`, use `auth`",
            );
        }
        ensure(
            !self.command[0].is_empty()
                && !self.command.iter().chain(self.env.values()).any(|it| it.contains('\0')),
            "`mcp.command` must start with a program, and neither it nor `mcp.env` can contain NUL",
        )?;
        for name in self.env.keys().chain(self.secret_files.keys()) {
            let is_twice = self.env.contains_key(name) && self.secret_files.contains_key(name);
            ensure(
                !(name.is_empty() || name.contains(['=', '\0']) || is_twice),
                &format!(
                    "{name:?} must be a variable name that is in only one of `mcp.env` and `mcp.secret_files`"
                ),
            )?;
        }
        Ok(())
    }

    /// Makes the directory and a program with a slash absolute, because the child starts elsewhere.
    fn resolve_paths(&mut self, base: &Path) -> Result<(), ConfigError> {
        let Some(program) = self.command.first_mut() else { return Ok(()) };
        let directory = resolve(
            &std::path::absolute(base.join("."))?,
            self.directory.as_deref().unwrap_or(Path::new("")),
        )?;
        ensure(
            directory.is_dir(),
            &format!("`mcp.directory` ({}) is not a directory; create it", directory.display()),
        )?;
        if program.contains('/') {
            *program = resolve(&directory, Path::new(program))?.to_string_lossy().into_owned();
        }
        self.directory = Some(directory);
        Ok(())
    }
}

impl Upstream {
    /// Turns each tool into a route. `base` is the directory of the configuration.
    pub(super) fn apply_mcp(&mut self, base: &Path) -> Result<(), ConfigError> {
        let Some(mcp) = &mut self.mcp else {
            return ensure(self.tools.is_empty(), "`tools` needs `mcp.command` or `mcp.url`");
        };
        mcp.check()?;
        mcp.resolve_paths(base)?;
        let foreign = [
            ("url", !self.url.is_empty()),
            ("preset", self.preset.is_some()),
            ("routes", !self.routes.is_empty()),
            ("commands", !self.commands.is_empty()),
            ("free_form", self.free_form.is_some()),
            ("host_key", self.host_key.is_some()),
            ("hosts", !self.hosts.is_empty()),
            ("public_url", self.public_url.is_some()),
            ("headers", !self.headers.is_empty()),
            ("ignore_headers", !self.ignore_headers.is_empty()),
            ("key_header", self.key_header.is_some()),
            ("query", !self.query.is_empty()),
            ("guarded", self.guarded),
            ("idempotency", self.idempotency.is_some()),
            ("mode", self.mode == Some(Mode::Explicit)),
        ];
        if let Some((key, _)) = foreign.into_iter().find(|(_, is_used)| *is_used) {
            return Err(ConfigError::invalid(format!(
                "`{key}` does not apply to an upstream with `mcp`; remove it"
            )));
        }
        ensure(
            mcp.url.is_some() || (self.auth.is_none() && self.ca_file.is_none()),
            "`auth` and `ca_file` need `mcp.url`; give a program its secrets with `mcp.secret_files`",
        )?;
        ensure(!matches!(self.auth, Some(Auth::SshKey(_))), "the auth type `ssh_key` needs an ssh:// URL")?;
        self.mode = Some(Mode::Transparent);
        self.timeout_ms.get_or_insert(DEFAULT_TIMEOUT_MS);
        for (name, tool) in self.tools.clone() {
            self.routes.push(
                self.check_reads(&tool)
                    .and_then(|()| tool.route(&name))
                    .map_err(|error| error.within(format_args!("tools.{name}")))?,
            );
        }
        let mut versions = self.routes.iter().filter_map(|route| route.version.as_ref()).chain(&self.version);
        ensure(
            versions.all(|version| version.source != super::VersionSource::Header),
            "a tool call has no headers; remove `version.source`, or use \"body\" for an argument",
        )
    }

    fn check_reads(&self, tool: &Tool) -> Result<(), ConfigError> {
        let Some(reads) = &tool.reads else { return Ok(()) };
        ensure(
            tool.kind != Some(Kind::Read) && tool.stale_check.unwrap_or(!tool.creates),
            "`reads` narrows the stale check of a write tool; remove it from this tool",
        )?;
        ensure(!reads.is_empty(), "`reads` is empty; name a read tool, or set `stale_check = false`")?;
        reads.iter().try_for_each(|name| {
            ensure(
                self.tools.get(name).is_some_and(|read| read.kind == Some(Kind::Read) && read.stale_check != Some(false)),
                &format!("{name:?} in `reads` does not count as a read; list that tool with `kind = \"read\"` and without `stale_check = false`"),
            )
        })
    }

    pub(crate) fn tool_route(&self, name: &str) -> Option<&Route> {
        self.routes.iter().find(|route| route.tool.as_deref() == Some(name))
    }

    /// Returns the files whose content must not reach an agent.
    pub(crate) fn secret_files(&self) -> Vec<PathBuf> {
        let of_program = self.mcp.iter().flat_map(|mcp| mcp.secret_files.values().cloned());
        self.auth.iter().flat_map(Auth::secret_files).chain(of_program).collect()
    }
}
