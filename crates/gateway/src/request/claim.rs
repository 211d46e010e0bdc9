//! The identity of a write, and the claim that the cluster stores for it.
//!
//! The identity has two parts. `$gateway` is the input of the operation's fingerprint, and is frozen so that keys of
//! every release replay. The digest in `$request` covers whatever else is forwarded, and the gateway compares it.
use super::{
    Call,
    body::{self, Format, hex},
    headers, query,
};
use ringfence_protocol::{
    ErrorCode, Fingerprint, Problem,
    body::{Json, Operation},
    gateway::{DETAILS, GatewayClaim, MARKER, request_digest},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const MAX_COMMAND_BYTES: usize = 32 << 10;

fn digest(value: &Value) -> String {
    hex(&Sha256::digest(Json::from(value).as_str()))
}

/// Whether an operation was claimed for the same request as `claim`.
pub(crate) fn is_same_request(operation: &Operation, claim: &GatewayClaim) -> bool {
    let identity = json!({MARKER: claim.command.value()[MARKER]});
    // There is no digest if 0.1.1 claimed the operation, or if it belongs to another principal.
    let stored = operation.command.as_ref().and_then(request_digest);
    Fingerprint::of(&operation.tenant, &claim.resource, &claim.action, &identity)
        == Some(operation.fingerprint)
        && stored.is_none_or(|stored| Some(stored) == request_digest(&claim.command))
}

/// Whether the configuration now maps an SSH request to another account or command line than when it was claimed.
pub(crate) fn is_reconfigured(operation: &Operation, claim: &GatewayClaim) -> bool {
    let stored = operation.command.as_ref().map(|command| command.value()[DETAILS]["exec_digest"].clone());
    stored.is_some_and(|stored| !stored.is_null() && stored != claim.command.value()[DETAILS]["exec_digest"])
}

impl Call<'_> {
    pub(crate) fn claim(&self, key: &str) -> Result<GatewayClaim, Problem> {
        let mut command = json!({MARKER: self.fingerprint_input()?});
        for pointer in self.route.show.iter().flatten() {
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
        command[DETAILS] = json!({"digest": self.digest(), "view": self.view()?});
        if let Some((account, _)) = self.upstream.ssh_destination(self.route) {
            command[DETAILS]["exec_digest"] = digest(&json!([account, self.command_line()?])).into();
        }
        let business_key = self.route.business_key.as_ref().map(|key| {
            super::template::expand(key, |name| self.value(name))?.parse().map_err(|_| {
                Problem::invalid_field(key, "a business key must have 1 to 256 bytes on one line")
            })
        });
        Ok(GatewayClaim {
            key: key.to_owned(),
            resource: self.resource()?,
            action: self.action().clone(),
            command: Json::from(&command),
            expected_version: self.version.clone(),
            business_key: business_key.transpose()?,
            needs_approval: self.upstream.approval != crate::config::Approval::Policy,
            needs_subtree: self.route.is_free_form(),
        })
    }

    /// Returns the claim that 0.1.1 made for this request, if its rounding gave another resource or business key.
    pub(crate) fn rounded_claim(&self, exact: &GatewayClaim) -> Option<GatewayClaim> {
        let mut call = self.body.has_float.then(|| self.clone())?;
        call.body.rounds_numbers = true;
        call.read_arguments().ok()?;
        let rounded = GatewayClaim { command: exact.command.clone(), ..call.claim(&exact.key).ok()? };
        (rounded != *exact).then_some(rounded)
    }

    fn fingerprint_input(&self) -> Result<Value, Problem> {
        let request = format!("{} /{}{}", self.method, self.name, self.canonical);
        let mut input = json!({"request": request, "body_sha256": self.body.digest});
        let key_header = self.route.idempotency.as_ref().map_or("", |keys| &keys.header);
        for name in self.headers.keys().map(http::HeaderName::as_str).filter(|name| {
            !matches!(*name, "accept" | "content-type" | "if-match") && !name.eq_ignore_ascii_case(key_header)
        }) {
            input["headers"][name] = headers::single(&self.headers, name)?.into();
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
            _ => content = hex(&Sha256::digest(&self.body.bytes)),
        }
        digest(&json!([
            self.spelled_path,
            self.target.split_once('?').map(|(_, text)| query::normalize(text)),
            accept.iter().map(|value| hex(value.as_bytes())).collect::<Vec<_>>(),
            self.headers.get("if-match").is_some_and(|tag| tag == "*"),
            self.body.normalized_type(),
            content,
        ]))
    }
}
