//! A program that issues credentials, stored so that it runs as it would in this shell.
//!
//! Any variable can select a cloud's identity, and the gateway may start in another shell. The program therefore gets
//! this shell's whole environment, and nothing else.
use crate::shared::output;
use std::{collections::BTreeMap, env, path::Path};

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

fn warn_of_dotenv() {
    if env::current_dir().is_ok_and(|here| here.ancestors().any(|directory| directory.join(".env").is_file()))
    {
        output::note(
            "warning: the program will not find the .env file here; if that selects its identity, remove the upstream, export those variables and add it again",
        );
    }
}

/// Returns shell code that runs a program with only these variables, which must already be set.
pub(super) fn code(mut words: Vec<String>, variables: &Variables) -> Result<String, String> {
    let names = variables.keys().map(String::as_str).filter(|name| is_shell_name(name));
    let clear = CLEAR.replace("KEPT", &["_word"].into_iter().chain(names).collect::<Vec<_>>().join("|"));

    // The directory may be temporary, and agents can write to it, so only a command that needs it depends on it.
    let arguments = words[1..].iter().filter_map(|word| word.rsplit('=').next());
    let mut paths = arguments.chain(variables.values().map(String::as_str)).map(Path::new);
    let directory = if paths.any(names_local_path) {
        env::current_dir().unwrap_or_default()
    } else {
        warn_of_dotenv();
        "/".into()
    };
    let directory = quoted(directory.to_str().ok_or("the name of this directory is not plain text")?)?;

    words[0] = locate(&words[0]);
    let words = words.iter().map(|word| quoted(word)).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("{clear}cd {directory} && exec {}\n", words.join(" ")))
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
