//! Finds the files of a deployment directory that a rotation has left behind. A lost host is rebuilt from them.
use super::{CA_DIRECTORY, Manifest, files};
use crate::{config::Config, node, tls::Source};
use ringfence_cli::shared::{connection::ConnectionArgs, profile::CA_FILE};
use ringfence_client::{Call, Client, Error};
use ringfence_protocol::jws::Jwks;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

/// Allows for a new connection to a distant node.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// One running node, against which the files are tried.
struct Probe<'a> {
    target: &'a ConnectionArgs,
    client: &'a Client,
    keys: Jwks,
}

fn key_ids(file: &Path) -> Option<BTreeSet<String>> {
    ringfence_connect::CertificateFacts::of_pem(&ringfence_input::file::read_pem(file).ok()?)
        .into_iter()
        .map(|ca| ca.key_id)
        .collect()
}

impl Probe<'_> {
    fn signing_keys(&self, files: &[PathBuf]) -> Option<String> {
        let is_published = |file: &PathBuf| {
            node::read_key(file)
                .ok()
                .is_none_or(|key| self.keys.keys.iter().any(|it| it.kid == key.key_id().as_str()))
        };
        files
            .first()
            .filter(|_| !files.iter().any(is_published))
            .map(|file| format!("{} is a signing key that the cluster does not publish", file.display()))
    }

    async fn token(&self, file: &Path) -> Option<String> {
        let client = self.client.with_token(&node::read_token(file).ok()?).ok()?;
        let error = client.send(Call::get("/v1/cluster").within(TIMEOUT)).await.err()?;
        (error.problem()?.status == 401)
            .then(|| format!("{} is not the current operator token", file.display()))
    }

    async fn authority(&self, file: &Path) -> Option<String> {
        let stale = format!("{} lacks the CA of the nodes' certificates", file.display());
        // A node reports repeated failed handshakes, so there is none if the profile's own CAs show the result.
        if self
            .target
            .ca_path()
            .and_then(|own| key_ids(&own))
            .zip(key_ids(file))
            .is_some_and(|(own, other)| own.is_disjoint(&other))
        {
            return Some(stale);
        }
        let client = ConnectionArgs { ca_file: Some(file.to_owned()), ..self.target.clone() }
            .anonymous_client()
            .ok()?;
        let Err(Error::Unreachable { last, .. }) = client.send(Call::get("/healthz").within(TIMEOUT)).await
        else {
            return None;
        };
        ringfence_cli::shared::report::certificate_advice(&last).map(|_| stale)
    }
}

/// Returns `None` unless the profile lies in a deployment directory. `target` and `client` lead to one node.
pub(in crate::cli) async fn stale_files(target: &ConnectionArgs, client: &Client) -> Option<Vec<String>> {
    let dir = target.dir.as_ref()?.canonicalize().ok()?.parent()?.to_owned();
    let (manifest, ca) = (Manifest::read(&dir).ok()?, dir.join(CA_DIRECTORY));
    let probe = Probe { target, client, keys: serde_json::from_value(client.jwks().await.ok()?.body).ok()? };
    let mut stale = Vec::from_iter(probe.signing_keys(&[ca.join(files::SIGNING_KEY_FILE)]));
    let (mut tokens, mut authorities) = (vec![ca.join(files::TOKEN_FILE)], vec![ca.join(CA_FILE)]);
    let configs: Vec<_> = super::settings::config_files(&dir, &manifest)
        .filter_map(|file| Config::load_file(&file).ok())
        .collect();
    for config in &configs {
        stale.extend(probe.signing_keys(&config.signing.key_files));
        tokens.push(config.auth.operator_token_file.clone());
        authorities.extend(config.tls.ca_file.clone());
        // An operator may keep a node's key only on its host.
        if let Ok(Some(source)) = node::peer_source(config)
            && source.files().iter().all(|file| file.exists())
        {
            stale.extend(source.load().err().map(|error| error.to_string()));
        }
    }
    // The API shows the CA of the peers only if both use one certificate.
    if configs.is_empty() || configs.iter().any(|it| it.tls.api_cert_file != it.tls.peer_cert_file) {
        authorities.clear();
    }
    authorities.push(dir.join(files::MONITORING_DIRECTORY).join(CA_FILE));
    for file in tokens {
        stale.extend(probe.token(&file).await);
    }
    // A load balancer may have a certificate of its own.
    if target.url.iter().all(|url| manifest.urls().contains(url)) {
        for file in authorities {
            stale.extend(probe.authority(&file).await);
        }
    }
    Some(stale)
}
