//! Parses the guard's headers once per request.
use super::{declarations::Declarations, query::Query};
use crate::{
    guard::Guard,
    idempotency::command::Command,
    precondition::{Expected, Preconditions},
    refusal::{MissingPrecondition, MissingVersion, Reason, Refusal, Unauthenticated},
    verify::{VerifiedApproval, VerifiedGrant},
};
use http::{
    HeaderMap, HeaderValue, Method,
    header::{AsHeaderName, IF_MATCH, IF_NONE_MATCH},
};
use ringfence_protocol::{
    APPROVAL_HEADER, GRANT_HEADER, IF_VERSION_HEADER, PREVIEW_HEADER,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey, KeyError},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

/// A request's verified grant and approval, and its parsed idempotency key and preconditions.
#[derive(Debug, Clone)]
pub(super) struct GuardHeaders {
    pub(super) grant: Option<VerifiedGrant>,
    pub(super) key: Option<IdempotencyKey>,
    pub(super) approval: Option<VerifiedApproval>,
    pub(super) preconditions: Preconditions,
    pub(super) preview: bool,
    /// The headers that the route includes in the command.
    pub(super) command_headers: Vec<(&'static str, Option<String>)>,
    /// The query parameters that the route does not exempt.
    pub(super) query: Query,
    /// The declarations of the route with the parameters of the path, if it has any.
    pub(super) declarations: Option<Arc<(Declarations, BTreeMap<&'static str, String>)>>,
    /// The command that the handler builds, with which the layer describes its response.
    pub(super) command: Arc<BuiltCommand>,
    pub(super) route: Option<DeclaredRoute>,
}

#[derive(Debug, Default)]
pub(super) struct BuiltCommand {
    pub(super) plain: OnceLock<Command>,
    /// Set by admission, if an approver gets another form.
    pub(super) shown: Arc<OnceLock<Command>>,
    pub(super) disregards_independent: OnceLock<bool>,
}

/// The part of a request's [`Route`](super::Route) that identifies its command.
#[derive(Debug, Clone)]
pub(super) struct DeclaredRoute {
    pub(super) name: String,
    pub(super) resource: &'static str,
    pub(super) is_shared: Option<bool>,
    pub(super) has_text_keys: bool,
    pub(super) stores_response: bool,
}

/// The grant and idempotency key that every write requires.
pub(super) struct Credentials {
    pub(super) grant: VerifiedGrant,
    pub(super) key: IdempotencyKey,
}

impl GuardHeaders {
    /// Authenticates the request, then parses the remaining headers.
    pub(super) async fn of(
        headers: &HeaderMap,
        guard: &Guard,
        command_headers: &[&'static str],
    ) -> Result<Self, Refusal> {
        let grant = match single_header(headers, GRANT_HEADER) {
            None => None,
            Some(token) => {
                let token = token.ok_or(Reason::Unauthenticated(Unauthenticated::Header))?;
                Some(guard.authenticate(token).await?)
            }
        };
        let approval = match single_header(headers, APPROVAL_HEADER) {
            None => None,
            Some(token) => {
                let token = token.ok_or(Reason::ApprovalMismatch { what: "the header" })?;
                Some(guard.authenticate_approval(token).await?)
            }
        };
        let key = key(headers)?;
        let preview = preview(headers)?;
        let sent = |name| joined(headers, name).map(|value| String::from_utf8_lossy(&value).into_owned());
        let command_headers = command_headers.iter().map(|name| (*name, sent(*name))).collect();
        let preconditions = preconditions(headers)?;
        Ok(Self {
            grant,
            key,
            approval,
            preconditions,
            preview,
            command_headers,
            query: Query::default(),
            declarations: None,
            command: Arc::default(),
            route: None,
        })
    }

    /// Requires a grant, an idempotency key and a version, in that order. A missing grant and version are
    /// reported together.
    pub(super) fn for_write(&self) -> Result<(Credentials, Expected), Refusal> {
        let expected = self.preconditions.for_write();
        let credentials = self.credentials(expected.as_ref().err().copied())?;
        match expected {
            Ok(expected) => Ok((credentials, expected)),
            // A preview may omit the version, which its response reports.
            Err(_) if self.preview => Ok((credentials, Expected::unstated())),
            Err(lack) => {
                Err(Reason::PreconditionRequired(MissingPrecondition { grant: false, version: Some(lack) })
                    .into())
            }
        }
    }

    /// Requires a grant and an idempotency key. The version is optional, but must be usable if present.
    pub(super) fn for_action(&self) -> Result<(Credentials, Option<Expected>), Refusal> {
        let credentials = self.credentials(None)?;
        match self.preconditions.for_write() {
            Ok(expected) => Ok((credentials, Some(expected))),
            Err(MissingVersion::Missing) => Ok((credentials, None)),
            Err(lack) => {
                Err(Reason::PreconditionRequired(MissingPrecondition { grant: false, version: Some(lack) })
                    .into())
            }
        }
    }

    fn credentials(&self, version: Option<MissingVersion>) -> Result<Credentials, Refusal> {
        let Some(grant) = self.grant.clone() else {
            return Err(Reason::PreconditionRequired(MissingPrecondition { grant: true, version }).into());
        };
        let key = match &self.key {
            Some(key) => key.clone(),
            // A preview stores nothing, so any key works.
            None if self.preview => IdempotencyKey::from_text(PREVIEW_HEADER).map_err(Reason::KeyInvalid)?,
            None => return Err(Reason::KeyMissing.into()),
        };
        Ok(Credentials { grant, key })
    }
}

/// Returns whether the layer always requires a grant, key and version for this method.
pub(super) fn is_write(method: &Method) -> bool {
    matches!(*method, Method::PUT | Method::PATCH | Method::DELETE)
}

/// Reads a single-valued header. Returns `Some(None)` if it is repeated, empty or not ASCII text.
fn single_header<'h>(headers: &'h HeaderMap, name: &str) -> Option<Option<&'h str>> {
    let mut lines = headers.get_all(name).iter();
    let first = lines.next()?;
    let text = first.to_str().ok().filter(|text| !text.is_empty());
    Some(text.filter(|_| lines.next().is_none()))
}

/// Parses the preview header strictly, so that a typo cannot turn a dry run into a write.
fn preview(headers: &HeaderMap) -> Result<bool, Refusal> {
    match single_header(headers, PREVIEW_HEADER) {
        None | Some(Some("false")) => Ok(false),
        Some(Some("true")) => Ok(true),
        Some(_) => {
            let rule = "must be `true` or `false`";
            Err(Reason::InvalidPrecondition { header: "Ringfence-Preview", rule }.into())
        }
    }
}

fn key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, Refusal> {
    let mut lines = headers.get_all(IDEMPOTENCY_KEY_HEADER).iter();
    let Some(first) = lines.next() else {
        return Ok(None);
    };
    if lines.next().is_some() {
        return Err(Reason::KeyInvalid(KeyError::Syntax).into());
    }
    Ok(Some(IdempotencyKey::from_header(first.as_bytes()).map_err(Reason::KeyInvalid)?))
}

/// Parses the preconditions. `Ringfence-If-Version` overrides `If-Match`, which a proxy may have rewritten.
fn preconditions(headers: &HeaderMap) -> Result<Preconditions, Refusal> {
    let if_none_match = joined(headers, &IF_NONE_MATCH);
    let if_match = match headers.get(IF_VERSION_HEADER) {
        Some(version) => Some(quoted(version)),
        None => joined(headers, &IF_MATCH),
    };
    let header = if headers.contains_key(IF_VERSION_HEADER) { "Ringfence-If-Version" } else { "If-Match" };
    Preconditions::parse_as(header, if_match.as_deref(), if_none_match.as_deref())
}

/// Returns the request's read positions, which only the database parses.
pub(super) fn read_positions(headers: &HeaderMap) -> Option<String> {
    let value = joined(headers, ringfence_protocol::READ_POSITION_HEADER)?;
    (!value.is_empty()).then(|| String::from_utf8_lossy(&value).into_owned())
}

/// Quotes a bare version number, so that both forms are accepted.
fn quoted(version: &HeaderValue) -> Vec<u8> {
    let version = version.as_bytes();
    let is_number = !version.is_empty() && version.iter().all(u8::is_ascii_digit);
    if is_number { [b"\"", version, b"\""].concat() } else { version.to_vec() }
}

/// Joins repeated header lines into one list (RFC 9110 §5.3).
fn joined(headers: &HeaderMap, name: impl AsHeaderName) -> Option<Vec<u8>> {
    let lines: Vec<_> = headers.get_all(name).iter().map(|value| value.as_bytes()).collect();
    (!lines.is_empty()).then(|| lines.join(b", ".as_slice()))
}
