//! `ringfence gateway init`
use super::{text::preset_help, tools::until_signal};
use crate::shared::{
    failure::Failure,
    input::{
        flags::duration_ms,
        openapi::{self, Depth},
    },
    output, published_routes,
};
use clap::Args;
use ringfence_gateway::{DraftOptions, McpDraftOptions, Preset, draft_mcp};
use ringfence_protocol::Name;
use std::path::PathBuf;

/// Print the configuration of an upstream, from a preset or as a draft for a guarded service, an OpenAPI document or an MCP server.
///
/// In a draft, comments flag what the document or the server does not state. With --mcp, the server is started or
/// contacted to list its tools, and no tool is called.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("source").required(true).args(["preset", "guarded", "openapi", "mcp"])))]
#[command(group(clap::ArgGroup::new("server").args(["command", "upstream_url"])))]
pub(super) struct InitArgs {
    #[arg(long, help = preset_help(), value_name = "PRESET", conflicts_with_all = ["openapi", "path", "tag"])]
    preset: Option<Preset>,
    /// Also print the preset's routes, to read or edit them.
    #[arg(long, conflicts_with_all = ["openapi", "mcp"])]
    routes: bool,
    /// Also write the preset's starter policy to this YAML file, or add its rules at the end of the file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["openapi", "mcp"])]
    policy: Option<PathBuf>,
    /// Derive the routes from the guard of the service at --upstream-url.
    #[arg(long, requires = "upstream_url", conflicts_with_all = ["routes", "policy", "tag", "start_timeout_ms"])]
    guarded: bool,
    /// OpenAPI 2 or 3 document, YAML or JSON. It may refer to other local files.
    #[arg(long, value_name = "FILE")]
    openapi: Option<PathBuf>,
    /// List the tools of an MCP server: the command after `--`, or the one at --upstream-url.
    #[arg(long, requires = "server", conflicts_with_all = ["path", "tag"])]
    mcp: bool,
    /// Name of the upstream, and first segment of its paths and resources. Default: one that suits the preset,
    /// `tools` with --mcp, or `api`.
    #[arg(long)]
    name: Option<Name>,
    /// Base URL of the API, or endpoint of the MCP server. Default: the preset's usual one, or the document's first server.
    #[arg(long, value_name = "URL")]
    upstream_url: Option<String>,
    /// Include this path and those below it. `*` matches one segment, or the rest of one. May be repeated.
    #[arg(long, value_name = "PATH")]
    path: Vec<String>,
    /// Include the operations with this tag. May be repeated. Default: without --path, all operations.
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Variable for the MCP server's command, which inherits only PATH. May be repeated.
    #[arg(long, value_name = "NAME=TEXT", value_parser = variable, conflicts_with_all = ["preset", "openapi", "upstream_url"])]
    env: Vec<(String, String)>,
    /// Variable for the MCP server's command whose value is a secret in a file. May be repeated.
    #[arg(long, value_name = "NAME=FILE", value_parser = variable, conflicts_with_all = ["preset", "openapi", "upstream_url"])]
    secret_file: Vec<(String, String)>,
    /// File that contains the bearer token for the MCP server or the guarded service at --upstream-url.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["preset", "openapi", "command"])]
    token_file: Option<String>,
    /// Time in which the MCP server must start and list its tools. Default: 30 s.
    #[arg(long = "start-timeout", value_name = "DURATION", value_parser = duration_ms, conflicts_with_all = ["preset", "openapi"])]
    start_timeout_ms: Option<u64>,
    /// The MCP server's command and its arguments, after `--`.
    #[arg(last = true, conflicts_with_all = ["preset", "openapi"])]
    command: Vec<String>,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write the variable's name, `=` and its value or file")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) async fn run(args: &InitArgs) -> Result<String, Failure> {
    let (name, url) = (args.name.as_ref().map(Name::as_str), args.upstream_url.as_deref());
    if let Some(preset) = args.preset {
        let name = name.unwrap_or(preset.default_name());
        let configuration = preset.configuration(name, url, args.routes).map_err(Failure::Usage)?;
        args.policy.iter().try_for_each(|file| {
            crate::access::policy::file::add_rules(file, &preset.starter_policy(name))
        })?;
        return Ok(configuration);
    }
    if args.mcp {
        let InitArgs { command, env, secret_file: secret_files, token_file, .. } = args;
        let (name, token_file) = (name.unwrap_or("tools"), token_file.as_deref());
        return until_signal(draft_mcp(&McpDraftOptions {
            name,
            command,
            env,
            secret_files,
            url,
            token_file,
            start_timeout_ms: args.start_timeout_ms,
        }))
        .await;
    }

    let (source, document) = match (&args.openapi, url) {
        (Some(file), _) => (file.display().to_string(), openapi::read(file, Depth::Details)?),
        (None, url) => {
            let url = url.expect("--guarded requires it");
            let token_file = args.token_file.as_deref();
            let published = published_routes::fetch(url, token_file).await?;
            let document = ringfence_gateway::from_discovery(&published, token_file);
            (url.to_owned(), document.map_err(|error| Failure::local(url, error))?)
        }
    };
    let options = DraftOptions { name: name.unwrap_or("api"), url, paths: &args.path, tags: &args.tag };
    let text =
        ringfence_gateway::draft(&document, &options).map_err(|error| Failure::local(&source, error))?;
    for route in text.lines().filter_map(|line| line.strip_prefix(ringfence_gateway::LEFT_OUT)) {
        output::note(&format!("warning: left out {}", output::escape(route)));
    }
    Ok(text)
}

/// Leaves out the listener if the output is appended to a configuration, where it would belong to the last table.
pub(super) fn for_output(text: &str) -> String {
    let is_filled = |file: rustix::fs::Stat| {
        rustix::fs::FileType::from_raw_mode(file.st_mode).is_file() && file.st_size > 0
    };
    // The file may have only a heading so far. Not every system can open it again.
    let has_listener =
        || ringfence_input::file::read_config("/dev/stdout").map_or(true, |old| old.contains("listen"));
    if rustix::fs::fstat(std::io::stdout()).is_ok_and(is_filled) && has_listener() {
        text.replacen(ringfence_gateway::LISTENER, "", 1)
    } else {
        text.to_owned()
    }
}
