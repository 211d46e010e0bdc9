//! The variables and files that send a command's tools to the proxy.
use super::{kubeconfig, process_tree::Variable, workspace::Workspace};
use crate::cli::shared::{failure::Failure, output};
use ringfence_gateway::{Entrance, Preset, Proxy};
use serde_json::json;
use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
    net::IpAddr,
    path::{Path, PathBuf},
};

/// Variables whose file replaces the system's CAs.
const CA_BUNDLES: [&str; 6] =
    ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "AWS_CA_BUNDLE", "GIT_SSL_CAINFO", "PIP_CERT"];
/// Variables whose file adds to them.
const FURTHER_CAS: [&str; 2] = ["NODE_EXTRA_CA_CERTS", "DENO_CERT"];
/// Stands for a credential in tools that do not start without one. The proxy discards it.
pub(super) const PLACEHOLDER: &str = "ringfence-placeholder";

pub(super) fn inherited(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

fn set(name: &'static str, value: impl Into<OsString>) -> Variable {
    (name, Some(value.into()))
}

/// Sets variables unless the user has set one of `unless`.
fn defaults(names: &[&'static str], value: &str, unless: &[&str]) -> Vec<Variable> {
    let is_free = names.iter().chain(unless).all(|name| inherited(name).is_none());
    names.iter().filter(|_| is_free).map(|name| set(name, value)).collect()
}

/// Puts a path in front of a list of paths.
pub(super) fn prepend(path: &Path, list: Option<&OsString>) -> OsString {
    let mut joined = path.as_os_str().to_owned();
    list.into_iter().for_each(|rest| joined.extend([OsStr::new(":"), rest]));
    joined
}

pub(super) fn host_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next().unwrap_or_default()
}

pub(super) fn for_proxy(proxy: &Proxy, workspace: &Workspace) -> Result<Vec<Variable>, Failure> {
    let upstreams = proxy.gateway().upstreams();
    let mut variables = vec![set("RINGFENCE_GATEWAY_URL", proxy.gateway().url())];
    variables.extend(
        ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"].map(|name| set(name, proxy.url())),
    );
    for name in ["NO_PROXY", "no_proxy"] {
        variables.extend(env::var(name).ok().map(|list| set(name, without_upstreams(&list, upstreams))));
    }
    variables.extend(trust(proxy.ca_certificate(), workspace)?);
    variables.extend(node_hook(proxy, workspace)?);
    let mut by_preset = BTreeMap::<_, Vec<_>>::new();
    upstreams
        .iter()
        .for_each(|upstream| by_preset.entry(upstream.preset.as_deref()).or_default().push(upstream));
    for (name, upstreams) in by_preset {
        match name.and_then(|name| name.parse().ok()) {
            Some(Preset::S3) => variables.extend(aws(&upstreams)),
            Some(Preset::Kubernetes) => {
                variables.push(set(
                    "KUBECONFIG",
                    kubeconfig::write(&upstreams, proxy.ca_certificate(), workspace)?,
                ));
            }
            Some(Preset::Terraform) => variables.extend(terraform(&upstreams)),
            Some(Preset::Github) => variables.extend(github(&upstreams)),
            Some(Preset::Stripe) => {
                workspace.write("sitecustomize.py", include_str!("hooks/sitecustomize.py"))?;
                variables.push(set(
                    "PYTHONPATH",
                    prepend(workspace.directory(), inherited("PYTHONPATH").as_ref()),
                ));
                variables.extend(
                    ["STRIPE_API_KEY", "STRIPE_SECRET_KEY"].map(|name| set(name, "sk_ringfence_placeholder")),
                );
            }
            Some(Preset::Git | _) | None => {}
        }
    }
    Ok(variables)
}

/// Removes the entries of `NO_PROXY` that could cover an upstream. The proxy still applies them to other hosts.
fn without_upstreams(list: &str, upstreams: &[Entrance]) -> String {
    let covers = |entry: &str, name: &str| {
        let (entry, name) = (entry.to_ascii_lowercase(), name.to_ascii_lowercase());
        let entry =
            entry.rsplit_once(':').filter(|(host, _)| !host.contains(':')).map_or(&*entry, |(host, _)| host);
        let suffix = entry.trim_start_matches(['*', '.']).trim_matches(['[', ']']);
        let is_address = name.parse::<IpAddr>().is_ok();
        // Clients disagree on whether a suffix must start at a dot, and on what `localhost` includes.
        name.ends_with(suffix)
            || suffix.ends_with(&format!(".{name}"))
            || (is_address && (entry.contains(['/', '*']) || entry == "localhost"))
    };
    let entries = list.split([',', ' ']).filter(|entry| !entry.is_empty());
    let kept =
        entries.filter(|entry| !upstreams.iter().flat_map(Entrance::names).any(|name| covers(entry, name)));
    kept.collect::<Vec<_>>().join(",")
}

/// Adds the proxy's CA to the certificates that each variable named before.
fn trust(ca: &str, workspace: &Workspace) -> Result<Vec<Variable>, Failure> {
    let (system, mut bundles) = (ringfence_connect::system_ca_file(), BTreeMap::<_, PathBuf>::new());
    let mut variables = Vec::new();
    for name in CA_BUNDLES.into_iter().chain(FURTHER_CAS) {
        let default = || {
            // These clients fall back to another variable before the system's file.
            let fallbacks: &[&str] = match name {
                "AWS_CA_BUNDLE" | "PIP_CERT" => &["REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"],
                "REQUESTS_CA_BUNDLE" => &["CURL_CA_BUNDLE"],
                _ => &[],
            };
            fallbacks.iter().find_map(|name| inherited(name)).or_else(|| system.clone().map(Into::into))
        };
        let base = inherited(name).or_else(|| CA_BUNDLES.contains(&name).then(default).flatten());
        if !bundles.contains_key(&base) {
            let read = |file: &OsString| match std::fs::read(file) {
                Ok(content) => content,
                Err(error) => {
                    output::note(&format!("note: failed to read {name} ({}): {error}", file.display()));
                    Vec::new()
                }
            };
            let content = [&base.as_ref().map(read).unwrap_or_default()[..], b"\n", ca.as_bytes()].concat();
            bundles.insert(base.clone(), workspace.write(&format!("ca-{}.pem", bundles.len()), content)?);
        }
        variables.push(set(name, &bundles[&base]));
    }
    Ok(variables)
}

fn node_hook(proxy: &Proxy, workspace: &Workspace) -> Result<Option<Variable>, Failure> {
    let socket = workspace.directory().join("n");
    if let Err(error) = proxy.listen_at(&socket) {
        output::note(&format!(
            "note: Node.js programs may not reach the gateway ({error}); set a shorter TMPDIR"
        ));
        return Ok(None);
    }
    let hosts = proxy.gateway().upstreams().iter().flat_map(|upstream| {
        upstream.names().zip(&upstream.hosts).map(|(name, entry)| {
            let port = entry.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            json!({"name": name.to_ascii_lowercase(), "port": port, "hasBuckets": upstream.preset.as_deref() == Some("s3")})
        })
    });
    let settings = json!({"socket": socket.to_string_lossy(), "hosts": hosts.collect::<Vec<_>>()});
    workspace.write("node.json", settings.to_string())?;
    let hook = workspace.write("node.cjs", include_str!("hooks/node.cjs"))?;
    let mut options = OsString::from(format!("--require {}", json!(hook.to_string_lossy())));
    inherited("NODE_OPTIONS").iter().for_each(|rest| options.extend([OsStr::new(" "), rest]));
    Ok(Some(set("NODE_OPTIONS", options)))
}

fn aws(stores: &[&Entrance]) -> Vec<Variable> {
    let mut variables =
        vec![set("AWS_ACCESS_KEY_ID", PLACEHOLDER), set("AWS_SECRET_ACCESS_KEY", PLACEHOLDER)];
    variables.extend([("AWS_SESSION_TOKEN", None), ("AWS_SECURITY_TOKEN", None)]);
    if let [store] = stores {
        variables.extend(defaults(&["AWS_ENDPOINT_URL_S3"], &store.url, &["AWS_ENDPOINT_URL"]));
        variables.extend(
            store.region.iter().flat_map(|it| defaults(&["AWS_REGION", "AWS_DEFAULT_REGION"], it, &[])),
        );
    }
    variables
}

fn terraform(stores: &[&Entrance]) -> Vec<Variable> {
    let mut variables = vec![set("TF_HTTP_USERNAME", PLACEHOLDER), set("TF_HTTP_PASSWORD", PLACEHOLDER)];
    let address = env::var("TF_HTTP_ADDRESS").unwrap_or_default();
    if stores.iter().any(|store| store.has_host(host_of(&address))) {
        variables.extend(defaults(&["TF_HTTP_LOCK_ADDRESS", "TF_HTTP_UNLOCK_ADDRESS"], &address, &[]));
    }
    variables
}

fn github(servers: &[&Entrance]) -> Vec<Variable> {
    let tokens = ["GH_TOKEN", "GITHUB_TOKEN", "GH_ENTERPRISE_TOKEN", "GITHUB_ENTERPRISE_TOKEN"];
    let mut variables = Vec::from(tokens.map(|name| set(name, PLACEHOLDER)));
    if let [server] = servers
        && !server.has_host("api.github.com")
    {
        variables.extend(defaults(&["GH_HOST"], host_of(&server.url), &[]));
    }
    variables
}
