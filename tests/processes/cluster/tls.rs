//! TLS on a three-node cluster, with generated certificates and clients that trust the CA.
use crate::harness::{
    cluster::{Cluster, acquire, make_certificates},
    until,
};
use ringfence_client::{Client, Error};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use std::{fs, path::Path, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Connects to a node, trusting the CA in this directory.
async fn connect(api: &str, certificates: &Path) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificates.join("ca.pem")).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(ringfence_connect::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(address(api)).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
}

fn address(api: &str) -> &str {
    api.trim_start_matches("https://")
}

fn presented(stream: &TlsStream<TcpStream>) -> CertificateDer<'static> {
    stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

fn reload_failures(metrics: &str, listener: &str) -> u64 {
    let name = format!("ringfence_tls_reload_failures_total{{listener=\"{listener}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
}

/// Sends a request and reads until the node closes the connection.
async fn get(mut stream: TlsStream<TcpStream>, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // The response is complete even if the node closes without `close_notify`.
    stream.read_to_end(&mut response).await.ok();
    String::from_utf8(response).unwrap()
}

#[tokio::test]
async fn cluster_with_certificates_serves_only_tls() {
    let cluster = Cluster::start_with_certificates().await;
    // Stalled handshakes must not block other clients.
    let mut silent = Vec::new();
    for _ in 0..50 {
        silent.push(TcpStream::connect(address(cluster.api(1))).await.unwrap());
    }
    let (_, client) = cluster.run().await;
    acquire(&client, "release/prod-eu", 60_000).await;
    let status = client.cluster().await.unwrap().body;
    assert!(status.nodes.iter().all(|node| node.api.starts_with("https://")), "{status:?}");

    let ca = fs::read(cluster.certificates().join("ca.pem")).unwrap();
    let shared =
        Client::builder().node(cluster.api(1)).token(&cluster.orchestrator).ca_certificate(ca).multiplexed();
    shared.build().unwrap().cluster().await.unwrap();

    let stranger = tempfile::tempdir().unwrap();
    make_certificates(stranger.path(), &[1]);
    let deceived = Client::builder()
        .node(cluster.api(1))
        .token(&cluster.orchestrator)
        .ca_certificate(fs::read(stranger.path().join("ca.pem")).unwrap())
        .deadline(std::time::Duration::from_millis(500))
        .build()
        .unwrap();
    assert!(matches!(deceived.cluster().await, Err(Error::Unreachable { .. })));

    let mut plain = TcpStream::connect(address(cluster.api(1))).await.unwrap();
    plain.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    plain.read_to_end(&mut response).await.ok();
    assert!(
        response.starts_with(b"HTTP/1.1 400") && String::from_utf8_lossy(&response).contains("https://"),
        "{response:?}"
    );

    let mut cli = crate::harness::ringfence();
    cli.args(["cluster", "status"]).env("RINGFENCE_URL", cluster.api(2));
    cli.env("RINGFENCE_TOKEN", &cluster.operator).env_remove("RINGFENCE_DIR");
    let blind = cli.output().unwrap();
    assert_eq!(blind.status.code(), Some(2), "{blind:?}");
    assert!(String::from_utf8_lossy(&blind.stderr).contains("RINGFENCE_CA_FILE"), "{blind:?}");
    let seeing = cli.env("RINGFENCE_CA_FILE", cluster.certificates().join("ca.pem")).output().unwrap();
    assert!(seeing.status.success(), "{seeing:?}");
}

#[tokio::test]
async fn renewed_certificate_applies_to_new_connections_unless_invalid() {
    let mut cluster = Cluster::start_with_certificates().await;
    let (api, directory) = (cluster.api(1).to_owned(), cluster.certificates());
    let mut kept = connect(&api, &directory).await;
    let before = presented(&kept);
    kept.write_all(b"GET /nothing HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    kept.read_exact(&mut [0; 1]).await.unwrap();
    for file in ["node-1.pem", "node-1-key.pem"] {
        fs::rename(directory.join(file), directory.join(format!("old-{file}"))).unwrap();
    }
    make_certificates(&directory, &[1]);
    let after =
        until(async || Some(presented(&connect(&api, &directory).await)).filter(|new| *new != before)).await;
    assert!(get(kept, "/healthz").await.contains("200 OK"), "what was open stays open");
    until(async || cluster.log(1).contains("listener=\"peer\"").then_some(())).await;

    // A reload can already have failed while the files were being replaced.
    let read_metrics = async || get(connect(&api, &directory).await, "/metrics").await;
    let earlier = read_metrics().await;
    fs::write(directory.join("node-1.pem"), "nonsense").unwrap();
    let metrics = until(async || {
        let metrics = read_metrics().await;
        let has_failed = |listener| reload_failures(&metrics, listener) > reload_failures(&earlier, listener);
        (has_failed("api") && has_failed("peer")).then_some(metrics)
    })
    .await;
    assert!(metrics.contains("ringfence_tls_certificate_expiry_seconds{listener=\"peer\"}"), "{metrics}");
    assert_eq!(presented(&connect(&api, &directory).await), after);

    // Restart node 2 so that it reconnects to node 1 and sees its current certificate.
    cluster.terminate(2);
    cluster.spawn(2, false);
    cluster.leader().await;
    let (_, client) = cluster.run().await;
    acquire(&client, "release/prod-eu", 60_000).await;
}

#[test]
fn certificate_of_another_node_fails_startup_and_names_that_node() {
    let directory = tempfile::tempdir().unwrap();
    make_certificates(directory.path(), &[1, 2]);
    let root = directory.path().display();
    let config = directory.path().join("node.toml");
    let text = format!(
        "node = {{ id = 1, data_dir = \"data\" }}\n\
         api.listen = \"127.0.0.1:0\"\n\
         peer.listen = \"127.0.0.1:0\"\n\
         cluster.initial = []\n\
         auth.operator_token_file = \"operator.token\"\n\
         signing.key_files = [\"signing.pem\"]\n\
         tls.peer_cert_file = \"{root}/node-2.pem\"\n\
         tls.peer_key_file = \"{root}/node-2-key.pem\"\n\
         tls.ca_file = \"{root}/ca.pem\"\n"
    );
    fs::write(&config, text).unwrap();
    fs::write(directory.path().join("operator.token"), "operator-token-of-a-test").unwrap();
    let mut keygen = crate::harness::ringfence();
    assert!(
        keygen
            .args(["cluster", "keygen"])
            .arg(directory.path().join("signing.pem"))
            .status()
            .unwrap()
            .success()
    );
    let mut serve = crate::harness::ringfence();
    let done = serve.args(["serve", "--config"]).arg(config).output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(1), "{said}");
    for named in
        ["tls.peer_cert_file", "node-1.ringfence.ringfence.internal", "node-2.ringfence.ringfence.internal"]
    {
        assert!(said.contains(named), "{named}: {said}");
    }
}

#[test]
fn environment_sets_config_keys_and_inconsistent_values_fail_startup() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("node.toml");
    fs::write(
        &config,
        "node = { id = 1, data_dir = \"data\" }\n\
         api.listen = \"127.0.0.1:0\"\n\
         peer.listen = \"127.0.0.1:0\"\n\
         cluster.initial = []\n\
         auth.operator_token_file = \"operator.token\"\n\
         signing.key_files = [\"signing.pem\"]\n",
    )
    .unwrap();
    let said = |variables: &[(&str, &str)]| {
        let mut serve = crate::harness::ringfence();
        serve.args(["serve", "--config"]).arg(&config).envs(variables.iter().copied());
        String::from_utf8(serve.output().unwrap().stderr).unwrap()
    };
    // A documentation address (RFC 5737), which is not assigned to this machine.
    let open = ("RINGFENCE_API_LISTEN", "192.0.2.1:7101");
    for (variables, named) in [
        (&[("RINGFENCE_TLS_API_CERT_FILE", "a.pem")][..], "tls.api_key_file is not set"),
        (&[("RINGFENCE_LIMITS_BURST", "5")], "limits.burst is 5"),
        (&[open], "tls.api_cert_file is not set"),
        (&[open, ("RINGFENCE_INSECURE_PLAINTEXT", "true")], "failed to listen on 192.0.2.1:7101"),
    ] {
        let said = said(variables);
        assert!(said.contains(named), "{named}: {said}");
    }
}
