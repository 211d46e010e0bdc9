//! Validated commands, in the canonical form used for fingerprinting.
use super::extent::Extent;
use ringfence_protocol::{
    Action, ErrorCode, Problem, ResourceId, Tenant,
    fingerprint::{Fingerprint, inexact_number},
    name::NameError,
    scope::ResourceError,
};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// An action on a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The resource.
    pub resource: ResourceId,
    /// The action name used in write sets, such as `update`.
    pub action: Action,
}

impl Request {
    /// Parses a resource ID and an action name.
    ///
    /// # Errors
    /// Returns `invalid_resource` for an invalid resource ID, or `invalid_field` for an invalid action.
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

/// A validated command: a resource, an action and all arguments that determine the effect.
///
/// Approvers and receipts get a member with the name of a credential, such as `password`, only as an HMAC.
///
/// The expected version and the client's identity are excluded, so the same command can be retried with a
/// newer grant or against a newer version.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    request: Request,
    pub(crate) form: Value,
    /// Whether `form` has the arguments in `body`, and the guard's additions beside it.
    pub(crate) is_wrapped: bool,
    business_key: Option<Box<str>>,
    pub(crate) extent: Extent,
    /// The body of a request to the router, with only those secrets flagged that 0.2.0 has recognized.
    pub(crate) earlier_body: Option<Box<Value>>,
}

/// Maximum length of a business key, in bytes.
const MAX_BUSINESS_KEY_BYTES: usize = 255;

impl Command {
    /// Creates a command from validated arguments.
    ///
    /// Pass the parsed value, with unknown fields rejected and defaults applied. With the raw body, an
    /// explicit default and an omitted one would have different fingerprints.
    ///
    /// # Errors
    /// Returns `invalid_resource` for an invalid resource ID, `invalid_field` for an invalid action, or
    /// `inexact_number` for a number beyond ±(2^53−1), which some JSON parsers round.
    pub fn new(resource: &str, action: &str, validated: &impl Serialize) -> Result<Self, Problem> {
        let request = Request::parse(resource, action)?;
        let form = serde_json::to_value(validated).map_err(|error| {
            Problem::new(ErrorCode::Internal, format!("failed to serialize the command as JSON: {error}"))
        })?;
        if let Some(path) = inexact_number(&form) {
            let mut problem = Problem::new(
                ErrorCode::InexactNumber,
                "numbers beyond ±(2^53−1) cannot be represented exactly; send a decimal string",
            );
            problem.field = (!path.is_empty()).then_some(path);
            return Err(problem);
        }
        Ok(Self {
            request,
            form,
            is_wrapped: false,
            business_key: None,
            extent: Extent::default(),
            earlier_body: None,
        })
    }

    /// Creates a command from a non-JSON body, fingerprinted by its bytes and media type.
    ///
    /// # Errors
    /// See [`Command::new`].
    pub fn opaque(
        resource: &str,
        action: &str,
        media_type: Option<&str>,
        bytes: &[u8],
    ) -> Result<Self, Problem> {
        let digest = hex::encode(Sha256::digest(bytes));
        Self::new(resource, action, &json!({"media_type": media_type, "sha256": digest}))
    }

    /// Excludes descriptive fields from the fingerprint, by JSON pointer (RFC 6901).
    ///
    /// Never let the client choose the pointers. By excluding `/dry_run`, it could get a harmless command
    /// approved and execute a different one.
    #[must_use]
    pub fn leaving_out(mut self, pointers: &[&str]) -> Self {
        for pointer in pointers {
            remove(&mut self.form, pointer);
        }
        self
    }

    /// Includes headers that change the effect in the fingerprint. Other headers are never included.
    #[must_use]
    pub fn with_headers<'h>(mut self, headers: impl IntoIterator<Item = (&'h str, Option<&'h str>)>) -> Self {
        let headers: serde_json::Map<_, _> =
            headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value.into())).collect();
        if !headers.is_empty() {
            self.form = json!({"body": self.form, "headers": headers});
            self.is_wrapped = true;
        }
        self
    }

    /// Includes the declared headers, and the query parameters that the command does not contain already.
    #[cfg(feature = "axum")]
    pub(crate) fn with_inputs(
        self,
        headers: &[(&str, Option<String>)],
        query: serde_json::Map<String, Value>,
    ) -> Self {
        let command = self.with_headers(headers.iter().map(|(name, value)| (*name, value.as_deref())));
        if query.is_empty() {
            return command;
        }
        // A command that has got headers from its handler is wrapped once more.
        Self { is_wrapped: !headers.is_empty(), ..command }.with_member("query", query.into())
    }

    /// Adds a member beside `body`.
    pub(crate) fn with_member(mut self, name: &str, value: Value) -> Self {
        if !self.is_wrapped {
            (self.form, self.is_wrapped) = (json!({"body": self.form}), true);
        }
        self.form[name] = value;
        self
    }

    /// Sets the business key, an external ID such as an alert or invoice number.
    ///
    /// A later operation with the same resource, action and business key changes nothing and returns the
    /// first outcome, even if its arguments differ. Multiple parts form a composite key.
    ///
    /// # Errors
    /// Returns `invalid_field` if the key is empty, exceeds 255 bytes or contains NUL.
    pub fn identified_by(mut self, parts: &[&str]) -> Result<Self, Problem> {
        self.business_key = Some(encode_business_key(parts)?.into());
        Ok(self)
    }

    /// Returns the resource and action.
    #[must_use]
    pub const fn request(&self) -> &Request {
        &self.request
    }

    /// Returns the JSON value that is fingerprinted.
    #[must_use]
    pub const fn form(&self) -> &Value {
        &self.form
    }

    /// Returns the business key, if any.
    #[must_use]
    pub fn business_key(&self) -> Option<&str> {
        self.business_key.as_deref()
    }

    /// Computes the command's fingerprint for a tenant.
    #[must_use]
    pub fn fingerprint(&self, tenant: &Tenant) -> Fingerprint {
        Fingerprint::of(tenant, &self.request.resource, &self.request.action, &self.form)
            .expect("the constructor rejects inexact numbers")
    }
}

/// Removes the value at a JSON pointer, if present.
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

/// Returns the stored form of a business key.
pub(crate) fn encode_business_key(parts: &[&str]) -> Result<String, Problem> {
    let key = match parts {
        // A single part that resembles a JSON array must not collide with a composite key.
        [one] if !one.starts_with('[') => (*one).to_owned(),
        _ => json!(parts).to_string(),
    };
    if parts.iter().all(|part| part.is_empty()) || key.len() > MAX_BUSINESS_KEY_BYTES {
        let rule = format!("a business key must be 1 to {MAX_BUSINESS_KEY_BYTES} bytes long");
        return Err(Problem::invalid_field("business_key", rule));
    }
    if parts.iter().any(|part| part.contains('\0')) {
        return Err(Problem::invalid_field("business_key", "a business key cannot contain a NUL character"));
    }
    Ok(key)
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
    fn fingerprint_ignores_only_excluded_fields() {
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
    fn fingerprint_includes_only_declared_headers() {
        let body = json!({"a": 1});
        let with = |value| meaning(&new(&body).with_headers([("Accept-Language", value)]));
        assert_ne!(with(Some("de")), with(Some("en")));
        assert_ne!(with(None), with(Some("en")));
        assert_eq!(meaning(&new(&body).with_headers([])), meaning(&new(&body)));
    }

    #[test]
    fn fingerprint_distinguishes_missing_from_empty_body_and_media_type() {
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
    fn rejects_an_inexact_number_and_names_the_field() {
        let problem =
            Command::new("things/a", "pay", &json!({"amount": 9_007_199_254_740_993_u64})).unwrap_err();
        assert_eq!((problem.error, problem.field.as_deref()), (ErrorCode::InexactNumber, Some("amount")));
    }

    #[test]
    fn composite_business_key_does_not_collide_with_a_string() {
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
