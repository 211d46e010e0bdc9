//! The relay's requests to the MCP endpoints of a gateway.
use super::{
    RelayOptions,
    names::{Names, assign},
};
use crate::proxy::{Gateway, GatewayError, describe};
use futures_util::future::join_all;
use ringfence_protocol::{ErrorCode, Problem};
use ringfence_syntax::{
    headers::set,
    mcp::{
        self, DIRECTORY_PATH, Directory, LIST_TOOLS, MAX_MESSAGE_BYTES, Message, Object, Reply,
        body::Messages,
        headers,
        lifecycle::{INITIALIZE, initialize_params},
    },
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};
use tokio::sync::mpsc;

/// The gateway's operator can raise its own limit, so this one only guards the memory.
const MAX_RESPONSE_BYTES: usize = 8 * MAX_MESSAGE_BYTES;

pub(super) struct Upstreams {
    gateway: Gateway,
    pub(super) options: RelayOptions,
    /// Lets any replica match a cancellation to its call.
    session: String,
    names: Mutex<Names>,
}

impl Upstreams {
    pub(super) fn new(gateway: Gateway, options: RelayOptions) -> Self {
        Self {
            gateway,
            options,
            session: format!("{:032x}", rand::random::<u128>()),
            names: Mutex::default(),
        }
    }

    async fn names(&self) -> Result<Names, GatewayError> {
        let (mut directory, selected) =
            (self.gateway.list::<Directory>(DIRECTORY_PATH).await?, &self.options.upstreams);
        if let Some(other) = selected.iter().find(|name| !directory.upstreams.contains_key(*name)) {
            let known: Vec<_> = directory.upstreams.keys().collect();
            return Err(self.gateway.invalid(&format!(
                "it has no MCP upstream `{other}`; for --upstream, choose among {known:?}"
            )));
        }
        directory.upstreams.retain(|name, _| selected.is_empty() || selected.contains(name));
        let names = assign(&directory);
        self.names.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&names);
        Ok(names)
    }

    /// Returns the upstream that a name belongs to, and its own name for the tool.
    pub(super) fn known(&self, name: &str) -> Option<(String, String)> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Like [`Self::known`], for a host that calls a tool without having listed them.
    pub(super) async fn find(&self, name: &str) -> Result<Option<(String, String)>, GatewayError> {
        match self.known(name) {
            None => Ok(self.names().await?.remove(name)),
            known => Ok(known),
        }
    }

    /// Returns the upstreams of which the run can use a tool.
    pub(super) async fn offered(&self) -> BTreeSet<String> {
        self.names().await.unwrap_or_default().into_values().map(|(upstream, _)| upstream).collect()
    }

    /// Returns the instructions of the servers, each under its name if there are several.
    pub(super) async fn instructions(&self) -> Option<String> {
        let (upstreams, request) =
            (self.offered().await, mcp::request(Some("0"), INITIALIZE, &initialize_params()));
        let replies =
            join_all(upstreams.iter().map(|upstream| self.post(upstream, request.clone(), None))).await;
        let texts = upstreams.iter().zip(replies).filter_map(|(upstream, reply)| {
            let Reply::Result(result) = reply.ok()? else { return None };
            let text = Object::parse(result)?.value("instructions").as_str()?.to_owned();
            Some(if upstreams.len() == 1 { text } else { format!("For the tools of `{upstream}`:\n{text}") })
        });
        texts.reduce(|all, text| all + "\n\n" + &text)
    }

    /// Opens the stream on which each message is a change of an upstream's tools.
    pub(super) async fn changes(&self, upstream: &str) -> Option<Messages> {
        let response = self
            .gateway
            .send(
                http::Method::GET,
                &format!("/{upstream}/mcp"),
                headers::of_post(),
                axum::body::Body::empty(),
            )
            .await
            .ok()?;
        response.status().is_success().then(|| Messages::new(response, MAX_RESPONSE_BYTES))
    }

    /// Returns the tools of each upstream that responds. The error is for the host.
    pub(super) async fn list(&self) -> Result<Vec<Object>, String> {
        let names = self.names().await.map_err(|error| error.to_string())?;
        let upstreams: BTreeSet<_> = names.values().map(|(upstream, _)| upstream).collect();
        if upstreams.is_empty() {
            return Err(
                "the gateway has no MCP tool that this run may use; check its configuration, and --allow"
                    .into(),
            );
        }
        let request = mcp::request(Some("0"), LIST_TOOLS, &Object::default());
        let lists =
            join_all(upstreams.iter().map(|upstream| self.post(upstream, request.clone(), None))).await;
        let (mut tools, mut errors) = (Vec::new(), Vec::new());
        for (upstream, list) in upstreams.iter().zip(lists) {
            match list {
                Ok(Reply::Result(text)) => {
                    let own = Object::parse(text).and_then(|list| list.objects("tools")).unwrap_or_default();
                    tools.extend(own.into_iter().filter_map(|tool| {
                        let own = ((*upstream).clone(), tool.value("name").as_str()?.to_owned());
                        let (name, _) = names.iter().find(|(_, target)| **target == own)?;
                        Some(tool.with("name", json!(name)))
                    }));
                }
                Ok(Reply::Error(text)) => {
                    let message = Object::parse(text).unwrap_or_default().value("message");
                    errors.push(message.as_str().unwrap_or_default().to_owned());
                }
                Err(problem) => errors.push(problem.detail),
            }
        }
        if !errors.is_empty() && errors.len() == upstreams.len() {
            return Err(errors.join("; "));
        }
        errors
            .iter()
            .for_each(|error| (self.options.notify)(&format!("note: some tools are left out: {error}")));
        Ok(tools)
    }

    /// Sends a message once, and passes any progress to `output`. Dropping the future closes the connection.
    pub(super) async fn post(
        &self,
        upstream: &str,
        line: String,
        output: Option<&mpsc::Sender<String>>,
    ) -> Result<Reply, Problem> {
        let lost = |cause: &str| {
            let detail = format!(
                "The gateway's response was lost ({cause}), so the call may have taken effect. Call the tool again with \
                 the same arguments, which returns the outcome of this call. Do not make the same change in another way."
            );
            Problem::new(ErrorCode::OutcomeUncertain, detail)
        };
        let mut own = headers::of_post();
        set(&mut own, headers::SESSION, &self.session);
        let response = self
            .gateway
            .send(http::Method::POST, &format!("/{upstream}/mcp"), own, line.into())
            .await
            .map_err(|error| {
                let is_connect =
                    error.downcast_ref().is_some_and(hyper_util::client::legacy::Error::is_connect);
                if is_connect {
                    Self::unreachable(&GatewayError::Unreachable(
                        self.gateway.url().to_owned(),
                        describe(&*error),
                    ))
                } else {
                    lost(&describe(&*error))
                }
            })?;
        let (status, mut messages) = (response.status(), Messages::new(response, MAX_RESPONSE_BYTES));
        while let Some(text) = messages.next().await.map_err(|error| lost(&error.to_string()))? {
            if let Some(problem) =
                (!status.is_success()).then(|| serde_json::from_str::<Problem>(&text).ok()).flatten()
            {
                return Err(Self::unreachable(&GatewayError::Rejected(Box::new(problem))));
            }
            let message =
                Message::parse(text.as_bytes()).map_err(|_| lost(&format!("HTTP status {status}")))?;
            if let Some(reply) = message.reply() {
                return Ok(reply);
            }
            if let Some(output) = output {
                output.send(mcp::one_line(text)).await.ok();
            }
        }
        Err(lost(&format!("it ended early, with HTTP status {status}")))
    }

    /// Describes a failure that came before the gateway accepted a call.
    pub(super) fn unreachable(error: &GatewayError) -> Problem {
        let (code, detail) = match error {
            GatewayError::Rejected(problem) => (problem.error, problem.detail.clone()),
            GatewayError::Invalid(..) | GatewayError::Unreachable(..) => (ErrorCode::Busy, error.to_string()),
        };
        Problem::new(code, format!("{detail}. The request was not sent."))
    }
}
