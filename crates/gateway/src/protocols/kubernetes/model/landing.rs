//! The proof that a write whose response was lost has taken effect: the object has changed, and has its result.
use super::{dry_run, object::fields_of, object_of, preconditions, read_object, subresource};
use crate::{
    check::{
        FirstSend, Landing, Reader, etag,
        fields::{Fields, unix_seconds},
        reader::{accept_json, json_of},
    },
    protocols::kubernetes::facts::Target,
    request::Call,
    response::Buffered,
    spool::Payload,
    upstream::Context,
};
use http::{Method, StatusCode};
use ringfence_protocol::{Problem, gateway::ObjectState};
use serde_json::{Value, json};
use tracing::debug;

fn landed(status: StatusCode, document: &Value) -> Landing {
    Landing::with_body(status, "application/json", document.to_string().into())
}

/// Decides whether a deletion that was pinned to `uid` has taken effect.
async fn confirm_deletion(reader: Reader<'_>, target: &Target, uid: &str) -> Result<Landing, Problem> {
    let found = read_object(reader).await?;
    if found.object.state == ObjectState::Unknown {
        debug!("the lost deletion stays open: the object cannot be read");
        return Ok(Landing::Open);
    }
    if found.pin.as_deref() == Some(uid) {
        debug!("the lost deletion stays open: the object still exists");
        return Ok(Landing::Open);
    }

    // A UID never recurs, so the object is gone even if a new one has taken its name.
    debug!("the lost deletion has landed: the pinned object is gone");
    let details = json!({"name": target.name, "uid": uid});
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details});
    Ok(landed(StatusCode::OK, &status))
}

/// Whether the write can account for a change of this field.
fn may_have_changed_field(call: &Call<'_>, field: &str) -> bool {
    // An update replaces the whole object, so it also changes the fields that it leaves out.
    if call.method == Method::PUT {
        return true;
    }

    // Patches have several formats, so this only searches for the last part of the field's path.
    let last_part = field.rsplit(['.', '[', ']']).find(|part| !part.is_empty());
    last_part.is_some_and(|name| call.contains(name))
}

/// Returns the time since the object was created, or was last changed by the write's field manager.
fn own_change_age_s(call: &Call<'_>, response: &Buffered) -> Option<u64> {
    let object = json_of(response);
    let metadata = &object["metadata"];
    let mut changed_s = unix_seconds(&metadata["creationTimestamp"]);

    // A create cannot account for any later change.
    if call.method != Method::POST {
        let manager = call.parameter("fieldManager");
        for entry in metadata["managedFields"].as_array().into_iter().flatten() {
            if entry["manager"].as_str() == manager.as_deref() {
                changed_s = changed_s.max(unix_seconds(&entry["time"]));
            }
        }
    }

    // Both times come from the upstream, so the gateway's clock need not agree with it.
    let now_s = etag::seconds(&response.headers, "date")?;
    Some(now_s.saturating_sub(changed_s?))
}

/// Whether the object has changed since the write was sent, in a way that the write can account for.
fn changed_since_first_send(
    call: &Call<'_>,
    first: &FirstSend,
    response: &Buffered,
    current: &Fields,
) -> bool {
    // If the gateway read the object before the write, it can compare the two states.
    if let Some(before) = &first.before
        && before.object.state != ObjectState::Unknown
    {
        let Some(old) = &before.fields else {
            debug!("the object has changed: it was missing before the write");
            return true;
        };
        if call.method == Method::POST {
            debug!("the create cannot have made the object: it existed before");
            return false;
        }

        let changed = old.difference(current);
        debug!(changed_fields = changed.len(), "compared the object with its state before the write");
        return changed.iter().any(|field| may_have_changed_field(call, field));
    }

    // Otherwise only the timestamps can show a change. Kubernetes records whole seconds, so an earlier
    // write in the same second would look like this one.
    let has_earlier_write = !matches!(first.previous, None | Some(ObjectState::Missing));
    if has_earlier_write {
        debug!("the timestamps prove no change: they may be those of an earlier write");
        return false;
    }

    let (Some(change_age_s), Some(send_age)) = (own_change_age_s(call, response), first.age) else {
        debug!("no change is proven: there are no timestamps to compare");
        return false;
    };
    let send_age_s = send_age.as_secs();
    debug!(change_age_s, send_age_s, "compared the age of the last change with that of the write");
    change_age_s <= send_age_s + 1
}

/// Whether the object has every field of the request's JSON body, with the same value.
fn has_all_sent_fields(call: &Call<'_>, current: &Fields) -> bool {
    let document: Value = serde_json::from_slice(&call.body.bytes).unwrap_or_default();
    let Some(sent) = fields_of(&document) else { return false };
    sent.digests.iter().all(|(name, digest)| current.digests.get(name) == Some(digest))
}

/// Returns the write's body without its required version, which is out of date if the write has landed.
fn body_for_any_version(call: &Call<'_>) -> Payload {
    if preconditions::update_has_version(call)
        && let Some(body) = preconditions::without_version(call)
    {
        return Payload::Memory(body.into());
    }
    call.body.payload()
}

/// Returns the body of the write's response, if sending the write again would alter nothing.
async fn response_if_already_applied(
    reader: Reader<'_>,
    target: &Target,
    object: Value,
    current: &Fields,
) -> Result<Option<Value>, Problem> {
    let mut call = reader.call().clone();
    if call.method == Method::POST {
        // Admission adds fields to a new object, such as the volumes of a pod, so further fields are allowed.
        if has_all_sent_fields(&call, current) {
            return Ok(Some(object));
        }

        // A dry run of the create would only report that the object exists, so it is sent as an update.
        call.method = Method::PUT;
        call.target = target.object_path();
    }

    let reader = Reader { context: Context { call: &call, ..reader.context }, ..reader };
    let response = dry_run(reader, body_for_any_version(&call)).await?;
    // An invalid server-side apply has the status 500.
    let response = if response.status == 500 { response } else { reader.conclusive(response)? };
    debug!(status = response.status.as_u16(), "comparing the object with a dry run of the lost write");
    let predicted = json_of(&response);

    // The client of `scale` expects a `Scale` and not the object. A `Scale` omits a count of zero.
    if predicted["kind"] == "Scale" {
        let replicas = predicted["spec"]["replicas"].as_u64().unwrap_or(0);
        let is_scaled = object["spec"]["replicas"] == replicas;
        return Ok(is_scaled.then_some(predicted));
    }

    let alters_nothing = fields_of(&predicted).as_ref() == Some(current);
    Ok(alters_nothing.then_some(object))
}

/// Reads the object of a write whose response was lost, and decides whether the write has taken effect.
pub(super) async fn confirm_write(reader: Reader<'_>, first: &FirstSend) -> Result<Landing, Problem> {
    let call = reader.call();

    // Only a deletion has a pin, which is the object's UID.
    if let Some(uid) = &first.pin
        && let Some(target) = object_of(call)
    {
        return confirm_deletion(reader, target, uid).await;
    }
    if call.method == Method::DELETE {
        debug!("the lost deletion stays open: it was not pinned to an object");
        return Ok(Landing::Open);
    }
    if !matches!(subresource(call), None | Some("scale")) {
        debug!("the lost write stays open: its subresource is not compared");
        return Ok(Landing::Open);
    }
    let Some(target) = call.facts.parsed::<Target>().filter(|target| target.name.is_some()) else {
        debug!("the lost write stays open: it names no object");
        return Ok(Landing::Open);
    };

    let response = reader.read(Method::GET, &target.object_path(), accept_json()).await?;
    let object = json_of(&response);
    let Some(current) = fields_of(&object) else {
        debug!(status = response.status.as_u16(), "the lost write stays open: the read returned no object");
        return Ok(Landing::Open);
    };

    // Equal content is not enough, because the object may have had it before the write.
    if !changed_since_first_send(call, first, &response, &current) {
        debug!("the lost write stays open: the object shows no change that it can account for");
        return Ok(Landing::Open);
    }

    if let Some(document) = response_if_already_applied(reader, target, object, &current).await? {
        debug!("the lost write has landed: the object has changed and has its result");
        let status = if call.method == Method::POST { StatusCode::CREATED } else { StatusCode::OK };
        return Ok(landed(status, &document));
    }

    // If the write's fields have changed to other values, it may have landed and been overwritten.
    let has_earlier_fields = first.before.as_ref().is_some_and(|before| before.fields.is_some());
    if has_earlier_fields {
        debug!("the lost write is superseded: its fields have changed, but do not show its result");
        return Ok(Landing::Superseded);
    }

    debug!("the lost write stays open: its result is not shown, and no earlier fields are known");
    Ok(Landing::Open)
}
