//! Builds valid write requests, from which each scenario removes or changes one element.
use crate::{
    context::{Grant, ResourceSnapshot},
    routes::{EditMarker, Expect, Write, render_body, substitute_id},
    transcript::RecordedExchange,
    variation::Variation,
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, header::CONTENT_TYPE};
use ringfence_client::fresh_key;
use ringfence_protocol::{
    APPROVAL_HEADER, GRANT_HEADER,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};
use serde_json::{Map, Value};

/// A write request that can be resent unchanged.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    /// The unique value substituted into the body, if it has a placeholder.
    pub(crate) marker: EditMarker,
    method: Method,
    path: String,
    headers: Vec<(String, String)>,
    body: Option<Value>,
    is_form: bool,
    grant: Option<Grant>,
    key: Option<IdempotencyKey>,
    approval: Option<String>,
    /// The header name or JSON pointer that carries the expected version, and its value.
    expects: Option<(String, String)>,
}

impl Draft {
    /// Adds `Ringfence-Preview: true`.
    pub(crate) fn into_preview(mut self) -> Self {
        self.headers.push((ringfence_protocol::PREVIEW_HEADER.to_owned(), "true".to_owned()));
        self
    }

    /// Creates a write conditional on the version in `seen`, with a new idempotency key.
    pub(crate) fn new(
        write: &Write,
        id: &str,
        marker: EditMarker,
        grant: &Grant,
        seen: &ResourceSnapshot,
    ) -> Self {
        let headers = write.headers.iter().map(|(name, value)| (name.clone(), substitute_id(value, id)));
        let mut draft = Self {
            marker,
            method: write.method.clone(),
            path: substitute_id(&write.path, id),
            headers: headers.collect(),
            body: write.body.as_ref().map(|body| render_body(body, id, marker)),
            is_form: write.form,
            grant: Some(grant.clone()),
            key: Some(fresh_key()),
            approval: None,
            expects: None,
        };
        match (&write.expect, &seen.version) {
            (Expect::None, _) => {}
            (Expect::Header(_), None) => match &seen.position {
                Some(position) => draft.expect("Ringfence-Read-Position", position),
                None => draft.expect("If-None-Match", "*"),
            },
            (Expect::Header(name), Some(version)) => draft.expect(name, &as_tag(name, version)),
            (Expect::Body(pointer), version) => draft.put_version(pointer, version.as_deref()),
        }
        draft
    }

    fn put_version(&mut self, pointer: &str, version: Option<&str>) {
        let value = version.map_or(Value::Null, |version| {
            version.parse::<u64>().map_or_else(|_| version.into(), Value::from)
        });
        self.expects = Some((pointer.to_owned(), value.to_string()));
        let body = self.body.get_or_insert_with(|| Value::Object(Map::new()));
        if let Some((members, name)) = parent_and_member(body, pointer) {
            members.insert(name.to_owned(), value);
        }
    }

    /// Applies a variation. The idempotency key stays the same.
    pub(crate) fn vary(&mut self, variation: &Variation, id: &str) {
        if let Some(query) = &variation.query {
            self.path = format!("{}?{query}", self.path.split('?').next().unwrap_or_default());
        }
        for (name, value) in &variation.headers {
            self.headers.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
            self.headers.push((name.clone(), substitute_id(value, id)));
        }
        for (name, value) in &variation.body {
            self.body.get_or_insert_default()[name] = render_body(value, id, self.marker);
        }
    }

    /// Returns whether the body contains the marker. A variation can replace the member that had it.
    pub(crate) fn has_marker(&self) -> bool {
        self.body.as_ref().is_some_and(|body| self.marker.is_in(body))
    }

    /// Replaces the precondition.
    pub(crate) fn expect(&mut self, name: &str, value: &str) {
        self.expects = Some((name.to_owned(), value.to_owned()));
    }

    /// Returns a copy with a different grant.
    pub(crate) fn with_grant(&self, grant: &Grant) -> Self {
        Self { grant: Some(grant.clone()), ..self.clone() }
    }

    /// Returns a copy with the idempotency key of `other`.
    pub(crate) fn with_key_of(&self, other: &Self) -> Self {
        Self { key: other.key.clone(), ..self.clone() }
    }

    /// Returns a copy with an approval statement.
    pub(crate) fn approved_by(&self, statement: &str) -> Self {
        Self { approval: Some(statement.to_owned()), ..self.clone() }
    }

    pub(crate) fn without_grant(&self) -> Self {
        Self { grant: None, ..self.clone() }
    }

    pub(crate) fn without_key(&self) -> Self {
        Self { key: None, ..self.clone() }
    }

    /// Returns a copy without a version precondition.
    pub(crate) fn unconditional(&self) -> Self {
        let mut draft = Self { expects: None, ..self.clone() };
        if let (Some((pointer, _)), Some(body)) = (&self.expects, &mut draft.body)
            && let Some((members, name)) = parent_and_member(body, pointer)
        {
            members.remove(name);
        }
        draft
    }

    /// Builds the HTTP request.
    ///
    /// # Errors
    /// Fails if the routes file contains an invalid header.
    pub(crate) fn request(&self) -> Result<Request<Bytes>, http::Error> {
        let (media_type, encode): (_, fn(&Value) -> String) = if self.is_form {
            ("application/x-www-form-urlencoded", encode_form)
        } else {
            ("application/json", Value::to_string)
        };
        let body = self.body.as_ref().map(|body| Bytes::from(encode(body)));
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        if body.is_some() {
            request = request.header(CONTENT_TYPE, media_type);
        }
        for (name, value) in self.headers.iter().chain(&self.expects) {
            // A JSON pointer is listed only for the report; its value is in the body.
            if !name.starts_with('/') {
                request = request.header(HeaderName::try_from(name)?, HeaderValue::try_from(value)?);
            }
        }
        if let Some(grant) = &self.grant {
            request = request.header(GRANT_HEADER, &grant.token);
        }
        if let Some(key) = &self.key {
            request = request.header(IDEMPOTENCY_KEY_HEADER, key.to_header());
        }
        if let Some(approval) = &self.approval {
            request = request.header(APPROVAL_HEADER, approval);
        }
        request.body(body.unwrap_or_default())
    }

    /// Builds the report entry for this request.
    pub(crate) fn shown(&self, who: &'static str) -> RecordedExchange {
        let mut shown = RecordedExchange::new(who, self.method.as_str(), &self.path);
        shown.grant = self.grant.as_ref().map(|grant| match &grant.elsewhere {
            Some(scope) => format!("fence {} for {scope}", grant.fence),
            None => format!("fence {}", grant.fence),
        });
        shown.key = self.key.as_ref().map(|key| key.as_str().chars().take(8).collect());
        shown.expects = self.expects.as_ref().map(|(name, value)| format!("{name}: {value}"));
        shown.approved = self.approval.is_some();
        shown.body.clone_from(&self.body);
        shown
    }
}

/// Encodes the members of an object as form fields. `null`, the version of a missing resource, is left out.
fn encode_form(body: &Value) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    for (name, value) in body.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        form.append_pair(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    form.finish()
}

/// Resolves a JSON pointer to its parent object and member name.
fn parent_and_member<'a>(
    body: &'a mut Value,
    pointer: &'a str,
) -> Option<(&'a mut Map<String, Value>, &'a str)> {
    let (parent, name) = pointer.rsplit_once('/')?;
    Some((body.pointer_mut(parent)?.as_object_mut()?, name))
}

/// Quotes the version for `If-Match`, which requires an entity tag even if the version came from a body.
fn as_tag(header: &str, version: &str) -> String {
    let is_tag = version.ends_with('"');
    if header.eq_ignore_ascii_case("If-Match") && !is_tag {
        format!("\"{version}\"")
    } else {
        version.to_owned()
    }
}
