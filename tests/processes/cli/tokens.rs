//! `token create` when a response is lost, and with it the token's secret.
use crate::harness::{cluster::Cluster, ringfence, stderr};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, copy},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// Relays connections to a node, and closes the first one when the node starts to respond.
async fn lose_first_response(listener: TcpListener, node: String) {
    let mut connections = JoinSet::new();
    for is_first in (0..).map(|number| number == 0) {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let (mut from_node, mut to_node) = TcpStream::connect(&node).await.unwrap().into_split();
        connections.spawn(async move {
            let responses = async {
                if is_first {
                    from_node.read_u8().await.map(u64::from)
                } else {
                    copy(&mut from_node, &mut to_client).await
                }
            };
            tokio::select! {
                _ = copy(&mut from_client, &mut to_node) => {}
                _ = responses => {}
            }
        });
    }
}

#[tokio::test]
async fn a_token_whose_secret_was_lost_is_replaced_unless_the_caller_has_a_key() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let create = async |options: &[&str]| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut relay = JoinSet::new();
        relay.spawn(lose_first_response(listener, cluster.api(leader).replace("http://", "")));

        let mut command = tokio::process::Command::from(ringfence());
        command.args(["--url", &url, "--token", &cluster.operator, "--output", "json"]);
        command.args(["token", "create", "planner", "--as", "orchestrator", "--tenant", "other"]);
        let done = command.args(options).output().await.unwrap();
        assert!(done.status.success(), "{}", stderr(&done));
        (serde_json::from_slice::<Value>(&done.stdout).unwrap(), stderr(&done))
    };

    let (token, _) = create(&[]).await;
    let client = cluster.client(token["secret"].as_str().expect("the token has a secret"));
    client.cluster().await.unwrap();
    let listed = cluster.ringfence(&["token", "list", "--output", "json"]).await;
    let listed: Value = serde_json::from_slice(&listed.stdout).unwrap();
    let own = listed["items"].as_array().unwrap().iter().filter(|each| each["tenant"] == "other");
    assert_eq!(own.map(|each| &each["id"]).collect::<Vec<_>>(), [&token["id"]]);

    let (replay, warning) = create(&["--idempotency-key", "5f0c1d9e-planner"]).await;
    assert!(replay["secret"].is_null());
    assert!(
        warning.contains(&format!("ringfence token delete {}", replay["id"].as_str().unwrap())),
        "{warning}"
    );
}
