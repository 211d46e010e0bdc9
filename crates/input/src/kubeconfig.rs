//! The files in which `kubectl` keeps its clusters and credentials.
use crate::{
    file::{read_config, read_pem},
    yaml,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

/// The settings that change who connects or how, and that [`Context`] would otherwise ignore.
const UNSUPPORTED: [(&str, &str); 7] = [
    ("as", "use a context without impersonation"),
    ("as-groups", "use a context without impersonation"),
    ("auth-provider", "use the provider's `exec` plugin"),
    ("username", "use a token, a client certificate or an `exec` plugin"),
    ("insecure-skip-tls-verify", "give the cluster its `certificate-authority` instead"),
    ("proxy-url", "remove it, and set `proxy` in the gateway's configuration"),
    ("tls-server-name", "use a `server` whose name is in the certificate"),
];
const COMMAND: &str = "/user/exec/command";
/// The members of an entry that are relative to its file.
const PATHS: [&str; 5] = [
    "/cluster/certificate-authority",
    "/user/client-certificate",
    "/user/client-key",
    "/user/tokenFile",
    COMMAND,
];

fn with_absolute_paths(mut config: Value, file: &Path) -> Value {
    let file = std::path::absolute(file).unwrap_or_default();
    for entry in config
        .as_object_mut()
        .into_iter()
        .flat_map(|lists| lists.values_mut())
        .filter_map(Value::as_array_mut)
        .flatten()
    {
        for pointer in PATHS {
            if let Some(Value::String(path)) = entry.pointer_mut(pointer)
                && !path.is_empty()
                && (pointer != COMMAND || path.contains('/'))
            {
                *path = file.with_file_name(&path).to_string_lossy().into_owned();
            }
        }
    }
    config
}

/// Reads one file, with its paths made absolute. A missing or empty one is `null`.
///
/// # Errors
/// If it is unreadable or invalid. The text does not quote the file, which has credentials.
pub fn read(file: &Path) -> Result<Value, String> {
    let parsed = match read_config(file) {
        Ok(text) if !text.trim().is_empty() => {
            let parsed =
                yaml::lenient(&text).map_err(|error| yaml::check_characters(&text).err().unwrap_or(error));
            parsed.map(|config| with_absolute_paths(config, file))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(Value::Null),
    };
    parsed.map_err(|error| {
        format!(
            "failed to read the kubeconfig {}: {}",
            file.display(),
            error.lines().next().unwrap_or_default().trim_start_matches("error: ")
        )
    })
}

/// Returns the first entry of each name, such as the `cluster` of each of the `clusters`.
#[must_use]
pub fn entries<'a>(files: &'a [Value], kind: &str) -> BTreeMap<&'a str, &'a Value> {
    let all = files.iter().rev().filter_map(|file| file[format!("{kind}s")].as_array()).flatten();
    all.filter_map(|entry| Some((entry["name"].as_str()?, &entry[kind]))).collect()
}

/// Returns a member that is neither missing nor empty.
fn text<'a>(entry: &'a Value, name: &str) -> Option<&'a str> {
    entry[name].as_str().filter(|text| !text.is_empty())
}

/// Returns PEM text that an entry contains, or whose file it names.
fn pem(entry: &Value, name: &str) -> Result<Option<Vec<u8>>, String> {
    if let Some(data) = text(entry, &format!("{name}-data")) {
        return BASE64_STANDARD
            .decode(data.replace(char::is_whitespace, ""))
            .map(Some)
            .map_err(|_| format!("`{name}-data` is not valid base64"));
    }
    text(entry, name)
        .map(|file| {
            read_pem(Path::new(file)).map_err(|error| format!("failed to read `{name}` ({file}): {error}"))
        })
        .transpose()
}

/// The source of a context's bearer token.
pub enum Token {
    /// The kubeconfig contains it.
    Fixed(String),
    /// Another file does.
    File(PathBuf),
    /// A plugin prints it: its command line, and its further variables.
    Plugin(Vec<String>, Vec<(String, String)>),
}

/// One cluster, and the credential for it.
pub struct Context {
    /// The base URL.
    pub server: String,
    /// The server's CAs.
    pub ca_pem: Option<Vec<u8>>,
    /// A client certificate and its key.
    pub identity_pem: Option<(Vec<u8>, Vec<u8>)>,
    /// The token.
    pub token: Option<Token>,
    /// A kubeconfig with only this context.
    pub extract: Value,
}

impl Context {
    /// Finds a context in a list of files, of which the first with an entry decides.
    ///
    /// # Errors
    /// If it is missing, has no credential, or has a setting that is not supported.
    pub fn find(files: &[Value], name: &str) -> Result<Self, String> {
        let entry = |kind: &str, name: &str| {
            let all = entries(files, kind);
            all.get(name).copied().ok_or_else(|| {
                format!("the kubeconfig has no {kind} {name:?}; choose among {:?}", all.keys())
            })
        };
        let context = entry("context", name)?;
        let [cluster, user] =
            ["cluster", "user"].map(|kind| entry(kind, text(context, kind).unwrap_or_default()));
        let (cluster, user) = (cluster?, user?);

        let is_set = |value: &Value| ![Value::Null, json!(false), json!(""), json!([])].contains(value);
        if let Some((key, remedy)) =
            UNSUPPORTED.iter().find(|(key, _)| is_set(&cluster[key]) || is_set(&user[key]))
        {
            return Err(format!(
                "the context {name:?} has `{key}`, which the gateway does not support; {remedy}"
            ));
        }

        let ca_pem = pem(cluster, "certificate-authority")?;
        let identity_pem = pem(user, "client-certificate")?.zip(pem(user, "client-key")?);
        let token = match (text(user, "tokenFile"), text(user, "token")) {
            (Some(file), _) => Some(Token::File(file.into())),
            (None, Some(token)) => Some(Token::Fixed(token.trim().to_owned())),
            (None, None) if identity_pem.is_some() => None,
            (None, None) => Some(
                plugin(&user["exec"], cluster, ca_pem.as_deref())
                    .map_err(|why| format!("the context {name:?} {why}"))?,
            ),
        };

        let server = text(cluster, "server")
            .ok_or_else(|| format!("the cluster of the context {name:?} has no `server`"))?;
        let extract = json!({
            "clusters": [{"name": name, "cluster": cluster}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        });
        Ok(Self {
            server: server.trim().trim_end_matches('/').to_owned(),
            ca_pem,
            identity_pem,
            token,
            extract,
        })
    }
}

fn plugin(exec: &Value, cluster: &Value, ca_pem: Option<&[u8]>) -> Result<Token, &'static str> {
    text(exec, "command")
        .ok_or("has no credential; give its user a token, a client certificate or an `exec` plugin")?;
    if exec["interactiveMode"] == "Always" {
        return Err("has a plugin that needs a terminal; use one that signs in by itself");
    }

    if ["args", "env"].iter().any(|name| !(exec[name].is_null() || exec[name].is_array())) {
        return Err("has a plugin whose `args` or `env` is not a list; correct it");
    }

    let word = |value: &Value| {
        value
            .as_str()
            .map(str::to_owned)
            .ok_or("has a plugin whose arguments or variables are not all text; quote them")
    };
    let items = |name: &str| exec[name].as_array().into_iter().flatten();
    let command = [&exec["command"]].into_iter().chain(items("args")).map(word).collect::<Result<_, _>>()?;
    let mut variables = items("env")
        .map(|it| Ok((word(&it["name"])?, word(&it["value"])?)))
        .collect::<Result<Vec<_>, _>>()?;

    let mut request =
        json!({"apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": {"interactive": false}});
    if exec["provideClusterInfo"] == true {
        let config =
            entries(std::slice::from_ref(cluster), "extension").remove("client.authentication.k8s.io/exec");
        let ca = ca_pem.map(|pem| BASE64_STANDARD.encode(pem));
        request["spec"]["cluster"] =
            json!({"server": cluster["server"], "certificate-authority-data": ca, "config": config});
    }
    variables.push(("KUBERNETES_EXEC_INFO".to_owned(), request.to_string()));
    Ok(Token::Plugin(command, variables))
}
