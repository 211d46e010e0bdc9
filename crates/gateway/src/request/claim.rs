//! The identity of a write, and the claim that the cluster stores for it.
//!
//! The identity has two parts. `$gateway` is the input of the operation's fingerprint, and is frozen so that keys of
//! every release replay. The digest in `$request` covers whatever else is forwarded, and the gateway compares it.
use super::{
    Call,
    body::{self, Format},
    query,
};
use crate::syntax::{headers::single, template::expand};
use ringfence_protocol::{
    ErrorCode, Fingerprint, Problem, READ_POSITION_HEADER, ReadPositions, ResourceId,
    api::{Json, Operation},
    gateway::{DETAILS, GatewayClaim, GuardedRoute, MARKER, request_digest},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const MAX_COMMAND_BYTES: usize = 32 << 10;

fn digest(value: &Value) -> String {
    hex::encode(Sha256::digest(Json::from(value).as_str()))
}

/// Leaves out the items of a position header that describe one request, and not its reads.
fn for_approval(header: &str) -> String {
    let is_read = |item: &&str| item.trim() != "reads=checked" && !item.contains(";body=");
    header.split(',').filter(is_read).collect::<Vec<_>>().join(",")
}

/// Whether an operation was claimed for the same request as `claim`.
pub(crate) fn is_same_request(operation: &Operation, claim: &GatewayClaim) -> bool {
    let identity = json!({MARKER: claim.command.value()[MARKER]});
    // There is no digest if the operation has the legacy form, or belongs to another principal.
    let stored = operation.command.as_ref().and_then(request_digest);
    Fingerprint::of(&operation.tenant, &claim.resource, &claim.action, &identity)
        == Some(operation.fingerprint)
        && stored.is_none_or(|stored| Some(stored) == request_digest(&claim.command))
}

/// Whether the configuration now sends a request to another URL, account, command line or tool than was approved.
pub(crate) fn is_redirected(operation: &Operation, claim: &GatewayClaim) -> bool {
    let destination = |command: &Json| command.value()[DETAILS]["destination"].as_str().map(str::to_owned);
    let approved = operation.approval.and(operation.command.as_ref()).and_then(destination);
    approved.is_some_and(|approved| Some(approved) != destination(&claim.command))
}

impl Call<'_> {
    pub(crate) fn claim(&self, key: &str) -> Result<GatewayClaim, Problem> {
        let mut command = json!({MARKER: self.fingerprint_input()?});
        for pointer in
            self.route.show.iter().flatten().map(String::as_str).chain(self.facts.for_policy.iter().copied())
        {
            if let Some(value) = self.body.field(pointer)? {
                body::insert(&mut command, pointer, value.clone());
            }
        }
        if Json::from(&command).as_str().len() > MAX_COMMAND_BYTES {
            return Err(Problem::new(
                ErrorCode::BodyTooLarge,
                "the URL, headers and fields in `show` exceed 32 KiB; send a smaller request",
            ));
        }
        let exec =
            self.upstream.ssh_destination(self.route).map(|ssh| self.command_line().map(|line| (ssh, line)));
        let destination = digest(&match &self.upstream.mcp {
            Some(mcp) => json!([mcp.url, mcp.command, self.definition.as_ref().map(|tool| &tool.digest)]),
            None => json!([self.upstream.url, exec.transpose()?]),
        });
        command[DETAILS] = json!({"digest": self.digest(), "destination": destination, "view": self.view()?});
        let business_key = self.route.business_key.as_ref().map(|key| {
            expand(key, |name| self.key_part(name))?.parse().map_err(|_| {
                Problem::invalid_field(key, "a business key must have 1 to 256 bytes on one line")
            })
        });
        let read_positions =
            self.read_positions.as_deref().map(|it| for_approval(it).parse::<ReadPositions>());
        Ok(GatewayClaim {
            key: key.to_owned(),
            resource: self.resource()?,
            action: self.action().clone(),
            command: Json::from(&command),
            expected_version: self.version.clone(),
            business_key: business_key.transpose()?,
            needs_approval: self.upstream.approval != crate::config::Approval::Policy,
            needs_subtree: self.route.is_free_form(),
            undo: None,
            guard: None,
            read_positions: read_positions
                .transpose()
                .map_err(|error| Problem::invalid_field(READ_POSITION_HEADER, error.to_string()))?,
            reach: ringfence_protocol::gateway::WriteReach::default(),
            other_resources: self.further_resources().0.to_vec(),
            sources: self.further_resources().1.to_vec(),
            aliases: self.objects.as_ref().map(|objects| objects.aliases.clone()).unwrap_or_default(),
        })
    }

    /// Returns a placeholder's value for a business key. An empty one would give unrelated requests the same key.
    fn key_part(&self, name: &str) -> Result<String, Problem> {
        let value = self.value(name)?;
        if value.is_empty() {
            let detail =
                format!("`{name}` identifies the operation; send a number, or a string that is not empty");
            return Err(Problem::invalid_field(name, detail));
        }
        Ok(value)
    }

    /// Returns the most that the write can need at its guard, if its route declares anything.
    pub(crate) fn guarded_route(&self) -> Option<GuardedRoute> {
        // The guard rejects a request whose values make no scope, with a better error than the gateway could give.
        let scope_of = |template: &String| {
            let stem = template.trim_end_matches("/**");
            let resource = ResourceId::from_name(&expand(stem, |name| self.value(name)).ok()?).ok()?;
            format!("{resource}{}", &template[stem.len()..]).parse().ok()
        };
        self.route.asks_guard().then(|| GuardedRoute {
            actions: self.route.further_actions.clone(),
            scopes: self.route.covers.iter().filter_map(scope_of).collect(),
        })
    }

    /// Identifies a request that has no key. Unlike the fingerprint, it treats a reformatted body as another request.
    pub(crate) fn identity(&self, claim: &GatewayClaim) -> Fingerprint {
        let (command, content) = (claim.command.value(), self.body.digests.as_ref().map(|it| &it.content));
        let mut parts = json!([
            command[MARKER],
            command[DETAILS]["digest"],
            content,
            claim.resource,
            claim.action,
            claim.business_key
        ]);
        // The equal write of another invocation is a second write, and not a retry.
        if let Some(invocation) = &self.invocation {
            parts = json!([parts, invocation.id]);
        }
        format!("sha256:{}", digest(&parts)).parse().expect("a SHA-256 digest")
    }

    pub(crate) fn fingerprint_input(&self) -> Result<Value, Problem> {
        let request = format!("{} /{}{}", self.method, self.name, self.canonical);
        let mut input = json!({"request": request, "body_sha256": self.body.digest()});
        if self.route.is_faithful {
            input["headers"] = self.significant_headers().into();
            let (others, sources) = self.further_resources();
            if !(others.is_empty() && sources.is_empty()) {
                input["objects_sha256"] = digest(&json!([others, sources])).into();
            }
            return Ok(input);
        }
        let key_header = self.route.idempotency.as_ref().map_or("", |keys| &keys.header);
        for name in self.headers.keys().map(http::HeaderName::as_str).filter(|name| {
            !matches!(*name, "accept" | "content-type" | "if-match") && !name.eq_ignore_ascii_case(key_header)
        }) {
            input["headers"][name] = single(&self.headers, name)?.into();
        }
        Ok(input)
    }

    /// Hashes what the fingerprint leaves out. The version in `If-Match` is part of the claim itself.
    fn digest(&self) -> String {
        let accept: Vec<_> = self.headers.get_all("accept").iter().filter(|value| *value != "*/*").collect();
        let mut content = String::new();
        match (self.body.format, self.body.text()) {
            (Format::Json, Some(text)) => super::json::normalize(text, &mut content),
            // In a form, unlike in a query, `+` always means a space.
            (Format::Form, Some(text)) => content = query::normalize(&text.replace('+', "%20")),
            _ => {
                content = self
                    .body
                    .parts_digest
                    .clone()
                    .unwrap_or_else(|| hex::encode(Sha256::digest(&self.body.bytes)));
            }
        }
        digest(&json!([
            self.spelled_path,
            self.target.split_once('?').map(|(_, text)| query::normalize(text)),
            accept.iter().map(|value| hex::encode(value.as_bytes())).collect::<Vec<_>>(),
            self.headers.get("if-match").is_some_and(|tag| tag == "*"),
            self.headers.contains_key("content-type").then(|| {
                let is_opaque = self.route.is_faithful && self.body.format == Format::Opaque;
                if is_opaque { self.unbounded_type() } else { self.body.normalized_type() }
            }),
            content,
        ]))
    }
}
