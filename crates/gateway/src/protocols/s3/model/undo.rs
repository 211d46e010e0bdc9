//! The undo of S3 writes. The earlier state is a version that the store keeps, or else a copy.
use super::{
    COPY_SOURCE, S3, bucket_and_key, copies, deletes, etag_in_result, named_objects, names_version,
    settings::setting,
};
use crate::{
    check::{
        Reader, digest, etag,
        preview::Content,
        reader::is_missing,
        record::{
            ChangeData, CopySource, Locator, MAX_COPY_BYTES, Reverting, Snapshot, States, Undoable,
            by_action, header_map, listed_headers,
        },
    },
    protocols::s3::facts::{Fact, check_xml_depth},
    request::Call,
    response::Buffered,
    syntax::encoding::encode,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use ringfence_protocol::{
    Problem,
    gateway::{RecordedChange, Reversal},
};

/// The headers that a store returns with an object, and takes with an upload.
const METADATA: &str = "cache-control content-disposition content-encoding content-language content-type expires x-amz-meta-* \
    x-amz-server-side-encryption x-amz-server-side-encryption-aws-kms-key-id x-amz-server-side-encryption-bucket-key-enabled \
    x-amz-storage-class x-amz-website-redirect-location";
/// A customer's encryption key is not among them, so such an object is never read.
const ACCESS: &str = "x-amz-expected-bucket-owner x-amz-request-payer";
/// The version of an object that was stored without versioning.
const UNVERSIONED: &str = "null";
/// The largest object that one request can copy.
const MAX_COPIED_BYTES: u64 = 5 << 30;

fn version_of(response: &Buffered) -> Option<String> {
    Some(response.header("x-amz-version-id")).filter(|id| !["", UNVERSIONED].contains(id)).map(str::to_owned)
}

/// Identifies a state by its version, or else by the user's metadata, unless a store might return that in another spelling.
fn revision_of(version: Option<&str>, headers: Option<&HeaderMap>) -> Option<u64> {
    version.map(digest).or_else(|| {
        let metadata = format!("{:?}", listed_headers("x-amz-meta-*", headers?));
        (metadata.is_ascii() && !metadata.contains(['_', '%', '?'])).then(|| digest(&metadata))
    })
}

/// Whether a write changes only an object's tags. Its record lets an undo reach the run's earlier writes of that object.
fn sets_tags(call: &Call<'_>) -> bool {
    bucket_and_key(call).1.is_some() && setting(call).is_some_and(|name| name == "tagging")
}

fn is_archived(response: &Buffered) -> bool {
    let has_class = matches!(response.header("x-amz-storage-class"), "GLACIER" | "DEEP_ARCHIVE");
    (has_class || response.headers.contains_key("x-amz-archive-status"))
        && !response.header("x-amz-restore").contains("ongoing-request=\"false\"")
}

/// Reads an object. Of an archived one, a store shows only the headers.
async fn fetch(
    reader: Reader<'_>,
    object: &Locator,
    target: &str,
) -> Result<(Buffered, Option<Bytes>), Problem> {
    let (response, content) = reader.download(target, header_map(&object.headers), MAX_COPY_BYTES).await?;
    if response.status == StatusCode::FORBIDDEN {
        let head = reader.read(Method::HEAD, target, header_map(&object.headers)).await?;
        if is_archived(&head) {
            return Ok((head, None));
        }
    }
    Ok((response, content))
}

/// Whether an object grants access to others than its owner. A store without ACLs rejects the request.
async fn has_acl(reader: Reader<'_>, object: &Locator) -> bool {
    let response =
        reader.read(Method::GET, &format!("{}?acl", object.target), header_map(&object.headers)).await;
    let Some(body) = response.ok().and_then(|response| Some(response.decompressed()?.to_vec())) else {
        return false;
    };

    let body = String::from_utf8_lossy(&body);
    let mut accounts = body.split("<ID>").skip(1).map(|rest| rest.split('<').next());
    let owner = accounts.next();
    body.contains("<AccessControlPolicy") && (body.contains("<URI>") || accounts.any(|it| Some(it) != owner))
}

/// Returns the source of a copy as it is now. A copy onto the same key has none.
async fn copy_source(reader: Reader<'_>, object: &Locator) -> Option<Box<CopySource>> {
    let target = copies::source_of(reader.call())?;
    if target.split('?').next() == Some(&object.target) {
        return None;
    }

    let head = reader.read(Method::HEAD, &target, header_map(&object.headers)).await.ok();
    let validators = head.and_then(|head| snapshot_of(&head, None)).unwrap_or_default().validators;
    Some(Box::new(CopySource { target, validators }))
}

/// Explains how a person can restore a version that one request cannot copy.
fn manual_steps(object: &Locator, version: &str, response: &Buffered) -> Option<String> {
    let bucket = object.target.split('/').nth(1)?;
    let options =
        shlex::try_join(["--bucket", bucket, "--key", &object.name, "--version-id", version]).ok()?;
    if is_archived(response) {
        let request = if response.headers.contains_key("x-amz-archive-status") { "{}" } else { "Days=7" };
        return Some(format!(
            "its earlier version is archived; run `aws s3api restore-object {options} --restore-request {request}`, and repeat \
             the undo once that has finished"
        ));
    }

    let is_too_large =
        response.header("content-length").parse().is_ok_and(|bytes: u64| bytes > MAX_COPIED_BYTES);
    is_too_large.then(|| format!("its earlier version exceeds 5 GB; download it with `aws s3api get-object {options} FILE`, and upload that with `aws s3 cp`"))
}

fn snapshot_of(response: &Buffered, content: Option<Bytes>) -> Option<Snapshot> {
    if response.status != StatusCode::OK {
        return is_missing(response.status).then(Snapshot::default);
    }

    // Some stores keep the coding of the upload, which would make them misread the next one.
    let mut headers = listed_headers(METADATA, &response.headers);
    if let Some((name, codings)) = headers.remove_entry("content-encoding") {
        let kept =
            Vec::from_iter(codings.split(',').map(str::trim).filter(|it| *it != "aws-chunked")).join(",");
        headers.extend((!kept.is_empty()).then_some((name, kept)));
    }
    etag::tag_of(response).map(|tag| Snapshot {
        no_copy: (content.is_none() && is_archived(response)).then_some("it was archived"),
        content,
        headers,
        version: version_of(response),
        revision: revision_of(version_of(response).as_deref(), Some(&response.headers)),
        pin: Some(tag.to_owned()),
        modified_s: etag::seconds(&response.headers, "last-modified"),
        has_other_parts: !matches!(response.header("x-amz-tagging-count"), "" | "0"),
        ..Snapshot::identified_by(tag.trim_matches('"'))
    })
}

/// Whether the result of a batch delete has an error for a key.
fn has_failed(result: &str, key: &str) -> Option<bool> {
    if !result.contains("<Error>") {
        return Some(false);
    }
    check_xml_depth(result).ok()?;
    let document = roxmltree::Document::parse(result).ok()?;
    let errors = document.descendants().filter(|node| node.tag_name().name() == "Error");
    Some(
        errors
            .flat_map(|error| error.children())
            .any(|it| it.tag_name().name() == "Key" && it.text() == Some(key)),
    )
}

impl Undoable for S3 {
    fn objects(&self, call: &Call<'_>) -> Option<Vec<Locator>> {
        // A deleted version is gone for good.
        if (setting(call).is_some() && !sets_tags(call)) || (deletes(call) && names_version(call)) {
            return None;
        }

        let located = named_objects(call).ok()?.into_iter().map(|object| {
            let resource = if call.facts.has(Fact::DeletedKey) {
                call.resource_with("deleted_key", &object.key)
            } else {
                call.resource()
            };
            Some(Locator {
                resource: resource.ok()?,
                target: object.path,
                headers: listed_headers(ACCESS, &call.headers),
                name: object.key,
            })
        });
        located.collect()
    }

    fn deletes(&self, call: &Call<'_>) -> bool {
        deletes(call)
    }

    fn read<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            let (response, content) = fetch(reader, object, &object.target).await?;
            Ok(snapshot_of(&response, content))
        })
    }

    fn read_before<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            let mut state = self.read(reader, object).await?;
            if sets_tags(reader.call()) {
                let named = reader.call().parameter("versionId");
                return Ok(
                    state.filter(|state| named.is_none() || named.as_deref() == state.version.as_deref())
                );
            }
            if let Some(state) = state.as_mut().filter(|state| !state.is_missing()) {
                state.lost =
                    match (state.has_other_parts && state.version.is_none(), has_acl(reader, object).await) {
                        (true, true) => Some("its tags and its ACL"),
                        (true, false) => Some("its tags"),
                        (false, true) => Some("its ACL"),
                        (false, false) => None,
                    };
            }
            Ok(state)
        })
    }

    fn stores_files(&self) -> bool {
        true
    }

    fn note_part(&self, call: &Call<'_>) {
        copies::note_part(call);
    }

    fn state_after<'a>(
        &'a self,
        reader: Reader<'a>,
        data: &'a mut ChangeData,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Option<Snapshot>> {
        Box::pin(async move {
            let (call, version) = (reader.call(), version_of(response));
            if sets_tags(call) {
                return Some(Snapshot {
                    modified_s: etag::seconds(&response.headers, "date"),
                    sets_other_parts: true,
                    has_other_parts: call.method == Method::PUT,
                    ..data.before.clone()
                });
            }
            let body = response.decompressed()?;
            let body = String::from_utf8_lossy(&body);

            // The object is older than the bucket's versioning, which has now kept it.
            if version.is_some() && !data.before.is_missing() && data.before.content.is_none() {
                data.before.version.get_or_insert_with(|| UNVERSIONED.into());
            }
            if deletes(call) {
                return Some(if has_failed(&body, &data.object.name)? {
                    data.before.clone()
                } else {
                    Snapshot::default()
                });
            }

            let is_upload = call.method == Method::PUT && !call.headers.contains_key(COPY_SOURCE);
            let tag = etag_in_result(&body).or_else(|| etag::tag_of(response).map(str::to_owned))?;
            Some(Snapshot {
                content: (is_upload && version.is_none())
                    .then(|| Content::of_request(reader))
                    .and_then(Content::into_bytes),
                revision: revision_of(version.as_deref(), is_upload.then_some(&call.headers)),
                version,
                modified_s: etag::seconds(&response.headers, "date"),
                source: copy_source(reader, &data.object).await,
                sets_other_parts: !is_upload
                    || !listed_headers("x-amz-acl x-amz-grant-* x-amz-tagging", &call.headers).is_empty(),
                has_other_parts: !is_upload || call.headers.contains_key("x-amz-tagging"),
                ..Snapshot::identified_by(tag.trim_matches('"'))
            })
        })
    }

    fn describe(&self, call: &Call<'_>, data: &ChangeData, change: &mut RecordedChange) {
        change.if_missing = by_action("put");
        change.if_present = by_action(if data.before.is_missing() { "delete" } else { "put" });
        if sets_tags(call) {
            change.if_present = Reversal::Impossible("its earlier tags were not recorded".into());
            change.if_missing = change.if_present.clone();
        }
        // An `ETag` does not cover the metadata.
        change.is_inexact = true;
    }

    /// A later write of equal content shows only in the version, the metadata or the time.
    fn goal(&self, states: &States) -> Option<Snapshot> {
        let (expected, current) = (states.expected.as_ref()?, &states.current);
        let times = expected.modified_s.zip(current.modified_s).filter(|_| expected.version.is_none());
        let is_rewritten = expected.revision.zip(current.revision).is_some_and(|(left, found)| left != found)
            || times.is_some_and(|(written, modified)| modified > written + 1);
        let has_new_tags = current.has_other_parts && !expected.has_other_parts;
        (states.is_as_expected() && !is_rewritten && !has_new_tags).then(|| states.before.clone())
    }

    fn revert<'a>(
        &'a self,
        reader: Reader<'a>,
        states: &'a States,
        goal: &'a mut Snapshot,
    ) -> BoxFuture<'a, Result<Result<Reverting, String>, Problem>> {
        Box::pin(async move {
            let mut write = Reverting::whole(states, goal);
            let Some(version) = &goal.version else { return Ok(Ok(write)) };

            let source =
                format!("{}?versionId={}", states.object.target.replace('+', "%2B"), encode(version));
            let (response, content) = fetch(reader, &states.object, &source).await?;
            let Some(kept) = snapshot_of(&response, content).filter(|it| it.validators == goal.validators)
            else {
                return Ok(Err(format!(
                    "the store no longer has its version {version}, or the gateway may not read it"
                )));
            };
            if let Some(steps) = manual_steps(&states.object, version, &response) {
                return Ok(Err(steps));
            }
            goal.content = kept.content;

            // Some stores copy an object onto its own key only if the request states the metadata. The tags come from the source.
            write.headers.insert("x-amz-metadata-directive".into(), "REPLACE".into());
            write.headers.insert(COPY_SOURCE.into(), source);
            Ok(Ok(Reverting { body: Bytes::new(), ..write }))
        })
    }
}
