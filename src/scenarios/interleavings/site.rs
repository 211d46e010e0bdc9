//! A node and a gateway in front of one fake upstream.
use super::fakes::Fake;
use crate::{
    scenarios::{
        arguments::Arguments,
        cluster::{Link, Node},
        message::{Connection, Message},
        pace_clock,
        requests::exchange,
        testbed::Testbed,
    },
    tasks::{ExitPolicy, Tasks},
};
use rand::rngs::StdRng;
use ringfence_client::Client;
use ringfence_gateway::Server;
use std::{
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};
use tokio::{io::AsyncWriteExt, net::TcpListener};
use tokio_util::sync::CancellationToken;

pub(super) const RUNS: [&str; 3] = ["A", "B", "C"];

#[derive(Default)]
pub(super) struct Upstream<F> {
    pub(super) fake: F,
    /// If set, the outside writer acts just before the next write arrives.
    pub(super) race: Option<StdRng>,
    /// The state that the outside writer left in that race.
    pub(super) raced: Option<F>,
}

impl<F: Fake> Upstream<F> {
    fn respond(&mut self, request: &Message) -> Vec<u8> {
        if let Some(mut random) =
            self.race.take_if(|_| self.fake.preview(request).0.writes() > self.fake.writes())
        {
            self.fake.write_outside(&mut random);
            self.raced = Some(self.fake.clone());
        }
        let mut response = self.fake.serve(request);
        response.default_header("Content-Length", &response.body.len().to_string());
        if request.start.starts_with("HEAD ") {
            response.body.clear();
        }
        response.encode(&format!("HTTP/1.1 {} Status", response.start))
    }
}

async fn listen<F: Fake>(listener: TcpListener, upstream: Arc<Mutex<Upstream<F>>>, tasks: Tasks) {
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        let (mut connection, upstream) = (Connection::new(stream), upstream.clone());
        tasks.spawn("upstream connection", ExitPolicy::Fine, async move {
            while let Some(request) = Message::read(&mut connection, true).await {
                let response = upstream.lock().unwrap().respond(&request);
                connection.write_all(&response).await.ok();
            }
        });
    }
}

pub(super) struct Site<F> {
    upstream: Arc<Mutex<Upstream<F>>>,
    testbed: Testbed,
    gateway: String,
}

impl<F: Fake> Site<F> {
    /// `settings` is TOML for the upstream.
    pub(super) async fn start(directory: &Path, tasks: &Tasks, settings: &str, level: u32) -> Self {
        tasks.spawn("clock", ExitPolicy::Fine, pace_clock());
        let node = Node::start(directory, tasks, level).await;
        let mut testbed = Testbed::new(&node, directory, "tenant").await;
        let (listener, upstream) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::default());
        let config = [
            "listen = '127.0.0.1:0'\n[upstreams.api]".to_owned(),
            settings.to_owned(),
            format!("url = 'http://{}'", listener.local_addr().unwrap()),
        ];
        testbed.step("file gateway.toml", &config).await;
        // The oracle judges the check for lost updates, so no forced push may wait for an approver.
        let policy = r#"{"rules": [{"scope": "api/**", "when": ["discard"], "approval": "none"}]}"#;
        testbed.step(&format!("admin PUT /v1/policies '{policy}' -H 'If-Match: \"0\"'"), &[]).await;
        tasks.spawn(
            "upstream",
            ExitPolicy::Fine,
            listen::<F>(listener, Arc::clone(&upstream), tasks.clone()),
        );
        let (link, token) =
            (Arc::new(Link { node, fault: Mutex::default() }), testbed.token("gateway").await);
        let client = Client::builder().node("http://node.test").token(&token).transport(link);
        let server = Server::bind(&directory.join("tenant/gateway.toml"), client.build().unwrap()).await;
        let server = server.unwrap_or_else(|error| panic!("failed to start the gateway: {error}"));
        let gateway = server.url().replace("http://", "");
        tasks.spawn("gateway", ExitPolicy::Fine, server.run(CancellationToken::new()));
        for name in RUNS {
            testbed.create_run(name, &mut Arguments(Vec::new())).await;
        }
        Self { upstream, testbed, gateway }
    }

    pub(super) fn upstream(&self) -> MutexGuard<'_, Upstream<F>> {
        self.upstream.lock().unwrap()
    }

    /// Runs a command of the scenario language that prints nothing.
    pub(super) async fn command(&mut self, command: &str) {
        assert_eq!(self.testbed.step(command, &[]).await, [""; 0], "{command}");
    }

    pub(super) async fn send(&self, run: usize, mut request: Message) -> Message {
        request.start = request.start.replacen(" /", " /api/", 1);
        request.default_header("Authorization", &format!("Bearer {}", self.testbed.credentials[RUNS[run]]));
        request.default_header("Content-Length", &request.body.len().to_string());
        exchange(self.gateway.clone(), request).await.expect("the gateway closed the connection")
    }
}
