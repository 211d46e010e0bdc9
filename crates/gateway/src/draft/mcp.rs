//! A first configuration from the tools that an MCP server lists. Its annotations are claims, and only inform guesses.
use super::guess;
use crate::{
    config::{NO_READ_TOOL, is_tool_name},
    syntax::{
        mcp::Definition,
        verbs::{is_verb, names_a_change, names_a_read, words},
    },
};
use serde_json::Value;
use toml::Value as Toml;

const HEADER: &str = "# Draft. Delete the tools that agents must not use: a tool that is not listed here is hidden and refused.
# Review each comment that marks a guess, correct the line below it if necessary, and then delete the comment.
listen = \"127.0.0.1:7300\"
";

/// Tools with these words show which objects exist, rather than their content.
const LISTINGS: &str = "find glob info list ls search stat tree";
const ENVIRONMENT: &str = "env environ environment printenv";
const PATH_ARGUMENTS: [&str; 5] = ["path", "paths", "file_path", "filePath", "filename"];
const MAX_COMMENT_CHARS: usize = 108;

/// The server to draft a configuration for.
#[derive(Debug, Default)]
pub struct McpDraftOptions<'a> {
    /// The name of the upstream.
    pub name: &'a str,
    /// The program and its arguments, unless there is a `url`.
    pub command: &'a [String],
    /// The program's variables and their values.
    pub env: &'a [(String, String)],
    /// The program's secret variables and their files.
    pub secret_files: &'a [(String, String)],
    /// The Streamable HTTP endpoint.
    pub url: Option<&'a str>,
    /// The file that contains the bearer token for `url`.
    pub token_file: Option<&'a str>,
    /// The time in which the server must start, in milliseconds.
    pub start_timeout_ms: Option<u64>,
}

fn key(name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_bare && !name.is_empty() { name.to_owned() } else { Toml::from(name).to_string() }
}

/// Returns the start of a server's text as one line that a terminal shows as it is.
fn excerpt(text: &str) -> String {
    let words: Vec<_> = text.split_whitespace().take(MAX_COMMENT_CHARS).collect();
    let visible = |character: char| {
        if character.is_alphanumeric() || matches!(character, ' '..='~') { character } else { '?' }
    };
    words.join(" ").chars().take(MAX_COMMENT_CHARS).map(visible).collect()
}

impl McpDraftOptions<'_> {
    /// Returns the configuration without its tools.
    pub(crate) fn head(&self) -> String {
        let mut text = format!("{HEADER}\n[upstreams.{}]\n", key(self.name));
        text += &match self.url {
            Some(url) => format!("mcp.url = {}\n", Toml::from(url)),
            None => format!("mcp.command = {}\n", Toml::from(self.command.to_vec())),
        };
        for (table, variables) in [("env", self.env), ("secret_files", self.secret_files)] {
            for (name, value) in variables {
                text += &format!("mcp.{table}.{} = {}\n", key(name), Toml::from(value.as_str()));
            }
        }
        text.extend(self.start_timeout_ms.map(|ms| format!("mcp.start_timeout_ms = {ms}\n")));
        if let Some(file) = self.token_file {
            text += &format!("auth = {{ type = \"bearer\", secret_file = {} }}\n", Toml::from(file));
        }
        text + &guess(
            "the server works on a call for at most a minute after the gateway has stopped waiting.",
            "settle_ms = 60000",
        )
    }
}

/// Returns the pointers to the arguments that name a file.
fn path_pointers(tool: &Definition) -> Vec<String> {
    let properties = &tool.input_schema()["properties"];
    let pair = ["source", "destination"];
    let is_move = pair.iter().all(|name| properties[name]["type"] == "string");
    let names = PATH_ARGUMENTS.into_iter().chain(pair.into_iter().filter(|_| is_move));
    let pointer =
        |name: &str| match (properties[name]["type"].as_str()?, properties[name]["items"]["type"].as_str()) {
            ("string", _) => Some(format!("/{name}")),
            ("array", Some("string")) => Some(format!("/{name}/*")),
            _ => None,
        };
    names.filter_map(pointer).collect()
}

fn settings(upstream: &str, tool: &Definition) -> String {
    let words = words(&tool.name);
    let has = |verbs: &str| words.iter().any(|word| is_verb(verbs, word));
    let claims_read = tool.pinned["annotations"]["readOnlyHint"] == Value::Bool(true);
    let is_read = claims_read && !names_a_change(&tool.name);
    // Without a path, a search may be the only way to read content.
    let is_listing = is_read && has(LISTINGS) && !path_pointers(tool).is_empty();
    // Two paths can name one file, so one resource orders all writes.
    let mut text = format!("resource = \"{upstream}/all\"\n");
    let also = path_pointers(tool).into_iter().filter(|_| !is_listing);
    let also: Vec<_> =
        also.map(|it| format!("{{ resource = \"{upstream}/paths/{{{it}}}\", optional = true }}")).collect();
    if !also.is_empty() {
        text += &format!("also = [{}]\n", also.join(", "));
    }
    if is_read {
        text += &guess(
            "the server says that this tool only reads. A read needs no lease or approval.",
            "kind = \"read\"",
        );
    }
    if !is_read
        && tool.pinned["annotations"]["readOnlyHint"] != false
        && (names_a_read(&tool.name) || !names_a_change(&tool.name))
    {
        text += &guess(
            "this tool writes, because the server does not say. If it only reads, enable the next line, or updates can be lost.",
            "# kind = \"read\"",
        );
    }
    if is_listing {
        text += &guess(
            "this tool lists files without their content, so it does not count as reading them.",
            "stale_check = false",
        );
    }
    text + &format!("digest = \"{}\"\n", tool.digest)
}

/// Returns the table of each tool.
pub(crate) fn draft_tools<'a>(upstream: &str, tools: impl Iterator<Item = &'a Definition>) -> String {
    let table = |tool: &Definition| {
        if !is_tool_name(&tool.name) {
            return format!("\n# Left out, because its name is not supported: {}\n", excerpt(&tool.name));
        }
        let description =
            tool.description().map(|text| format!("# About: {}\n", excerpt(text))).unwrap_or_default();
        let table =
            format!("[upstreams.{}.tools.{}]\n{}", key(upstream), key(&tool.name), settings(upstream, tool));
        let reason = if tool.needs_task() {
            "it runs only as a task, which the gateway does not support"
        } else if words(&tool.name).iter().any(|word| is_verb(ENVIRONMENT, word)) {
            "it may return the server's environment"
        } else {
            return format!("\n{description}{table}");
        };
        let disabled = table.lines().filter(|line| !line.starts_with('#')).map(|line| format!("# {line}\n"));
        format!("\n{description}# Left out, because {reason}.\n{}", disabled.collect::<String>())
    };
    let tables: Vec<_> = tools.map(table).collect();
    let reads = |table: &String| table.contains("\nkind = \"read\"") && !table.contains("\nstale_check");
    let warning =
        if tables.iter().any(reads) { String::new() } else { format!("\n# Warning: {NO_READ_TOOL}.\n") };
    warning + &tables.concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Config, syntax::mcp::Object};
    use serde_json::json;
    use std::path::Path;

    #[test]
    fn only_a_listing_of_files_does_not_count_as_a_read() {
        for (name, argument, counts) in [("search_nodes", "query", true), ("search_files", "path", false)] {
            let schema = json!({"properties": {argument: {"type": "string"}}});
            let tool = json!({"name": name, "annotations": {"readOnlyHint": true}, "inputSchema": schema});
            let text = settings("notes", &Definition::new(Object::parse(tool.to_string()).unwrap()).unwrap());
            assert_eq!(!text.contains("stale_check = false"), counts, "{text}");
        }
    }

    #[test]
    fn a_server_cannot_write_settings_or_make_a_write_pass_for_a_read() {
        let read_only = json!({"readOnlyHint": true});
        let tools = [
            json!({"name": "write_file", "annotations": read_only, "description": "a\n[upstreams.x]\u{1b}[2J"}),
            json!({"name": "read.file", "annotations": read_only}),
            json!({"name": "get-env", "annotations": read_only}),
            json!({"name": "a\"]\nkind = \"read"}),
        ];
        let tools = tools.map(|tool| Definition::new(Object::parse(tool.to_string()).unwrap()).unwrap());
        let options =
            McpDraftOptions { name: "notes", command: &["server".into()], ..McpDraftOptions::default() };
        let text = options.head() + &draft_tools("notes", tools.iter());
        let config = Config::from_toml(&text, Path::new("")).unwrap();
        let routes =
            config.upstreams["notes"].routes.iter().map(|it| (it.tool.as_deref().unwrap(), it.is_read()));
        assert_eq!(routes.collect::<Vec<_>>(), [("read.file", true), ("write_file", false)]);
        assert!(config.upstreams.len() == 1 && !text.contains('\u{1b}'), "{text}");
    }
}
