//! A program that issues credentials, stored so that it runs as it would in this shell.
//!
//! Any variable can select a cloud's identity, and the gateway may start in another shell. The program therefore gets
//! this shell's whole environment, and nothing else.
use crate::shared::output;
use std::{collections::BTreeMap, env, path::Path, time::Duration};

/// The time for which a request at the gateway would wait for the program.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(8);
/// These describe the shell itself, or name a directory that ends with it.
const TRANSIENT: [&str; 5] = ["_", "OLDPWD", "PWD", "SHLVL", "TMPDIR"];
/// Removes every variable but those in `KEPT`. With `env -i`, other users could read the values on its command line.
const CLEAR: &str = r#"set -f
for _word in $(export -p); do
  case ${_word%%=*} in KEPT|''|[0-9]*|*[!A-Za-z0-9_]*) ;; *) command unset -v "${_word%%=*}" 2>/dev/null ;; esac
done
"#;

pub(super) type Variables = BTreeMap<String, String>;

fn is_shell_name(name: &str) -> bool {
    name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

/// Returns the variables of this shell that the program gets.
pub(super) fn variables() -> Result<Variables, String> {
    let named = env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let mut variables = Variables::new();
    for (name, value) in named {
        if is_shell_name(&name) && !name.starts_with("RINGFENCE_") && !TRANSIENT.contains(&name.as_str()) {
            let value = value.into_string().map_err(|_| {
                format!("{name} is not UTF-8, so it cannot be stored for the credential's program; unset it")
            })?;
            variables.insert(name, value);
        }
    }

    output::note(
        "note: this shell's environment, with any secrets in it, is stored in a private file for the credential's program",
    );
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
    /// Whether an argument or a variable has a meaning only in the current directory.
    ///
    /// A variable that names a directory, such as `PYTHONPATH=.`, is often meant for other programs. A trial can tell.
    pub(super) fn names_relative_path(&self, has_trial: bool) -> bool {
        let arguments = self.words[1..].iter().filter_map(|word| word.rsplit('=').next()).map(Path::new);
        let values = self.variables.values().map(Path::new).filter(|path| !(has_trial && path.is_dir()));
        arguments.chain(values).any(names_local_path)
    }

    /// Returns shell code that runs the program with only its variables, which must already be set.
    pub(super) fn code(&self, directory: &Path) -> Result<String, String> {
        let names = self.variables.keys().map(String::as_str).filter(|name| is_shell_name(name));
        let clear = CLEAR.replace("KEPT", &["_word"].into_iter().chain(names).collect::<Vec<_>>().join("|"));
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

/// Whether a stored secret is a program of an earlier release, which takes most variables from the gateway's shell.
#[must_use]
pub fn inherits_environment(secret: &str) -> bool {
    secret.contains(" && exec ") && secret.contains("unset A") && !secret.contains("$(export -p)")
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
