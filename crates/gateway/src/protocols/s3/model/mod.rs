//! S3: an object's state is its `ETag`, and a listing stands for the state of its keys at the time of its `Date`.
mod copies;
mod landing;
mod settings;
mod undo;

use super::S3;
use crate::check::preview::{Content, Review};
use crate::check::{
    FirstSend, Found, Landing, Model, Reach, Reader, digest,
    etag::{self, header, state_of, tag_of},
    reach, words,
};
use crate::protocols::s3::facts::Fact;
use crate::{
    config::Auth,
    request::Call,
    response::Buffered,
    syntax::{
        encoding::encode,
        headers::{is_listed, set},
    },
};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use landing::{confirm_completion, confirm_copy};
use percent_encoding::percent_decode_str;
use ringfence_protocol::gateway::ReviewDepth;
use ringfence_protocol::{
    Problem, ResourceId,
    api::RuleCondition,
    gateway::{
        CheckRules, Extent, InspectionDepth, InspectionRequest, ObjectState, Observation, ReadKind,
        WriteKind, WriteTarget, WrittenObjects,
    },
};
use settings::setting;
use std::{collections::BTreeSet, ops::ControlFlow};
use tracing::debug;
use unicode_normalization::is_nfc;

/// The part of a long name that its resource ID keeps in front of a hash.
const MAX_PREFIX_BYTES: usize = 94;
const MAX_CONCURRENT_READS: usize = 32;
/// The headers without which a store refuses to read an object.
const FOR_READS: &str =
    "x-amz-expected-bucket-owner x-amz-request-payer x-amz-server-side-encryption-customer-*";
const COPY_SOURCE: &str = "x-amz-copy-source";

/// An object of a write.
struct Object {
    resource: ResourceId,
    key: String,
    path: String,
}

/// Returns the bucket, and the key if the path has one.
fn bucket_and_key<'a>(call: &'a Call<'_>) -> (&'a str, Option<String>) {
    let path = call.path().trim_start_matches('/');
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    (bucket, (!key.is_empty()).then(|| percent_decode_str(key).decode_utf8_lossy().into_owned()))
}

/// Whether overwriting a key can lose anything. A folder marker is empty, and the writers of a Delta table derive its
/// checkpoints from the log and replace them freely.
fn has_content(key: &str) -> bool {
    let (folder, name) = key.rsplit_once('/').unwrap_or(("", key));
    let is_checkpoint = name == "_last_checkpoint" || name.contains(".checkpoint.");
    !(name.is_empty() || (folder.rsplit('/').next() == Some("_delta_log") && is_checkpoint))
}

/// Returns the resource under which a key is checked. Its Unicode spellings share a lease, but are different objects.
fn resource_of(call: &Call<'_>, placeholder: &str, key: &str) -> Result<ResourceId, Problem> {
    match placeholder {
        _ if !is_nfc(key) => call.resource_with(placeholder, &format!("{key}.{:x}", digest(key))),
        "key" => call.resource(),
        _ => call.resource_with(placeholder, key),
    }
}

/// Returns the keys of a write, each once.
fn named_objects(call: &Call<'_>) -> Result<Vec<Object>, Problem> {
    let (bucket, key) = bucket_and_key(call);
    let mut objects = Vec::new();
    if let Some(key) = key {
        objects.push(Object { resource: resource_of(call, "key", &key)?, key, path: call.path().to_owned() });
    }
    for key in call.facts.get(Fact::DeletedKey) {
        let path = format!("/{bucket}/{}", key.split('/').map(encode).collect::<Vec<_>>().join("/"));
        objects.push(Object { resource: resource_of(call, "deleted_key", key)?, key: key.clone(), path });
    }

    // A batch can name the same key twice.
    let mut seen = BTreeSet::new();
    objects.retain(|object| seen.insert(object.resource.clone()));
    Ok(objects)
}

fn written_objects(call: &Call<'_>) -> Result<Vec<Object>, Problem> {
    Ok(named_objects(call)?.into_iter().filter(|object| has_content(&object.key)).collect())
}

fn deletes(call: &Call<'_>) -> bool {
    call.facts.has(Fact::DeletedKey) || (call.method == Method::DELETE && setting(call).is_none())
}

fn names_version(call: &Call<'_>) -> bool {
    call.parameter("versionId").is_some() || call.contains("VersionId>")
}

/// Whether a write sets or deletes the current content of one key.
fn replaces_content(call: &Call<'_>) -> bool {
    bucket_and_key(call).1.is_some() && setting(call).is_none() && call.parameter("versionId").is_none()
}

fn read_headers(call: &Call<'_>) -> HeaderMap {
    let kept = call.headers.iter().filter(|(name, _)| is_listed(FOR_READS, name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

async fn head_object(reader: Reader<'_>, path: &str) -> Result<Buffered, Problem> {
    let (call, mut headers) = (reader.call(), read_headers(reader.call()));
    let head = reader.read(Method::HEAD, path, headers.clone()).await?;
    // Only the body of an error says that the credential has expired, for which the reader fails.
    if matches!(head.status.as_u16(), 400 | 403)
        && call.upstream.auth.as_ref().is_some_and(Auth::is_renewable)
    {
        set(&mut headers, "range", "bytes=0-0");
        let again = reader.read(Method::GET, path, headers).await?;
        if again.status != head.status {
            return reader.read(Method::HEAD, path, read_headers(call)).await;
        }
    }
    Ok(head)
}

fn source_path(call: &Call<'_>) -> String {
    let source = header(&call.headers, COPY_SOURCE).replace("%2F", "/").replace("%2f", "/");
    format!("/{}", source.trim_start_matches('/'))
}

fn state_as_of_date(response: &Buffered) -> ObjectState {
    etag::seconds(&response.headers, "date").map_or(ObjectState::Unknown, ObjectState::AsOf)
}

fn probe_sources(call: &Call<'_>, response: &Buffered) -> Vec<Observation> {
    if !response.status.is_success() {
        return Vec::new();
    }

    let sources = call.further_resources().1.iter();
    sources
        .map(|source| Observation::new(source.clone(), ReadKind::Probe, state_as_of_date(response)))
        .collect()
}

fn observe_setting(call: &Call<'_>, response: &Buffered) -> Option<Observation> {
    let resource = settings::resource(call).filter(|_| call.method == Method::GET)?;
    debug!("counts as a read of the setting: the response shows its document");
    Some(Observation::new(resource, ReadKind::Read, settings::state(call, response)))
}

fn observe_bucket(call: &Call<'_>, response: &Buffered) -> Option<Observation> {
    if call.method != Method::GET || bucket_and_key(call).0.is_empty() {
        debug!("counts as nothing: the request gets neither keys nor a setting of a bucket");
        return None;
    }
    if setting(call).is_some() {
        return observe_setting(call, response);
    }

    // A listing of one key only tests whether a folder exists.
    let is_test = matches!(call.parameter("max-keys").as_deref(), Some("0" | "1"))
        && call.parameter("continuation-token").or_else(|| call.parameter("marker")).is_none();
    if is_test {
        debug!("counts as nothing: a listing of at most one key only tests whether a folder exists");
        return None;
    }
    if !response.status.is_success() {
        debug!(status = response.status.as_u16(), "counts as nothing: the listing failed");
        return None;
    }

    // The resource is the folder, so only the part of the prefix after the last slash remains.
    let prefix = call.parameter("prefix").unwrap_or_default();
    let start = prefix.rsplit('/').next().and_then(|start| ResourceId::from_name(start).ok());
    let kind = ReadKind::Listing {
        prefix: start.map(|start| format!("{:.MAX_PREFIX_BYTES$}", start.as_str())).unwrap_or_default(),
        is_shallow: call.parameter("delimiter").is_some_and(|delimiter| delimiter == "/"),
    };
    let resource = call.resource().ok()?;
    debug!("counts as a listing: it shows keys, but not their content");
    Some(Observation::new(resource, kind, state_as_of_date(response)))
}

/// Whether the client is the S3 backend of Terraform or `OpenTofu`. It saves its state after it has changed resources,
/// so a needless rejection would orphan those.
fn reloads_state(call: &Call<'_>) -> bool {
    let mut products = header(&call.headers, "user-agent").split(' ');
    products.any(|product| product.starts_with("Terraform/") || product.starts_with("OpenTofu"))
}

/// Returns how the read of one key counts, and the state of that key.
async fn classify_read(reader: Reader<'_>, response: &Buffered) -> Result<(ReadKind, ObjectState), Problem> {
    let call = reader.call();
    if setting(call).is_some() {
        debug!("counts as a probe: the response shows a setting of the object, and not its content");
        return Ok((ReadKind::Probe, state_as_of_date(response)));
    }
    if response.status == StatusCode::FORBIDDEN {
        // The credential may instead lack the key that decrypts an existing object.
        let head =
            if call.method == Method::HEAD { None } else { Some(head_object(reader, call.path()).await?) };
        if head.is_some_and(|head| head.status.is_success()) {
            return Ok((ReadKind::UncheckedProbe, ObjectState::Unknown));
        }

        debug!(
            "counts as finding nothing: a credential that may not list the bucket gets 403 for a missing key"
        );
        let kind = if call.method == Method::HEAD { etag::probe_kind(call, true) } else { ReadKind::Read };
        return Ok((kind, ObjectState::Missing));
    }
    let Some(version) = call.parameter("versionId") else {
        return Ok((etag::read_kind(call, response), state_of(tag_of(response))));
    };

    // A named version shows the state of its key only if it is the current one.
    let current = head_object(reader, call.path()).await?;
    let current_version = match header(&current.headers, "x-amz-version-id") {
        // An object that was stored without versioning has this ID.
        "" => "null",
        id => id,
    };
    let state = state_of(tag_of(&current));
    if current_version == version && tag_of(&current) == tag_of(response) {
        return Ok((etag::read_kind(call, response), state));
    }

    debug!("counts as a probe: the requested version is not the current one");
    Ok((ReadKind::Probe, state))
}

fn write_kind(call: &Call<'_>) -> WriteKind {
    if etag::chosen(call).is_some() {
        // Some stores ignore a condition on any other request.
        let is_put =
            call.method == Method::PUT && replaces_content(call) && !call.headers.contains_key(COPY_SOURCE);
        if is_put {
            debug!("counts as conditional: the client chose the state that its upload replaces");
            return WriteKind::Conditional;
        }
        debug!("does not count as conditional: some stores enforce a condition only on a plain upload");
    }

    if deletes(call) { WriteKind::Delete } else { WriteKind::Overwrite }
}

/// Returns the `ETag` in the result of a copy or of a multipart upload.
fn etag_in_result(body: &str) -> Option<String> {
    let tag = body.split_once("<ETag>")?.1.split_once('<')?.0;
    let tag = tag.replace("&quot;", "").replace("&#34;", "").replace("&#x22;", "");
    (!tag.is_empty()).then_some(tag)
}

/// Returns the state in which a successful write has left each of its objects.
fn state_after_write(call: &Call<'_>, before: Option<&Found>, response: &Buffered) -> ObjectState {
    // A setting, such as the tags, does not change the content.
    if setting(call).is_some() {
        return before.map(|found| found.object.state.clone()).unwrap_or_default();
    }

    let body = response.decompressed().unwrap_or_default();
    let body = String::from_utf8_lossy(&body);
    if !deletes(call) {
        return state_of(etag_in_result(&body).as_deref().or_else(|| tag_of(response)));
    }

    if names_version(call) {
        debug!("the state after the deletion is unknown: deleting a version can uncover an older one");
        return ObjectState::Unknown;
    }
    if body.contains("<Error>") {
        debug!("the state after the deletion is unknown: the store reports an error for some keys");
        return ObjectState::Unknown;
    }
    ObjectState::Missing
}

impl Model for S3 {
    fn is_checked(&self, call: &Call<'_>) -> bool {
        if !call.route.checks_stale_reads() {
            debug!("not checked: the route has no check");
            return false;
        }

        let is_bucket =
            bucket_and_key(call).1.is_none() && setting(call).is_none() && !call.facts.has(Fact::DeletedKey);
        if is_bucket {
            debug!("not checked: the request is for the bucket itself");
            return false;
        }
        true
    }

    fn needs_body(&self, call: &Call<'_>) -> bool {
        call.method == Method::GET && settings::resource(call).is_some()
    }

    fn hides_missing(&self, call: &Call<'_>) -> bool {
        call.method.is_safe() && replaces_content(call)
    }

    fn observe<'a>(
        &'a self,
        reader: Reader<'a>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            let Some(key) = bucket_and_key(call).1 else {
                return Ok(observe_bucket(call, response).into_iter().collect());
            };
            if !call.method.is_safe() {
                debug!("counts at most as a probe of its copy source: the request does not get the object");
                return Ok(probe_sources(call, response));
            }
            if !has_content(&key) && setting(call).is_none() {
                debug!("counts as nothing: the key is a folder marker or a delta checkpoint");
                return Ok(Vec::new());
            }
            if call.facts.has(Fact::Upload) {
                debug!("counts as nothing: the request is for an unfinished upload");
                return Ok(Vec::new());
            }

            let (mut kind, state) = classify_read(reader, response).await?;
            if kind == ReadKind::Read && reloads_state(call) {
                debug!("counts as a reload: the client keeps no earlier read result of its state");
                kind = ReadKind::Reload;
            }
            let object = Observation::new(resource_of(call, "key", &key)?, kind, state);
            Ok([object].into_iter().chain(observe_setting(call, response)).collect())
        })
    }

    fn rules(&self, call: &Call<'_>) -> Result<CheckRules, Problem> {
        let rules =
            CheckRules { extent: Extent::Object, max_depth: InspectionDepth::State, ..CheckRules::default() };

        // A write that names no key changes at most a setting of the bucket.
        if bucket_and_key(call).1.is_none() && !call.facts.has(Fact::DeletedKey) {
            return Ok(CheckRules { objects: Some(settings::resource(call).into_iter().collect()), ..rules });
        }

        let mut objects: Vec<_> = written_objects(call)?.into_iter().map(|object| object.resource).collect();
        objects.extend(settings::resource(call));
        // A rename also removes its source.
        if call.headers.contains_key("x-amz-rename-source") {
            objects.extend_from_slice(call.further_resources().0);
        }

        let kind = write_kind(call);
        Ok(CheckRules { objects: Some(objects), kind, ..rules })
    }

    fn reach(&self, call: &Call<'_>) -> Result<Reach, Problem> {
        let mut targets = reach::of_request(call)?;
        // A key that the run has created can have earlier versions of others, so this deletion is never free.
        if deletes(call) && names_version(call) {
            let own = WriteTarget::new(call.resource()?.scope(), reach::actions(&[call.action().as_str()]));
            targets.push(WriteTarget { conditions: vec![RuleCondition::Delete], ..own });
        }
        Ok(Reach { targets, needs_lookup: false })
    }

    fn inspect<'a>(
        &'a self,
        reader: Reader<'a>,
        request: &'a InspectionRequest,
    ) -> BoxFuture<'a, Result<Vec<Found>, Problem>> {
        Box::pin(async move {
            let objects = written_objects(reader.call())?;
            let last = u16::try_from(objects.len()).unwrap_or(u16::MAX);
            let wanted = (0..).zip(objects).filter(|(position, _)| request.objects.contains(position));
            let read = |(position, object): (u16, Object)| async move {
                let found = etag::found(position, &head_object(reader, &object.path).await?);
                Ok::<_, Problem>(Found {
                    pin: found.pin.filter(|_| replaces_content(reader.call())),
                    ..found
                })
            };

            let mut found: Vec<_> = stream::iter(wanted.collect::<Vec<_>>())
                .map(read)
                .buffered(MAX_CONCURRENT_READS)
                .try_collect()
                .await?;

            if request.objects.contains(&last) && settings::resource(reader.call()).is_some() {
                let object = settings::inspect(reader, last).await?;
                found.push(Found { object, ..Found::default() });
            }
            Ok(found)
        })
    }

    fn review<'a>(
        &'a self,
        reader: Reader<'a>,
        _depth: ReviewDepth,
    ) -> BoxFuture<'a, Result<Review, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            let is_setting = setting(call).is_some() && call.method != Method::POST;
            if !self.is_checked(call) || !(is_setting || replaces_content(call)) {
                return Ok(Review::default());
            }

            let target = if is_setting { &call.target } else { call.path() };
            let (before, tag) = Content::read(reader, target, read_headers(call)).await?;
            let after = if call.facts.has(Fact::Upload) {
                // The body of a completion only lists the parts.
                Content::Unknown
            } else if call.headers.contains_key(COPY_SOURCE) {
                Content::read(reader, &source_path(call), HeaderMap::new()).await?.0
            } else {
                Content::of_request(reader)
            };
            let review = Review::of_content(reader, &before, &after);

            // Deleting what is gone always passes, and the store enforces the client's own condition.
            let is_free = matches!((before, after), (Content::Missing, Content::Missing))
                || self.rules(call)?.kind == WriteKind::Conditional;
            if is_free {
                return Ok(Review { state: None, ..review });
            }

            // An `ETag` identifies the content of an object, but not its settings.
            let state = match tag.as_deref() {
                Some(tag) if !is_setting => Some(digest(tag)),
                Some(_) | None => review.state,
            };
            Ok(Review { state, ..review })
        })
    }

    fn pinned<'a>(&self, call: &Call<'a>, pin: &str) -> Option<Call<'a>> {
        etag::pinned(call, pin)
    }

    /// Some stores that are built on Ceph compare the quotes too.
    fn respell_pin<'p>(&self, pin: &'p str) -> Option<&'p str> {
        Some(pin.trim_matches('"'))
    }

    /// After such a conflict, AWS requires a new upload.
    fn is_spent(&self, call: &Call<'_>, response: &Buffered) -> bool {
        call.facts.has(Fact::Upload) && response.status == StatusCode::CONFLICT
    }

    fn written<'a>(
        &'a self,
        reader: Reader<'a>,
        before: Option<&'a Found>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, WrittenObjects> {
        Box::pin(async move {
            let call = reader.call();
            let state = state_after_write(call, before, response);
            let mut states = vec![state.clone(); written_objects(call).map_or(0, |objects| objects.len())];
            if settings::resource(call).is_some() && self.is_checked(call) {
                // A store normalizes the document. If it still returns the old one, the run must read before its next write.
                states.push(settings::read(reader).await.unwrap_or_default());
            }

            let mut probes = probe_sources(call, response);
            if replaces_content(call) {
                probes.extend(
                    call.further_resources()
                        .1
                        .iter()
                        .map(|source| Observation::new(source.clone(), ReadKind::Unchecked, state.clone())),
                );
            }
            WrittenObjects { states, probes, ..WrittenObjects::default() }
        })
    }

    /// An upload can be completed only once.
    fn excludes_late_sends(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::Upload)
    }

    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            if !replaces_content(call) {
                debug!("the lost write stays open: it does not replace the content of one key");
                return Ok(Landing::Open);
            }

            let current = head_object(reader, call.path()).await?;
            if let ControlFlow::Break(landing) = etag::compare(call, first, &current) {
                return Ok(landing);
            }

            // The object has changed since the write was sent, but another writer may have changed it.
            if let Some(upload_id) = call.parameter("uploadId") {
                return confirm_completion(reader, &upload_id, &current).await;
            }
            if call.headers.contains_key(COPY_SOURCE) {
                return confirm_copy(reader, &current).await;
            }
            etag::landing_of_put(reader, call.path(), read_headers(call)).await
        })
    }

    fn deletes_many(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::DeletedKey)
    }

    fn undoable(&self) -> Option<&'static dyn crate::check::record::Undoable> {
        Some(&Self)
    }

    fn read_command(&self, call: &Call<'_>, resource: &ResourceId) -> Option<Vec<String>> {
        let (bucket, _) = bucket_and_key(call);
        if settings::resource(call).as_ref() == Some(resource) {
            return Some(words(["curl", &format!("{}{}", call.base_url.as_ref()?, settings::target(call))]));
        }

        let object = written_objects(call).ok()?.into_iter().find(|object| object.resource == *resource)?;
        Some(words(["aws", "s3", "cp", &format!("s3://{bucket}/{}", object.key), "-"]))
    }
}
