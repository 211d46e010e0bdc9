//! The undo of hand-written routes that GET and PUT a whole document at one path.
use super::{
    Reader, digest, etag,
    preview::{Content, MAX_OBJECT_BYTES},
    reader::is_missing,
    record::{ChangeData, Locator, Reverting, Snapshot, States, Undoable, header_map, listed_headers},
    routes::{Routes, has_read_route, selecting_headers},
};
use crate::{
    config::{Route, VersionSource},
    request::Call,
    response::Buffered,
    syntax::encoding::sha256,
};
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use ringfence_protocol::{
    Problem,
    gateway::{RecordedChange, Reversal, Validators},
};
use serde_json::Value;

const STORED_HEADERS: &str = "content-encoding content-language content-type";

/// Returns the route with another method for the same document.
fn sibling<'a>(call: &Call<'a>, method: &str) -> Option<&'a Route> {
    call.upstream.routes.iter().find(|route| {
        route.method == method
            && !route.is_read()
            && (&route.path, &route.resource) == (&call.route.path, &call.route.resource)
    })
}

/// Whether other routes address objects within the document.
fn is_container(call: &Call<'_>) -> bool {
    let is_below = |inner: &str, outer: &str| {
        let is_alike = |(a, b): (&str, &str)| a == b || a.contains('{') || b.contains('{');
        inner.split('/').count() > outer.split('/').count()
            && inner.split('/').zip(outer.split('/')).all(is_alike)
    };
    call.upstream
        .routes
        .iter()
        .any(|it| is_below(&it.resource, &call.route.resource) || is_below(&it.path, &call.route.path))
}

fn json_digest(bytes: &[u8]) -> Option<u64> {
    let mut document = ringfence_protocol::json::value_from_slice(bytes)
        .ok()
        .filter(|it| it.is_object() || it.is_array())?;
    document.sort_all_objects();
    Some(digest(&document.to_string()))
}

/// An `ETag` counts only if the configuration says that it identifies a state.
fn tag_digest(call: &Call<'_>, response: &Buffered) -> Option<u64> {
    sibling(call, "PUT").filter(|put| put.etag.is_some() || put.version_source() == VersionSource::Header)?;
    etag::tag_of(response).map(|tag| digest(tag.trim_matches('"')))
}

impl Undoable for Routes {
    fn objects(&self, call: &Call<'_>) -> Option<Vec<Locator>> {
        let is_of_document = matches!(call.method, Method::PUT | Method::PATCH | Method::DELETE)
            && has_read_route(call)
            && sibling(call, "PUT").is_some_and(|put| !put.creates)
            && call.further_resources().0.is_empty()
            && !call.path().ends_with('/');
        if !is_of_document {
            return None;
        }

        // The query and any configured header could select the document.
        let mut headers = listed_headers("*", &selecting_headers(call));
        headers.extend(listed_headers(&call.route.headers.join(" "), &call.headers));
        headers.retain(|name, _| {
            !name.starts_with("if-")
                && !name.starts_with("content-")
                && call.route.key_headers().all(|key| !key.eq_ignore_ascii_case(name))
        });
        Some(vec![Locator {
            resource: call.resource().ok()?,
            target: call.target.clone(),
            headers,
            name: call.target.clone(),
        }])
    }

    fn read<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            let (response, content) =
                reader.download(&object.target, header_map(&object.headers), MAX_OBJECT_BYTES).await?;
            if response.status != StatusCode::OK {
                return Ok(is_missing(response.status).then(Snapshot::default));
            }

            // A server may store JSON in another spelling than it received.
            let mut digests = Vec::from_iter(tag_digest(reader.call(), &response));
            digests.extend(content.as_deref().map(|bytes| digest(&sha256(bytes))));
            digests.extend(
                content
                    .as_deref()
                    .filter(|_| response.header("content-type").contains("json"))
                    .and_then(json_digest),
            );
            Ok((!digests.is_empty()).then(|| Snapshot {
                validators: Validators(digests),
                content,
                headers: listed_headers(STORED_HEADERS, &response.headers),
                pin: etag::tag_of(&response).map(str::to_owned),
                ..Snapshot::default()
            }))
        })
    }

    fn state_after<'a>(
        &'a self,
        reader: Reader<'a>,
        _data: &'a mut ChangeData,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Option<Snapshot>> {
        Box::pin(async move {
            let call = reader.call();
            if call.method == Method::DELETE {
                return Some(Snapshot::default());
            }

            // A server that adds fields usually returns the resulting document.
            let mut digests = Vec::from_iter(tag_digest(call, response));
            let returned = response
                .decompressed()
                .filter(|body| digests.is_empty() && !matches!(body.trim_ascii(), b"{}" | b"[]"));
            digests.extend(returned.as_deref().and_then(json_digest));
            let content = Content::of_request(reader).into_bytes().filter(|_| call.method == Method::PUT);
            digests.extend((call.method == Method::PUT).then(|| digest(&call.body.sha256())));
            digests.extend(content.as_deref().and_then(json_digest));
            (!digests.is_empty()).then(|| Snapshot {
                validators: Validators(digests),
                content,
                ..Snapshot::default()
            })
        })
    }

    fn describe(&self, call: &Call<'_>, data: &ChangeData, change: &mut RecordedChange) {
        let by_route = |method| match sibling(call, method).and_then(|route| route.action.clone()) {
            Some(action) => Reversal::Action(action),
            None => Reversal::Impossible(format!("the upstream has no {method} route for it")),
        };
        let may_be_listing = call.route.path.contains("{*")
            && !call.path().contains(".htm")
            && data.before.headers.get("content-type").is_some_and(|it| it.starts_with("text/html"));
        change.if_missing = if may_be_listing {
            Reversal::Impossible(
                "it may have been a directory, of which only the listing was recorded".into(),
            )
        } else {
            by_route("PUT")
        };
        change.if_present = match data.before.is_missing() {
            true if is_container(call) => {
                Reversal::Impossible("it can hold other objects, so an undo never deletes it".into())
            }
            true => by_route("DELETE"),
            false => by_route("PUT"),
        };
        if call.method == Method::DELETE && is_container(call) {
            change.lost = Some("any objects that it held".into());
        }
    }

    fn revert<'a>(
        &'a self,
        reader: Reader<'a>,
        states: &'a States,
        goal: &'a mut Snapshot,
    ) -> BoxFuture<'a, Result<Result<Reverting, String>, Problem>> {
        Box::pin(async move {
            let mut write = Reverting::whole(states, goal);
            let route = sibling(reader.call(), write.method.as_str());
            write.pin.take_if(|_| route.is_none_or(|route| route.etag.is_none()));

            // An upstream that checks versions itself must get the current one.
            let Some(version) = route.and_then(|route| route.version.as_ref()) else { return Ok(Ok(write)) };
            let document = |state: &Snapshot| serde_json::from_slice::<Value>(state.content.as_ref()?).ok();
            if let Some(pointer) = &version.pointer
                && let Some((mut earlier, current)) = document(goal).zip(document(&states.current))
                && let Some((old, new)) = earlier.pointer_mut(pointer).zip(current.pointer(pointer))
            {
                old.clone_from(new);
                write.body = earlier.to_string().into();
            } else if version.source == VersionSource::Header && states.current.is_missing() {
                write.headers.insert("if-none-match".into(), "*".into());
            } else if version.source == VersionSource::Header {
                write.headers.extend(states.current.pin.clone().map(|tag| ("if-match".into(), tag)));
            }
            Ok(Ok(write))
        })
    }
}
