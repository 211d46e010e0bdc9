//! Installs the starter policies that `gateway add` has stored.
use crate::{
    access::policy::file::{PolicyFile, append_starter_rules},
    shared::{
        failure::Failure,
        gateway_store::{POLICY, first_entry},
        local::{ClusterFile, write_private},
        output,
    },
};
use ringfence_client::Client;
use ringfence_protocol::Role;
use std::path::{Path, PathBuf};

/// Adds the rules beside each secret to the policy of the local cluster in `dir`. They are added once, so later edits stay.
pub async fn install_policies(secrets: &[PathBuf], dir: &Path) -> Result<(), Failure> {
    for secret in secrets {
        let entry = first_entry(secret);
        let (file, marker) = (secret.with_extension(POLICY), dir.join(format!("{entry}.installed")));
        if !file.exists() || marker.exists() {
            continue;
        }
        let cluster = ClusterFile::read(dir)?;
        let admin = Client::new(cluster.urls(), &cluster.token(Role::Admin).unwrap_or_default())
            .map_err(|error| Failure::local("failed to create the API client", error))?;
        let mut current = admin.api().policies().await?;
        append_starter_rules(&mut current.body, PolicyFile::read(&file)?.policies.rules);
        admin.api().put_policies(&current.body, &current.etag.unwrap_or_default()).await?;
        write_private(&marker, b"").map_err(|error| Failure::local(&marker.display().to_string(), error))?;
        let upstream = entry.rsplit_once('-').unwrap_or_default().0;
        output::note(&format!(
            "Added the starter rules of `{upstream}` to the end of the policy; see `ringfence policy show`."
        ));
    }
    Ok(())
}
