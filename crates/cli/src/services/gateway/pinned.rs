//! A program that issues credentials, stored so that it runs as it would in this shell.
//!
//! The gateway may start in another shell, so the variables that select an identity are stored. The others can be
//! unrelated secrets, or end with a login, and come from the gateway's own environment.
use crate::shared::output;
use std::{collections::BTreeMap, env, path::Path, time::Duration};

/// The time for which a request at the gateway would wait for the program.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(8);
/// The prefixes of the variables with which the clouds' tools select an identity.
const FAMILIES: &str = "AAD_ ALIBABA_CLOUD_ ARM_ AWS_ AZURE_ CLOUDSDK_ DIGITALOCEAN_ GCLOUD_ GOOGLE_ OCI_";
/// These members, and those that end in `_API_KEY`, are keys for language models, which select no identity.
const MODEL_KEYS: &str = "AWS_BEARER_TOKEN_BEDROCK AZURE_OPENAI_";
/// Removes the members of `FAMILIES` that are not in `KEPT`.
const CLEAR: &str = r#"set -f
for _word in $(export -p); do
  case ${_word%%=*} in KEPT|*[!A-Za-z0-9_]*) ;; FAMILIES*) command unset -v "${_word%%=*}" ;; esac
done
"#;

pub(super) type Variables = BTreeMap<String, String>;

fn is_shell_name(name: &str) -> bool {
    name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

/// Whether a variable is stored without `--keep-env`.
fn is_usual(name: &str) -> bool {
    let is_in = |list: &str| list.split(' ').any(|prefix| name.starts_with(prefix));
    name == "PATH"
        || (is_shell_name(name) && is_in(FAMILIES) && !is_in(MODEL_KEYS) && !name.ends_with("_API_KEY"))
}

/// Returns the variables of this shell that are stored, including those that the user has `named`.
pub(super) fn variables(named: &[String]) -> Result<Variables, String> {
    let usual = env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(|name| is_usual(name));
    if !named.iter().all(|name| is_shell_name(name)) {
        return Err("--keep-env takes only the name of a variable; export its value first".to_owned());
    }

    let mut variables = Variables::new();
    for name in usual.chain(named.iter().cloned()) {
        let value = env::var(&name).map_err(|_| {
            format!("{name} is not exported or not UTF-8, so it cannot be stored; correct it")
        })?;
        variables.insert(name, value);
    }

    output::note(&format!(
        "note: stored for the credential's program: {}. The clouds' other variables stay unset, and all the rest comes from the gateway's own environment; if another variable selects the identity, name it with --keep-env",
        Vec::from_iter(variables.keys().map(String::as_str)).join(", ")
    ));
    if variables.contains_key("AWS_SESSION_TOKEN") {
        output::note(
            "warning: AWS_SESSION_TOKEN is set, so the AWS keys in this shell will expire; if the program uses them, give it a profile instead",
        );
    }
    Ok(variables)
}

fn quoted(word: &str) -> Result<String, String> {
    shlex::try_quote(word).map(Into::into).map_err(|_| "the program's command is not plain text".to_owned())
}

pub(super) fn exports(variables: &Variables) -> Result<String, String> {
    variables.iter().map(|(name, value)| Ok(format!("command export {name}={}\n", quoted(value)?))).collect()
}

/// A plain word, as in `NODE_ENV=test`, matches the name of a directory only by chance.
fn names_local_path(path: &Path) -> bool {
    path.is_relative() && (path.is_file() || (path.is_dir() && path.to_string_lossy().contains(['/', '.'])))
}

/// The output of a successful run.
#[derive(PartialEq)]
pub(super) struct Printed {
    /// The token, or the access key ID.
    pub(super) credential: String,
    pub(super) message: String,
}

pub(super) struct Program {
    pub(super) words: Vec<String>,
    pub(super) variables: Variables,
}

impl Program {
    /// Whether an argument or a stored variable has a meaning only in the current directory.
    pub(super) fn names_relative_path(&self) -> bool {
        let arguments = self.words[1..].iter().filter_map(|word| word.rsplit('=').next()).map(Path::new);
        arguments.chain(self.variables.values().map(Path::new)).any(names_local_path)
    }

    /// Stores the variables of the program that this one replaces, because any of them can select the identity.
    pub(super) fn keep_variables_of(&mut self, old_secret: &str) -> Result<(), String> {
        let dropped: Vec<_> = stored_names(old_secret)
            .filter(|name| !is_usual(name) && !self.variables.contains_key(*name))
            .collect();
        if dropped.is_empty() {
            return Ok(());
        }

        let values: Option<Vec<_>> =
            dropped.iter().map(|name| Some(((*name).to_owned(), env::var(name).ok()?))).collect();
        let names = dropped.join(", ");
        // A whole environment can include unrelated secrets, and only the user knows which variables matter.
        let Some(values) = values.filter(|_| !holds_whole_environment(old_secret)) else {
            return Err(format!(
                "the stored program has the variables {names}, and could get another identity without them; pass --keep-env NAME for each one that selects the identity, or --keep-env PATH if none does"
            ));
        };
        self.variables.extend(values);
        output::note(&format!("note: also stored, as before: {names}"));
        Ok(())
    }

    /// Returns shell code that runs the program. Its variables must already be set.
    pub(super) fn code(&self, directory: &Path) -> Result<String, String> {
        let names = self.variables.keys().map(String::as_str).filter(|name| is_shell_name(name));
        let kept = Vec::from_iter(names.chain(["_word"])).join("|");
        let clear = CLEAR.replace("FAMILIES", &FAMILIES.replace(' ', "*|")).replace("KEPT", &kept);
        let directory = quoted(directory.to_str().ok_or("the name of this directory is not plain text")?)?;

        let program = locate(&self.words[0]);
        let words = [&program].into_iter().chain(&self.words[1..]).map(|word| quoted(word));
        let command = words.collect::<Result<Vec<_>, _>>()?.join(" ");
        Ok(format!("{clear}cd {directory} && exec {command}\n"))
    }

    /// Runs the program as the gateway would.
    pub(super) async fn run_in(&self, directory: &Path) -> Result<Printed, String> {
        let words = ["/bin/sh".to_owned(), "-c".to_owned(), self.code(directory)?];
        let (variables, mut message) = (Vec::from_iter(self.variables.clone()), Vec::new());
        let run = ringfence_gateway::run_credential_program(&words, &variables, &mut message);
        let result = tokio::time::timeout(TRIAL_TIMEOUT, run).await;

        let message = String::from_utf8_lossy(&message).trim().to_owned();
        let cause = match result {
            Ok(Ok(output)) => {
                let credential = output.get("AccessKeyId").unwrap_or(&output["status"]["token"]).to_string();
                return Ok(Printed { credential, message });
            }
            Ok(Err(cause)) => cause,
            Err(_) => format!("did not finish within {TRIAL_TIMEOUT:?}; sign in first, or pass --offline"),
        };
        Err(if message.is_empty() { cause } else { format!("{cause}: {message:.500}") })
    }
}

fn holds_whole_environment(secret: &str) -> bool {
    secret.contains("|''|[0-9]*|")
}

/// Returns the names of the variables that a stored program keeps, from the pattern that spares them in [`CLEAR`].
fn stored_names(secret: &str) -> impl Iterator<Item = &str> {
    let pattern = secret.rsplit_once("case ${_word%%=*} in ").and_then(|(_, rest)| rest.split_once(')'));
    let names = pattern.into_iter().flat_map(|(pattern, _)| pattern.split('|'));
    names.filter(|name| is_shell_name(name) && *name != "_word")
}

/// Describes the risk of a stored secret that is a program of an earlier release.
#[must_use]
pub fn earlier_release_risk(secret: &str) -> Option<&'static str> {
    if holds_whole_environment(secret) {
        return Some("holds the whole environment of the shell that added it, including any secrets");
    }
    (secret.contains(" && exec ") && secret.contains("unset A") && !secret.contains("$(export -p)"))
        .then_some("can take another cloud identity from the shell that started the gateway")
}

/// Returns the path at which this shell finds a program, because the gateway has another directory and `PATH`.
fn locate(program: &str) -> String {
    let directories = if program.contains('/') {
        vec![".".into()]
    } else {
        Vec::from_iter(env::split_paths(&env::var_os("PATH").unwrap_or_default()))
    };
    let found = directories.iter().map(|directory| directory.join(program)).find(|file| file.is_file());
    found
        .and_then(|file| Some(std::path::absolute(file).ok()?.to_str()?.to_owned()))
        .unwrap_or_else(|| program.to_owned())
}
