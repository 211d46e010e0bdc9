//! One write, put together so that everything is right with it; scenes then take away or change one thing.
use crate::{
    play::{Grant, Seen},
    routes::{Expect, Mark, Write, filled, named},
    shown::Shown,
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, header::CONTENT_TYPE};
use ringfence_client::fresh_key;
use ringfence_protocol::{
    APPROVAL_HEADER, GRANT_HEADER,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};
use serde_json::{Map, Value};

/// A write that may be sent any number of times, always the same.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    /// What it puts in, where it puts in anything.
    pub(crate) mark: Mark,
    method: Method,
    path: String,
    headers: Vec<(String, String)>,
    body: Option<Value>,
    grant: Option<Grant>,
    key: Option<IdempotencyKey>,
    approval: Option<String>,
    /// The header or the member that says which version is expected, as it is sent.
    expects: Option<(String, String)>,
}

impl Draft {
    /// The same write with `Ringfence-Preview: true`.
    pub(crate) fn into_preview(mut self) -> Self {
        self.headers.push((ringfence_protocol::PREVIEW_HEADER.to_owned(), "true".to_owned()));
        self
    }

    /// A write of what was seen, under a grant and with a key of its own.
    pub(crate) fn new(write: &Write, id: &str, mark: Mark, grant: &Grant, seen: &Seen) -> Self {
        let headers = write.headers.iter().map(|(name, value)| (name.clone(), named(value, id)));
        let mut draft = Self {
            mark,
            method: write.method.clone(),
            path: named(&write.path, id),
            headers: headers.collect(),
            body: write.body.as_ref().map(|body| filled(body, id, mark)),
            grant: Some(grant.clone()),
            key: Some(fresh_key()),
            approval: None,
            expects: None,
        };
        match (&write.expect, &seen.version) {
            (Expect::None, _) => {}
            (Expect::Header(_), None) => draft.expect("If-None-Match", "*"),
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
        if let Some((members, name)) = place(body, pointer) {
            members.insert(name.to_owned(), value);
        }
    }

    /// The same with a precondition of the caller's making.
    pub(crate) fn expect(&mut self, name: &str, value: &str) {
        self.expects = Some((name.to_owned(), value.to_owned()));
    }

    /// The same under another grant.
    pub(crate) fn under(&self, grant: &Grant) -> Self {
        Self { grant: Some(grant.clone()), ..self.clone() }
    }

    /// The same with the key of another write.
    pub(crate) fn keyed_as(&self, other: &Self) -> Self {
        Self { key: other.key.clone(), ..self.clone() }
    }

    /// The same with somebody's yes.
    pub(crate) fn approved_by(&self, statement: &str) -> Self {
        Self { approval: Some(statement.to_owned()), ..self.clone() }
    }

    pub(crate) fn without_grant(&self) -> Self {
        Self { grant: None, ..self.clone() }
    }

    pub(crate) fn without_key(&self) -> Self {
        Self { key: None, ..self.clone() }
    }

    /// The same without a word on the version that is expected.
    pub(crate) fn unconditional(&self) -> Self {
        let mut draft = Self { expects: None, ..self.clone() };
        if let (Some((pointer, _)), Some(body)) = (&self.expects, &mut draft.body)
            && let Some((members, name)) = place(body, pointer)
        {
            members.remove(name);
        }
        draft
    }

    /// As it is sent.
    ///
    /// # Errors
    /// Where the description of the service has a header that can't be sent.
    pub(crate) fn request(&self) -> Result<Request<Bytes>, http::Error> {
        let body = self.body.as_ref().map(|body| Bytes::from(body.to_string()));
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in self.headers.iter().chain(&self.expects) {
            // A version in the body has its pointer here, for those who read the report.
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

    /// As it is shown.
    pub(crate) fn shown(&self, who: &'static str) -> Shown {
        let mut shown = Shown::new(who, self.method.as_str(), &self.path);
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

/// The object that a JSON pointer's last member is in, and the member's name.
fn place<'a>(body: &'a mut Value, pointer: &'a str) -> Option<(&'a mut Map<String, Value>, &'a str)> {
    let (parent, name) = pointer.rsplit_once('/')?;
    Some((body.pointer_mut(parent)?.as_object_mut()?, name))
}

/// `If-Match` wants an entity tag, also where the version was read from a body.
fn as_tag(header: &str, version: &str) -> String {
    let is_tag = version.ends_with('"');
    if header.eq_ignore_ascii_case("If-Match") && !is_tag {
        format!("\"{version}\"")
    } else {
        version.to_owned()
    }
}
