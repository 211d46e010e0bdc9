//! The API's rejections in the terms of the command line: options instead of fields and headers.
use clap::{ArgMatches, Command, parser::ValueSource};
use ringfence_protocol::{ErrorCode, Problem};
use std::{collections::BTreeMap, sync::OnceLock};

/// The advice that replaces the API's own.
const ADVICE: &[(&[ErrorCode], &str)] = {
    use ErrorCode as E;
    &[
        (&[E::MalformedJson, E::InvalidField], "correct that value; --help describes the command's input"),
        (&[E::UnknownField], "correct or remove that field; if it is right, upgrade the nodes"),
        (
            &[E::IdempotencyKeyMissing, E::IdempotencyKeyInvalid],
            "give the action a key of 1 to 255 letters, digits or `._:-`",
        ),
        (&[E::InvalidPrecondition], "set --if-match to the version that `ringfence policy show` prints"),
        (&[E::Unauthenticated], "use a token of this cluster: check --token, RINGFENCE_TOKEN or the profile"),
        (
            &[E::OutsideAllowance],
            "create a run whose --allow covers it; only a scope that ends in `/**` covers what is below it",
        ),
        (&[E::Forbidden], "act on the reason above; --role or --token selects another credential"),
        (&[E::NotFound], "check the ID, and that the token is of the same tenant"),
        (
            &[E::MethodNotAllowed, E::UnsupportedMediaType],
            "check that the URL is that of a ringfence node of this release",
        ),
        (&[E::WriteSetConflict], "retry when the conflicting lease has ended"),
        (&[E::AlreadyHeld], "use that lease, or end it with `ringfence lease release`"),
        (
            &[E::OutcomeUnknown],
            "check the target, and record the outcome with `ringfence op resolve`; do not run the operation again",
        ),
        (&[E::RevisionCompacted], "run the command again without --after"),
        (&[E::StaleVersion], "read the current version, and decide again"),
        (&[E::BodyTooLarge], "make the input smaller, or split it"),
        (&[E::RateLimited, E::Overloaded, E::NoLeader], "retry the command later"),
        (&[E::LimitExceeded], "release what is no longer used, or ask for less"),
        (&[E::LeaseForbidden], "add `:optimistic` to the scope"),
        (&[E::ScopeUnknown], "use a registered scope; `ringfence policy show` lists them"),
        (&[E::InvariantViolated], "change the command"),
        (&[E::PreconditionRequired], "read the resource, and state the version that the change is based on"),
        (&[E::OutcomeUncertain], "check whether the command took effect before you repeat it"),
    ]
};

const REVIEW_POLICY: &str =
    "review the change with `ringfence policy show`, and set --if-match to the version that it prints";

/// The terms of the HTTP API in a node's messages, and what they are called here.
const TERMS: [(&str, &str); 6] = [
    ("Idempotency-Key", "idempotency key"),
    ("`next_cursor`", "the cursor"),
    ("a different method, path or body", "other arguments"),
    ("`after` or `Last-Event-ID`", "--after"),
    ("a value from `Ringfence-Revision` or an event's `id:`", "the revision of an event"),
    ("ttl_ms is", "--ttl in milliseconds is"),
];

/// Replaces the terms of the HTTP API in a message.
pub(crate) fn in_own_terms(text: &str) -> String {
    TERMS.iter().fold(text.to_owned(), |text, (theirs, ours)| text.replace(theirs, ours))
}

/// The long options of a command, each with whether the user gave it.
#[derive(Debug, Default)]
pub(crate) struct Options(BTreeMap<String, bool>);

static CURRENT: OnceLock<Options> = OnceLock::new();

impl Options {
    /// Records the options of the command that this process runs.
    pub(super) fn record(command: &Command, matches: &ArgMatches) {
        if let Some((command, matches)) =
            matches.subcommand().and_then(|(name, own)| Some((command.find_subcommand(name)?, own)))
        {
            return Self::record(command, matches);
        }
        let options = command.get_arguments().filter_map(|option| {
            let is_given = matches
                .value_source(option.get_id().as_str())
                .is_some_and(|source| source != ValueSource::DefaultValue);
            Some((option.get_long()?.to_owned(), is_given))
        });
        CURRENT.get_or_init(|| Self(options.collect()));
    }

    pub(super) fn current() -> &'static Self {
        CURRENT.get_or_init(Self::default)
    }

    /// Returns whether the user gave a long option.
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.0.get(name) == Some(&true)
    }

    /// Returns the option that sets a field, and whether it was given.
    fn option(&self, field: &str) -> Option<(String, bool)> {
        let name = field.split(['.', '[']).next()?.to_ascii_lowercase().replace('_', "-");
        let names = match name.trim_end_matches("-ms") {
            "write-set" => ["scope", "lease"],
            "pool" => ["one-of"; 2],
            "pool-count" => ["count"; 2],
            "last-event-id" => ["after"; 2],
            name => [name, name.trim_end_matches('s')],
        };
        names.into_iter().find_map(|name| Some((format!("--{name}"), *self.0.get(name)?)))
    }

    /// Returns the option whose value was rejected. Without one, the field may be that of a file.
    pub(super) fn at_fault(&self, problem: &Problem) -> Option<String> {
        let (option, is_given) = self.option(problem.field.as_ref()?)?;
        (is_given || self.0.get("file") != Some(&true)).then_some(option)
    }

    /// Replaces the fields that a message quotes with their options.
    pub(super) fn reword(&self, problem: &Problem) -> String {
        let mut text = in_own_terms(&problem.to_string());
        for quoted in problem.detail.split('`').skip(1).step_by(2) {
            let is_field = quoted.contains('_') || problem.field.as_deref() == Some(quoted);
            if let Some((option, _)) =
                self.option(quoted).filter(|_| is_field && self.0.get("file") != Some(&true))
            {
                text = text.replace(&format!("`{quoted}`"), &option);
            }
        }
        let entry = text.split(' ').find(|word| word.starts_with("write_set["));
        match (entry, self.option("write_set")) {
            (Some(entry), Some((option, true))) => text.replace(entry, &format!("another {option}")),
            _ => text,
        }
    }

    pub(super) fn next_step(&self, problem: &Problem) -> String {
        let is_given = |name| self.0.get(name).copied();
        let field = problem.field.as_deref().unwrap_or_default();
        let is_missing = self.option(field).is_some_and(|(_, is_given)| !is_given);
        let scope = problem.resource.as_deref().unwrap_or_default();
        // Only a lease has a mode, and the commands that take one can wait for it.
        let is_leased = is_given("scope") == Some(true) && is_given("wait").is_some();
        match (problem.error, self.at_fault(problem)) {
            (ErrorCode::InvalidField, Some(option)) if is_missing => format!("add {option}"),
            (ErrorCode::InvalidField, Some(option)) if field.ends_with("_ms") => {
                format!("correct {option}; the figures above are milliseconds")
            }
            (ErrorCode::InvalidField, Some(option)) => format!("correct {option}"),
            (ErrorCode::WriteSetConflict, _) if is_given("wait") == Some(true) => {
                "retry later, or with a longer --wait".to_owned()
            }
            (ErrorCode::WriteSetConflict, _) if is_given("wait").is_some() => {
                "retry later, or add --wait 30s to join the queue".to_owned()
            }
            (ErrorCode::StaleVersion, _) if is_given("if-match").is_some() => REVIEW_POLICY.to_owned(),
            (ErrorCode::ScopeTooBroad, _)
                if is_given("allow") == Some(true) && is_given("scope") != Some(true) =>
            {
                format!(
                    "a scope starts with its upstream or service, as in `code/acme/app/**`; if this is one, write --allow '{}/**'",
                    problem.resource.as_deref().unwrap_or("NAME")
                )
            }
            (ErrorCode::ScopeTooBroad, _) if is_leased && scope.ends_with("/**") => {
                format!(
                    "to write anywhere in it beside other runs, pass --scope '{scope}:optimistic'; otherwise name a narrower scope"
                )
            }
            (code, _) => ADVICE
                .iter()
                .find(|(codes, _)| codes.contains(&code))
                .map_or(code.advice(), |(_, next)| next)
                .to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(all: &[(&str, bool)]) -> Options {
        Options(all.iter().map(|(name, is_given)| ((*name).to_owned(), *is_given)).collect())
    }

    #[test]
    fn no_advice_names_a_member_of_the_response_or_a_header() {
        for code in ErrorCode::ALL {
            let next = Options::default().next_step(&Problem::new(*code, "x"));
            for term in [
                "_ms",
                "`field`",
                "`detail`",
                "`lease`",
                "`after`",
                "Idempotency-Key",
                "If-Match",
                "Authorization",
            ] {
                assert!(!next.contains(term), "{code}: {next}");
            }
        }
    }

    #[test]
    fn only_a_whole_collection_gets_the_advice_of_optimistic_mode() {
        let next = |scope: &str| {
            let problem = Problem::new(ErrorCode::ScopeTooBroad, "x").with_resource(scope);
            options(&[("scope", true), ("wait", false)]).next_step(&problem)
        };
        assert!(next("shop/**").contains("--scope 'shop/**:optimistic'"));
        assert!(!next("shop").contains("optimistic"));
    }

    #[test]
    fn advice_names_an_option_only_if_the_command_has_it() {
        let conflict = Problem::new(ErrorCode::WriteSetConflict, "x");
        assert!(options(&[("wait", false)]).next_step(&conflict).contains("add --wait"));
        assert!(!options(&[]).next_step(&conflict).contains("--wait"));
        let invalid = Problem::invalid_field("wait_ms", "omit `wait_ms`");
        assert_eq!(options(&[("wait", true)]).reword(&invalid), "invalid_field: omit --wait");
        let from_file = options(&[("wait", false), ("file", true)]);
        assert_eq!((from_file.at_fault(&invalid), from_file.reword(&invalid)), (None, invalid.to_string()));
    }
}
