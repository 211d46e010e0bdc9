//! The options of `gateway add` for credentials that expire.
use super::{
    pinned::{self, Program},
    working_directory,
};
use crate::shared::failure::Failure;
use clap::Args;
use ringfence_gateway::Preset;
use ringfence_input::kubeconfig::{self, Context, Token};
use serde_json::Value;
use std::{env, path::Path};

#[derive(Debug, Args)]
pub(super) struct RenewableArgs {
    /// For kubernetes, a context of your kubeconfig. Its URL, CA and credential or `exec` plugin are copied.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["url", "username", "credential_process"])]
    pub(super) context: Option<String>,
    /// For s3, a command that prints temporary credentials, such as `aws configure export-credentials --profile NAME`.
    #[arg(long, value_name = "COMMAND", conflicts_with = "username")]
    pub(super) credential_process: Option<String>,
    /// Variable to store for the credential's program, besides PATH and those of the clouds; may be repeated.
    #[arg(long, value_name = "NAME")]
    keep_env: Vec<String>,
}

/// JSON may contain characters that YAML forbids or reads as a line break.
fn escape_for_yaml(json: &str) -> String {
    let escape = |character: char| match character {
        '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
            format!("\\u{:04x}", u32::from(character))
        }
        _ => character.to_string(),
    };
    json.chars().map(escape).collect()
}

/// The origin of a credential, which is stored in place of a secret.
pub(super) enum Source {
    /// A kubeconfig with one context, and its plugin.
    Context(Value, Option<Program>),
    Script(Program),
}

impl Source {
    /// Returns the text to store. The files that its program needs are copied to `copies`.
    pub(super) async fn into_text(self, copies: &Path, is_offline: bool) -> Result<String, String> {
        match self {
            Self::Script(program) => {
                let directory = working_directory::choose(&program, copies, is_offline).await?;
                Ok(pinned::exports(&program.variables)? + &program.code(&directory)?)
            }
            Self::Context(mut kubeconfig, program) => {
                if let Some(program) = program {
                    let directory = working_directory::choose(&program, copies, is_offline).await?;
                    let entry = |(name, value)| serde_json::json!({"name": name, "value": value});

                    let plugin = &mut kubeconfig["users"][0]["user"]["exec"];
                    plugin["env"] = program.variables.iter().map(entry).collect();
                    plugin["command"] = "/bin/sh".into();
                    plugin["args"] = ["-c", &program.code(&directory)?].into();
                }
                Ok(escape_for_yaml(&format!("{kubeconfig:#}\n")))
            }
        }
    }
}

/// Returns the server of a context, and a kubeconfig with only that context.
fn extract(name: &str, kept: &[String]) -> Result<(String, Source), String> {
    let usual = || Some(env::home_dir()?.join(".kube/config").into_os_string());
    let list = env::var_os("KUBECONFIG").filter(|list| !list.is_empty()).or_else(usual).unwrap_or_default();
    let files = env::split_paths(&list).map(|file| kubeconfig::read(&file)).collect::<Result<Vec<_>, _>>()?;
    let Context { server, extract, token, .. } = Context::find(&files, name)?;

    let Some(Token::Plugin(words, own)) = token else { return Ok((server, Source::Context(extract, None))) };
    let mut variables = pinned::variables(kept)?;
    variables.extend(own);
    Ok((server, Source::Context(extract, Some(Program { words, variables }))))
}

/// A command line can contain a secret, so it is stored as one. As for AWS, it is a list of words and not shell code.
fn script(command: &str, kept: &[String]) -> Result<Source, String> {
    let split = || {
        let mut words = shlex::split(command).filter(|words| !words.is_empty())?;
        words[0] = ringfence_input::file::resolve(Path::new(""), words[0].as_ref()).ok()?.to_str()?.into();
        Some(words)
    };
    let words = split().ok_or("--credential-process is empty or has an open quote")?;
    Ok(Source::Script(Program { words, variables: pinned::variables(kept)? }))
}

impl RenewableArgs {
    /// Gives a source the variables of the stored secret that it replaces, unless the user has named those to keep.
    pub(super) fn succeed(&self, source: &mut Source, old_secret: &str) -> Result<(), Failure> {
        match source {
            Source::Script(program) | Source::Context(_, Some(program)) if self.keep_env.is_empty() => {
                program.keep_variables_of(old_secret).map_err(Failure::Usage)
            }
            Source::Script(_) | Source::Context(..) => Ok(()),
        }
    }

    /// Returns the source that the options name, if any. A context also sets the URL.
    pub(super) fn source(&self, preset: Preset, url: &mut Option<String>) -> Result<Option<Source>, Failure> {
        let source = match (&self.context, &self.credential_process) {
            (None, None) if self.keep_env.is_empty() => return Ok(None),
            (None, None) => Err("--keep-env needs --context or --credential-process".to_owned()),
            (Some(name), _) if preset == Preset::Kubernetes => {
                extract(name, &self.keep_env).map(|(server, source)| {
                    *url = Some(server);
                    source
                })
            }
            (Some(_), _) => Err("only kubernetes has contexts; remove --context".to_owned()),
            (_, Some(command)) if preset.signs_requests() => script(command, &self.keep_env),
            (_, Some(_)) => Err("only s3 takes --credential-process; remove it".to_owned()),
        };
        source.map(Some).map_err(Failure::Usage)
    }
}
