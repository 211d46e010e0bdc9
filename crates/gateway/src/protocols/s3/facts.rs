//! S3: the folder of a listing, the steps of a multipart upload, and the keys of a batch delete.
use crate::preset::{Facts, Request, declare_facts, segments, unsupported};
use http::Method;
use ringfence_protocol::Problem;

declare_facts! {
    routes {
        // Each key of a batch delete.
        DeletedKey = "deleted_key",
        // The `prefix` of a listing, up to its last slash.
        Folder = "folder",
        // The request has both an upload ID and a part number.
        Part = "part",
        // The request has an upload ID.
        Upload = "upload",
    }
}

pub(super) fn read(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    if request.parameter("X-Amz-Signature")?.is_some() {
        return Err(unsupported("presigned URLs", "send the request with an S3 client"));
    }
    if request.parameter("session")?.is_some() {
        return Err(unsupported(
            "directory buckets, whose sessions would bypass it",
            "use a general purpose bucket",
        ));
    }

    // A store refuses a resend of the request that creates a bucket.
    facts.is_unique = request.method == Method::PUT && segments(request.path).len() == 1;

    // The prefix `a/b` also lists `a/bc`, so only `a` is known to contain the result.
    let prefix = request.parameter("prefix")?.unwrap_or_default();
    facts.add(Fact::Folder, prefix.rsplit_once('/').unwrap_or_default().0);

    // Some stores take a request with an empty upload ID, or without a part number, for one on the object itself.
    let is_set = |name| request.parameter(name).map(|value| value.is_some_and(|value| !value.is_empty()));
    let part_number = request.parameter("partNumber")?.and_then(|number| number.parse::<u16>().ok());
    facts.flag(Fact::Upload, is_set("uploadId")?);
    facts.flag(Fact::Part, is_set("uploadId")? && part_number.is_some());

    if request.method == Method::POST && request.parameter("delete")?.is_some() {
        for key in deleted_keys(request.plain_body()?)? {
            facts.add(Fact::DeletedKey, key);
        }
    }
    Ok(facts)
}

fn invalid_list(why: &dyn std::fmt::Display) -> Problem {
    Problem::invalid_field(
        "body",
        format!("the list of objects is invalid ({why}); send a `Delete` document"),
    )
}

/// Rejects deep XML before it is parsed. The parser is recursive, and a valid list has three levels.
pub(super) fn check_xml_depth(text: &str) -> Result<(), Problem> {
    let mut depth = 0_usize;
    for tag in text.split('<').skip(1).filter(|tag| !tag.starts_with('?')) {
        // A `/>` can be part of a quoted attribute, so a tag with quotes counts as open.
        let is_empty = tag
            .split_once('>')
            .is_some_and(|(inside, _)| inside.ends_with('/') && !inside.contains(['"', '\'']));
        depth = if tag.starts_with('/') { depth.saturating_sub(1) } else { depth + usize::from(!is_empty) };
        if depth > 8 || tag.starts_with('!') {
            return Err(invalid_list(&"it is too deep, or has a comment, CDATA or a DTD"));
        }
    }
    Ok(())
}

fn deleted_keys(body: &[u8]) -> Result<Vec<String>, Problem> {
    let text = str::from_utf8(body).map_err(|error| invalid_list(&error))?;
    check_xml_depth(text)?;
    let document = roxmltree::Document::parse(text).map_err(|error| invalid_list(&error))?;

    let mut keys = Vec::new();
    for node in document.descendants().filter(|node| node.tag_name().name().eq_ignore_ascii_case("key")) {
        let key = node.text().unwrap_or_default();
        if node.children().count() != 1 || key.trim_matches('/').is_empty() {
            return Err(invalid_list(&"a key is empty or is not plain text"));
        }
        keys.push(key.to_owned());
    }

    if keys.is_empty() { Err(invalid_list(&"it has no key")) } else { Ok(keys) }
}
