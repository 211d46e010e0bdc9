//! What is to be done: a command that the service has validated, in the one form that everybody takes the same
//! fingerprint of.
use crate::outside::hex;
use ringfence_protocol::{
    Action, ErrorCode, Problem, ResourceId, Tenant,
    fingerprint::{Fingerprint, inexact_number},
    name::NameError,
    scope::ResourceError,
};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// What is to be done to which resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The resource.
    pub resource: ResourceId,
    /// The action, as write sets name it: `update`.
    pub action: Action,
}

impl Request {
    /// Reads both from text.
    ///
    /// # Errors
    /// `invalid_resource` or, for the action, `invalid_field`.
    pub fn parse(resource: &str, action: &str) -> Result<Self, Problem> {
        let invalid =
            |error: ResourceError| Problem::new(ErrorCode::InvalidResource, error.explain(resource));
        Ok(Self {
            resource: resource.parse().map_err(invalid)?,
            action: action
                .parse()
                .map_err(|error: NameError| Problem::invalid_field("action", error.to_string()))?,
        })
    }
}

/// A validated command: a request, and all that changes its effect.
///
/// What was observed (a version) is no part of it, nor is who asks: the same command may be sent again under a newer
/// grant, and decided anew on a newer version.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    request: Request,
    form: Value,
    business_key: Option<Box<str>>,
}

/// The most bytes of a business key.
const MAX_BUSINESS_KEY_BYTES: usize = 255;

impl Command {
    /// Takes the command as the service understood it: unknown fields refused, defaults applied. Give it the validated
    /// value and never the body, or a default that was spelled out becomes another command.
    ///
    /// # Errors
    /// `invalid_resource`; `invalid_field` for the action; `inexact_number` for a number beyond ±(2^53−1), which not
    /// every reader keeps.
    pub fn new(resource: &str, action: &str, validated: &impl Serialize) -> Result<Self, Problem> {
        let request = Request::parse(resource, action)?;
        let form = serde_json::to_value(validated)
            .map_err(|error| Problem::new(ErrorCode::Internal, format!("the command is no JSON: {error}")))?;
        if let Some(path) = inexact_number(&form) {
            let mut problem = Problem::new(
                ErrorCode::InexactNumber,
                "a number beyond ±(2^53−1) is not kept exactly: send a decimal string",
            );
            problem.field = (!path.is_empty()).then_some(path);
            return Err(problem);
        }
        Ok(Self { request, form, business_key: None })
    }

    /// A command that is no JSON: its bytes count, and what they are said to be.
    ///
    /// # Errors
    /// As [`Command::new`].
    pub fn opaque(
        resource: &str,
        action: &str,
        media_type: Option<&str>,
        bytes: &[u8],
    ) -> Result<Self, Problem> {
        let digest = hex(&Sha256::digest(bytes));
        Self::new(resource, action, &json!({"media_type": media_type, "sha256": digest}))
    }

    /// Leaves out what is wording and not part of the action, by JSON pointers (RFC 6901). That is for the service to
    /// say, never for the caller: who could leave out `/dry_run` could have a harmless command approved and do another.
    #[must_use]
    pub fn leaving_out(mut self, pointers: &[&str]) -> Self {
        for pointer in pointers {
            remove(&mut self.form, pointer);
        }
        self
    }

    /// Makes headers that change the effect part of the command, by name. Nothing else of a request's headers is.
    #[must_use]
    pub fn with_headers<'h>(mut self, headers: impl IntoIterator<Item = (&'h str, Option<&'h str>)>) -> Self {
        let headers: serde_json::Map<_, _> =
            headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value.into())).collect();
        if !headers.is_empty() {
            self.form = json!({"body": self.form, "headers": headers});
        }
        self
    }

    /// Names the thing in the world that it is about: the alert, the invoice. A second operation on the same resource
    /// with the same action and business key changes nothing and gives the outcome of the first, whatever its wording.
    /// Several parts are one composite identity.
    ///
    /// # Errors
    /// `invalid_field` where it is empty or longer than 255 bytes.
    pub fn identified_by(mut self, parts: &[&str]) -> Result<Self, Problem> {
        let key = match parts {
            // A text that looks like a list of parts must not pass for one.
            [one] if !one.starts_with('[') => (*one).to_owned(),
            _ => json!(parts).to_string(),
        };
        if parts.iter().all(|part| part.is_empty()) || key.len() > MAX_BUSINESS_KEY_BYTES {
            let rule = format!("a business key has 1 to {MAX_BUSINESS_KEY_BYTES} bytes");
            return Err(Problem::invalid_field("business_key", rule));
        }
        if parts.iter().any(|part| part.contains('\0')) {
            return Err(Problem::invalid_field(
                "business_key",
                "a business key cannot contain a NUL character",
            ));
        }
        self.business_key = Some(key.into());
        Ok(self)
    }

    /// The resource and the action.
    #[must_use]
    pub const fn request(&self) -> &Request {
        &self.request
    }

    /// The form that the fingerprint is taken of.
    #[must_use]
    pub const fn form(&self) -> &Value {
        &self.form
    }

    /// The business key, where there is one.
    #[must_use]
    pub fn business_key(&self) -> Option<&str> {
        self.business_key.as_deref()
    }

    /// What it means, for this tenant.
    #[must_use]
    pub fn fingerprint(&self, tenant: &Tenant) -> Fingerprint {
        Fingerprint::of(tenant, &self.request.resource, &self.request.action, &self.form)
            .expect("all numbers were found exact when it was made")
    }
}

/// Takes out what a JSON pointer names; nothing where it names nothing.
fn remove(form: &mut Value, pointer: &str) {
    let Some((parent, member)) = pointer.rsplit_once('/') else { return };
    let member = member.replace("~1", "/").replace("~0", "~");
    match form.pointer_mut(parent) {
        Some(Value::Object(members)) => {
            members.remove(&member);
        }
        Some(Value::Array(items)) => {
            if let Some(at) = member.parse().ok().filter(|at| *at < items.len()) {
                items.remove(at);
            }
        }
        Some(Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) | None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meaning(command: &Command) -> Fingerprint {
        command.fingerprint(&"default".parse().unwrap())
    }

    fn new(validated: &Value) -> Command {
        Command::new("things/a", "update", validated).unwrap()
    }

    #[test]
    fn wording_that_the_service_leaves_out_does_not_count_and_all_else_does() {
        let command = |description: &str, dry_run: bool| {
            let validated = json!({"id": 7, "options": {"description": description, "dry_run": dry_run}});
            meaning(&new(&validated).leaving_out(&["/options/description", "/nothing/here"]))
        };
        assert_eq!(command("one", true), command("another", true));
        assert_ne!(command("one", true), command("one", false));
        let payload = |text: &str| meaning(&new(&json!({"description": text})));
        assert_ne!(payload("one"), payload("another"), "where it is payload it counts");
    }

    #[test]
    fn only_headers_that_the_service_names_count() {
        let body = json!({"a": 1});
        let with = |value| meaning(&new(&body).with_headers([("Accept-Language", value)]));
        assert_ne!(with(Some("de")), with(Some("en")));
        assert_ne!(with(None), with(Some("en")));
        assert_eq!(meaning(&new(&body).with_headers([])), meaning(&new(&body)));
    }

    #[test]
    fn no_body_is_not_an_empty_object_and_no_type_is_not_an_empty_one() {
        let opaque =
            |media_type, bytes| meaning(&Command::opaque("things/a", "update", media_type, bytes).unwrap());
        let all = [
            meaning(&new(&json!({}))),
            opaque(None, b""),
            opaque(Some(""), b""),
            opaque(None, b"{}"),
            opaque(Some("application/json"), b"{}"),
        ];
        for (at, one) in all.iter().enumerate() {
            assert!(!all[at + 1..].contains(one), "{at}");
        }
    }

    #[test]
    fn a_number_that_is_not_kept_exactly_is_refused_and_named() {
        let problem =
            Command::new("things/a", "pay", &json!({"amount": 9_007_199_254_740_993_u64})).unwrap_err();
        assert_eq!((problem.error, problem.field.as_deref()), (ErrorCode::InexactNumber, Some("amount")));
    }

    #[test]
    fn a_composite_identity_is_no_text_that_looks_like_one() {
        let key = |parts: &[&str]| {
            new(&json!({})).identified_by(parts).map(|command| command.business_key().unwrap().to_owned())
        };
        assert_eq!(key(&["alert-7c91"]).unwrap(), "alert-7c91");
        assert_ne!(key(&["a", "b"]).unwrap(), key(&["a,b"]).unwrap());
        assert_ne!(key(&["a", "b"]).unwrap(), key(&[r#"["a","b"]"#]).unwrap());
        for bad in [&[""][..], &[], &["", ""], &[&"x".repeat(256)]] {
            assert!(key(bad).is_err(), "{bad:?}");
        }
    }
}
