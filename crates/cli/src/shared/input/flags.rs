//! Rules for all flags and their environment variables, applied by type so that a new flag cannot miss them.
use super::values::explained;
use crate::shared::{advice::Options, output};
use clap::{
    Arg, Command, FromArgMatches,
    builder::{PathBufValueParser, TypedValueParser},
};
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, ResourceId, Role, RunId, Scope, TokenId,
    api::{ApprovalState, Authority, LeaseState, RunState},
    scope::ResourceError,
};
use std::{
    any::TypeId,
    env,
    path::{Path, PathBuf},
    process::ExitCode,
    str::FromStr,
};

pub use ringfence_client::settings::bare_token as token;

/// Parses the command line. On an error or `--help`, prints the message and returns the exit code.
pub fn parse<T: FromArgMatches>(definition: Command) -> Result<T, ExitCode> {
    let mut command = command(definition);
    let matches = command.try_get_matches_from_mut(env::args_os());
    matches
        .and_then(|matches| {
            Options::record(&command, &matches);
            T::from_arg_matches(&matches)
        })
        .map_err(|error| {
            if error.use_stderr() {
                output::note(error.to_string().trim_end());
                ExitCode::from(2)
            } else {
                error.print().ok();
                ExitCode::SUCCESS
            }
        })
}

/// Returns the command-line definition with these rules applied.
pub fn command(definition: Command) -> Command {
    definition.mut_args(adapt).mut_subcommands(command)
}

fn adapt(mut arg: Arg) -> Arg {
    // Templates render an unset value as an empty variable.
    if arg.get_env().is_some_and(|name| env::var(name).is_ok_and(|value| value.trim().is_empty())) {
        arg = arg.env(None);
    }
    let kind = arg.get_value_parser().type_id();
    let parsers: [(TypeId, clap::builder::ValueParser); _] = [
        (TypeId::of::<RunId>(), trimmed::<RunId>.into()),
        (TypeId::of::<LeaseId>(), trimmed::<LeaseId>.into()),
        (TypeId::of::<OperationId>(), trimmed::<OperationId>.into()),
        (TypeId::of::<ApprovalId>(), trimmed::<ApprovalId>.into()),
        (TypeId::of::<TokenId>(), trimmed::<TokenId>.into()),
        (TypeId::of::<PathBuf>(), PathBufValueParser::new().try_map(|value| path(&value)).into()),
        (TypeId::of::<Scope>(), without_mode::<Scope>.into()),
        (TypeId::of::<ResourceId>(), without_mode::<ResourceId>.into()),
        (TypeId::of::<Role>(), any_case::<Role>.into()),
        (TypeId::of::<Authority>(), any_case::<Authority>.into()),
        (TypeId::of::<LeaseState>(), any_case::<LeaseState>.into()),
        (TypeId::of::<RunState>(), any_case::<RunState>.into()),
        (TypeId::of::<ApprovalState>(), any_case::<ApprovalState>.into()),
    ];
    match parsers.into_iter().find(|(known, _)| kind == *known) {
        Some((_, parser)) => arg.value_parser(parser),
        None if arg.get_action().takes_values() => arg.ignore_case(true),
        None => arg,
    }
}

/// An environment file with Windows line endings leaves a `\r` after each value.
fn path(value: &Path) -> std::io::Result<PathBuf> {
    let trimmed = value.to_str().filter(|_| !value.exists()).map_or(value, |text| Path::new(text.trim()));
    ringfence_input::file::resolve(Path::new(""), trimmed)
}

fn without_mode<T: FromStr<Err = ResourceError>>(text: &str) -> Result<T, String> {
    if matches!(text, "*" | "**" | "/**") {
        return Err(
            "a scope starts with a name, as in `notes/**`; for every resource, omit the option".to_owned()
        );
    }
    super::scope::note_mode_suffix(text);
    if text.contains("://") {
        return explained(text).map_err(|error| format!("{error}. Behind a gateway, an ID starts with the upstream's name instead of a URL, as in `code/acme/app/**` or `files/BUCKET/**`"));
    }
    explained(text)
}

/// Normalizes the spelling of a fixed choice, such as `Awaiting-Approval`.
pub(crate) fn keyword(text: &str) -> String {
    text.trim().to_ascii_lowercase().replace('-', "_").replace("cancelled", "canceled")
}

fn trimmed<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

pub(crate) fn any_case<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, serde_json::Error> {
    serde_json::from_value(keyword(text).into())
}

/// Parses a duration with its unit, such as `30s`, into milliseconds.
pub(crate) fn duration_ms(text: &str) -> Result<u64, &'static str> {
    // humantime reads `5M` as five months.
    humantime::parse_duration(text.trim())
        .ok()
        .filter(|duration| !text.contains('M') && duration.subsec_nanos().is_multiple_of(1_000_000))
        .and_then(|duration| duration.as_millis().try_into().ok())
        .ok_or("expected a duration with its unit, such as 500ms, 30s, 5m or 1h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_its_unit() {
        for (text, expected_ms) in [("0", 0), ("500ms", 500), ("30s", 30_000), ("1h 5m", 3_900_000)] {
            assert_eq!(duration_ms(text), Ok(expected_ms), "{text}");
        }
        for text in ["30", "", "soon", "-5s", "5M", "1500us"] {
            assert!(duration_ms(text).is_err(), "{text}");
        }
    }
}
