//! The layout of the help: commands grouped by task, and global options only where they apply.
use clap::{Arg, Command};
use ringfence_cli::shared::connection;
use std::fmt::Write;

const MODEL: &str = "A job holds a lease on resources and writes in steps. Each attempt is a run.
The guard or the gateway checks each write, and rules can require approval.

Start from what you have:
  An unchanged command   Run it with `ringfence exec`
  A worker or an agent   Give it a job with `ringfence job assign`, or `assign_job` in an SDK
  One function           Wrap it with `once` in the Python or TypeScript SDK
  A service              Add the guard library, and `protect` its tables";

const GROUPS: [(&str, &[&str]); 7] = [
    ("Protect writes", &["exec", "job", "gateway"]),
    ("Run locally", &["demo", "demo-target", "up", "down", "ui"]),
    ("Inspect and coordinate", &["why", "run", "lease", "op", "plan", "resource", "watch", "mcp"]),
    ("Check a service", &["collide", "adoption"]),
    ("Control access and audit", &["freeze", "unfreeze", "approval", "policy", "token", "tenant", "audit"]),
    ("Operate a cluster", &["serve", "cluster", "doctor", "health"]),
    ("Set up the shell", &["completions", "man"]),
];

/// Commands that ignore the connection options.
const WITHOUT_CONNECTION: [&str; 20] = [
    "adoption",
    "audit decrypt",
    "audit keygen",
    "audit verify",
    "cluster certs",
    "cluster init",
    "cluster issue",
    "cluster keygen",
    "cluster restore",
    "completions",
    "demo",
    "gateway add",
    "gateway check",
    "gateway init",
    "gateway remove",
    "man",
    "policy check",
    "resource id",
    "serve",
    "up",
];

/// Commands that ignore `--output`.
const WITHOUT_OUTPUT: [&str; 13] = [
    "completions",
    "demo",
    "demo-target",
    "down",
    "exec",
    "gateway add",
    "gateway init",
    "gateway remove",
    "health",
    "man",
    "mcp",
    "serve",
    "up",
];

pub(super) const OUTPUT_HEADING: &str = "Output options";

/// Applies the layout to the root command.
pub(super) fn arrange(mut root: Command) -> Command {
    for (heading, commands) in
        [(connection::HEADING, &WITHOUT_CONNECTION[..]), (OUTPUT_HEADING, &WITHOUT_OUTPUT)]
    {
        let options = root.get_arguments().filter(|option| option.get_help_heading() == Some(heading));
        // A subcommand's own option replaces the global one. It is hidden and not removed, because scripts pass it.
        let hidden: Vec<Arg> = options.map(|option| option.clone().hide(true)).collect();
        root = add_options(root, "", commands, &hidden);
    }
    // clap lists subcommands under one heading only, so the template has its own list.
    let list = command_list(&root);
    root.help_template(format!(
        "{{about}}\n\n{MODEL}\n\n{{usage-heading}} {{usage}}\n{list}\nOptions:\n{{options}}{{after-help}}"
    ))
}

/// Adds `options` to each subcommand whose full name is in `commands`.
fn add_options(command: Command, parent: &str, commands: &[&str], options: &[Arg]) -> Command {
    command.mut_subcommands(|subcommand| {
        let name = format!("{parent}{}", subcommand.get_name());
        if commands.contains(&name.as_str()) {
            subcommand.args(options)
        } else {
            add_options(subcommand, &format!("{name} "), commands, options)
        }
    })
}

fn command_list(root: &Command) -> String {
    let mut list = String::new();
    // Writing to a `String` cannot fail.
    for (heading, names) in GROUPS {
        writeln!(list, "\n{heading}:").ok();
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            writeln!(
                list,
                "  {:<12} {}",
                command.get_name(),
                command.get_about().cloned().unwrap_or_default()
            )
            .ok();
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, definition};
    use clap::FromArgMatches;

    fn help(command: &str) -> String {
        let arguments = ["ringfence"].into_iter().chain(command.split_whitespace()).chain(["--help"]);
        let error = definition().try_get_matches_from(arguments).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{error}");
        error.to_string()
    }

    #[test]
    fn the_overview_lists_every_command_once() {
        let (root, overview) = (definition(), help(""));
        for command in root.get_subcommands() {
            let count = overview
                .lines()
                .filter(|line| line.starts_with(&format!("  {} ", command.get_name())))
                .count();
            assert_eq!(count, usize::from(!command.is_hide_set()), "{}", command.get_name());
        }
    }

    #[test]
    fn the_overview_lists_the_service_of_the_tutorial() {
        assert!(help("").contains("\n  demo-target "));
    }

    #[test]
    fn a_page_shows_only_the_global_options_that_apply() {
        for command in WITHOUT_CONNECTION {
            assert!(!help(command).contains("--cluster-dir <"), "{command}");
        }
        assert!(!help("completions").contains("--output"));
        assert!(help("policy check").contains("--output"));
        assert!(help("policy put").contains("--cluster-dir <"));
    }

    #[test]
    fn hidden_options_are_still_accepted() {
        for line in [
            "ringfence --url http://a.test --output json completions bash",
            "ringfence completions bash --url http://a.test --output json",
        ] {
            let cli =
                Cli::from_arg_matches(&definition().try_get_matches_from(line.split(' ')).unwrap()).unwrap();
            assert_eq!(cli.target.url, ["http://a.test"]);
        }
    }
}
