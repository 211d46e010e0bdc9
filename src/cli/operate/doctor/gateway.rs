//! The doctor's checks of the gateway that `exec` would use from here.
use super::assess::{Finding, PROBE_TIMEOUT};
use ringfence_cli::{
    services::gateway::pinned,
    shared::{
        connection::ConnectionArgs,
        gateway_store,
        local::{CLUSTER_FILE, URL_FILE},
    },
};
use ringfence_exec::confine::GATEWAY_PATH_FILE;
use ringfence_gateway::Verdict;
use ringfence_input::file::read_config;
use std::path::{Path, PathBuf};

const CHECK: &str = "gateways";

pub(super) async fn findings(target: &ConnectionArgs) -> Vec<Finding> {
    if let Some(url) = std::env::var("RINGFENCE_GATEWAY_URL").ok().filter(|url| !url.trim().is_empty()) {
        return Vec::from_iter(unreachable(&url, "start it, or correct RINGFENCE_GATEWAY_URL").await);
    }
    let Some(dir) = target.dir.as_ref().filter(|dir| dir.join(CLUSTER_FILE).exists()) else {
        return Vec::new();
    };
    let added = || gateway_store::nearest_config().filter(|file| file.parent() == dir.parent());
    let config = read_config(dir.join(GATEWAY_PATH_FILE)).ok().map(PathBuf::from).or_else(added);

    let Ok(url) = read_config(dir.join(URL_FILE)) else {
        // A cluster that has never had a gateway lacks nothing.
        let message = "`ringfence up` runs no gateway, so `exec` has none to use";
        let next = |file: PathBuf| format!("restart it with --gateway {}", file.display());
        return Vec::from_iter(config.map(|file| Finding::warn(CHECK, message.to_owned(), &next(file))));
    };

    let mut findings = Vec::from_iter(unreachable(&url, "restart `ringfence up`").await);
    if let Some(file) = config {
        findings.extend(credentials(&file).await);
        findings
            .extend(gateway_store::secrets_of(&file).iter().filter_map(|secret| outdated_program(secret)));
    }
    findings
}

fn outdated_program(secret: &Path) -> Option<Finding> {
    let (name, _) = secret.file_stem()?.to_str()?.rsplit_once('-')?;
    let risk = pinned::earlier_release_risk(&read_config(secret).ok()?)?;
    let message = format!("`{name}` was added by an earlier release, so its credential's program {risk}");
    let next = "repeat its `ringfence gateway add` with --replace, in a shell that has the right identity, and with --keep-env NAME for each variable that selects it, such as VAULT_ROLE";
    Some(Finding::warn("upstreams", message, next))
}

async fn unreachable(url: &str, next: &str) -> Option<Finding> {
    let address = url.trim().parse::<http::Uri>().ok()?;
    let port = address.port_u16().unwrap_or(if address.scheme_str() == Some("https") { 443 } else { 80 });
    let connect = tokio::net::TcpStream::connect(format!("{}:{port}", address.host()?));
    let cause =
        tokio::time::timeout(PROBE_TIMEOUT, connect).await.unwrap_or_else(|late| Err(late.into())).err()?;
    Some(Finding::fail(CHECK, format!("the gateway at {} does not respond: {cause}", url.trim()), next))
}

async fn credentials(file: &Path) -> Vec<Finding> {
    let config = match ringfence_gateway::check(file) {
        Ok(config) => config,
        Err(error) => return vec![Finding::fail(CHECK, error.to_string(), "correct the configuration")],
    };

    let finding = |(name, is_required, verdict): (&str, bool, Verdict)| {
        let (report, cause): (fn(&str, String, &str) -> Finding, _) = match verdict {
            Verdict::Accepted => {
                return Finding::ok("upstreams", format!("`{name}` accepts the gateway's credential"));
            }
            Verdict::Failed(cause) if is_required => (Finding::fail, cause),
            Verdict::Failed(cause) | Verdict::Unconfirmed(cause) => (Finding::warn, cause),
        };
        report(
            "upstreams",
            format!("`{name}`: {cause}"),
            &format!(
                "check `upstreams.{name}` in {}; a new secret goes into its `secret_file`, and a program that issues one may need a new sign-in",
                file.display()
            ),
        )
    };
    ringfence_gateway::test_credentials(&config).await.into_iter().map(finding).collect()
}
