//! Simulates a policy that requires approvals by re-signing the grants of a real cluster.
use bytes::Bytes;
use futures_util::future::join;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ringfence_client::{Exchange, SendError, Transport};
use ringfence_protocol::{
    OperationId,
    claims::{APPROVAL_TYPE, GRANT_TYPE},
    jws::{Jwks, KeySet, Signer25519},
};
use serde_json::{Value, json};
use std::{error::Error, fs, path::Path, sync::Arc};
use tokio::net::TcpStream;

/// Forwards requests to the cluster and makes each grant require approval for one action.
#[derive(Debug, Clone)]
pub(crate) struct Approving {
    signer: Arc<Signer25519>,
    action: &'static str,
}

fn signer(dir: &Path) -> Signer25519 {
    Signer25519::from_pem(&fs::read_to_string(dir.join("signing.pem")).unwrap()).unwrap()
}

impl Approving {
    pub(crate) fn new(dir: &Path, action: &'static str) -> Self {
        Self { signer: Arc::new(signer(dir)), action }
    }

    fn sign_again(&self, grant: &str) -> String {
        let keys = KeySet::new(&Jwks { keys: vec![self.signer.verifier()], cluster: None });
        let mut claims: Value = keys.verify(GRANT_TYPE, grant).unwrap();
        claims["scopes"][0]["apr"] = json!([self.action]);
        self.signer.sign(GRANT_TYPE, &claims).unwrap()
    }
}

impl Transport for Approving {
    fn send(&self, request: http::Request<Bytes>) -> Exchange {
        let this = self.clone();
        Box::pin(async move {
            let response = exchange(request).await.map_err(|error| SendError::NoAnswer(error.to_string()))?;
            let mut body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            let Some(grant) = body["grant"].as_str() else { return Ok(response) };
            body["grant"] = this.sign_again(grant).into();
            Ok(response.map(|_| body.to_string().into()))
        })
    }
}

async fn exchange(
    mut request: http::Request<Bytes>,
) -> Result<http::Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let address = request.uri().authority().unwrap().to_string();
    *request.uri_mut() = request.uri().path_and_query().unwrap().as_str().parse()?;
    let connection = TcpStream::connect(&address).await?;
    request.headers_mut().insert("host", address.parse()?);
    let (mut sender, connection) = http1::handshake(TokioIo::new(connection)).await?;
    let response = async move {
        let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
        Ok(http::Response::from_parts(head, body.collect().await?.to_bytes()))
    };
    join(response, connection).await.0
}

/// Returns an approval statement for an unrelated operation.
pub(crate) fn foreign_approval(dir: &Path, cluster: &Value) -> String {
    let claims = json!({
        "iss": cluster, "tenant": "default", "operation": OperationId::from_bits(1), "key": "other",
        "fingerprint": format!("sha256:{}", "ab".repeat(32)), "resource": "notification-policy/other",
        "action": "delete", "requested_by": "orchestrator:bob", "approved_by": "approver:alice",
        "exp": u32::MAX,
    });
    signer(dir).sign(APPROVAL_TYPE, &claims).unwrap()
}
