//! A simulated node with its HTTP API, and the unreliable link between it and a gateway replica.
use super::message::Message;
use crate::{
    http::{App, InProcess, Limits, SecretHash, Settings},
    raft::simulation::SingleNode,
    tasks::Tasks,
};
use bytes::Bytes;
use metrics_exporter_prometheus::PrometheusBuilder;
use ringfence_client::{Exchange, SendError, Transport};
use ringfence_protocol::jws::Signer25519;
use std::{
    fmt,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

pub(super) const OPERATOR_TOKEN: &str = "the-operator-of-the-scenarios";

#[derive(Clone)]
pub(super) struct Node {
    /// A restart replaces this for all clones.
    running: Arc<Mutex<(SingleNode, InProcess)>>,
    tasks: Tasks,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Node")
    }
}

impl Node {
    pub(super) async fn start(directory: &Path, tasks: &Tasks, level: u32) -> Self {
        let running = Self::with_api(SingleNode::start(directory, tasks, level).await, tasks);
        Self { running: Arc::new(Mutex::new(running)), tasks: tasks.clone() }
    }

    pub(super) async fn restart(&self) {
        let restarted = self.single().restart().await;
        *self.running.lock().unwrap() = Self::with_api(restarted, &self.tasks);
    }

    pub(super) fn single(&self) -> SingleNode {
        self.running.lock().unwrap().0.clone()
    }

    fn api(&self) -> InProcess {
        self.running.lock().unwrap().1.clone()
    }

    fn with_api(node: SingleNode, tasks: &Tasks) -> (SingleNode, InProcess) {
        let settings = Settings {
            signers: vec![Signer25519::from_seed(&[1; 32])],
            operator_token: SecretHash::of(OPERATOR_TOKEN),
            console: None,
            metrics_need_token: false,
            unreachable_after: Duration::from_secs(1),
            limits: Limits::default(),
        };
        let metrics = PrometheusBuilder::new().build_recorder().handle();
        let app = App::new(node.consensus().clone(), metrics, CancellationToken::new(), settings);
        (node, InProcess::new(&app.unwrap(), tasks))
    }

    pub(super) async fn send(self, request: Message) -> Message {
        let (method, target) = request.start.split_once(' ').unwrap();
        let builder = http::Request::builder().method(method).uri(target);
        let builder = request.headers.into_iter().fold(builder, |all, (name, value)| all.header(name, value));
        let (head, body) = self.api().send(builder.body(request.body.into()).unwrap()).await.into_parts();
        Message {
            start: head.status.as_str().to_owned(),
            headers: head.headers.iter().map(|(name, it)| (name.to_string(), it.as_bytes().into())).collect(),
            body: body.into(),
            is_truncated: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    LoseRequests,
    LoseResponses,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) node: Node,
    /// The fault, and the prefix of the paths that it affects.
    pub(super) fault: Mutex<Option<(Fault, String)>>,
}

impl Transport for Link {
    fn send(&self, request: http::Request<Bytes>) -> Exchange {
        let fault = self.fault.lock().unwrap().clone();
        let fault = fault.filter(|(_, path)| request.uri().path().starts_with(path)).map(|(fault, _)| fault);
        let api = self.node.api();
        Box::pin(async move {
            if fault == Some(Fault::LoseRequests) {
                return Err(SendError::NotSent("the link is down".to_owned()));
            }
            let response = api.send(request).await;
            fault.map_or(Ok(response), |_| Err(SendError::NoAnswer("the response was lost".to_owned())))
        })
    }
}
