//! Keeps all of a write's `Ringfence-` headers within the 8 KiB that servers and proxies usually allow.
//!
//! The grant and the statement are signed, so only the read positions can give way.
use super::header::CHECKED;
use crate::Error;
use http::{HeaderMap, HeaderValue};
use ringfence_protocol::READ_POSITION_HEADER;

const MAX_BYTES: usize = 8192;
/// Beside many open transactions, only a version resolves a conflict, so the latest are dropped last.
const KEPT_VERSIONS: usize = 4;
const BODY: &str = "body=";

/// Shortens a write's read positions, if its other `Ringfence-` headers leave too little room.
#[doc(hidden)]
pub fn fit_headers(headers: &mut HeaderMap) {
    try_fit_headers(headers).ok();
}

/// Like [`fit_headers`], but fails if reads that the guard must check do not fit.
pub(crate) fn try_fit_headers(headers: &mut HeaderMap) -> Result<(), Error> {
    let own = headers.iter().filter(|(name, _)| name.as_str().starts_with("ringfence-"));
    let excess = own
        .map(|(name, value)| name.as_str().len() + value.len() + 4)
        .sum::<usize>()
        .saturating_sub(MAX_BYTES);
    if excess == 0 || !headers.contains_key(READ_POSITION_HEADER) {
        return Ok(());
    }
    let lines =
        headers.get_all(READ_POSITION_HEADER).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    let text = lines.collect::<Vec<_>>().join(",");
    let shortened = shorten(&text, text.len().saturating_sub(excess)).ok_or_else(too_many_reads)?;
    if let Ok(value) = HeaderValue::try_from(shortened) {
        headers.insert(READ_POSITION_HEADER, value);
    }
    Ok(())
}

/// Drops versions and then the oldest direct reads. Either can add a conflict, but never hide one.
///
/// Under `reads=checked`, a dropped read would not be checked. Returns `None` if those reads do not fit.
fn shorten(text: &str, room: usize) -> Option<String> {
    let all: Vec<_> = text.split(',').map(str::trim).collect();
    let mut items = all.clone();
    let mut drop_versions_and = |name: &str, read: Option<&str>| {
        if items.join(",").len() > room {
            // Without its `body` item, a read would excuse the changes since that body's.
            items.retain(|item| match item.split_once(';') {
                Some((own, rest)) => own != name || (read.is_none() && rest.starts_with(BODY)),
                None => Some(*item) != read,
            });
        }
    };

    // Two versions of a resource void each other, so they go together.
    let versions: Vec<_> = all
        .iter()
        .filter_map(|item| item.split_once(';'))
        .filter(|(_, rest)| !rest.starts_with(BODY))
        .collect();
    let is_checked = all.contains(&CHECKED);
    let kept_versions = if is_checked { 0 } else { KEPT_VERSIONS };
    for (name, _) in &versions[..versions.len().saturating_sub(kept_versions)] {
        drop_versions_and(name, None);
    }
    if is_checked {
        return Some(items.join(",")).filter(|text| text.len() <= room);
    }

    for item in all.iter().filter(|item| !item.contains(';')) {
        let Some((name, position)) = item.split_once('=') else { continue };
        // The resource then gets a general position, which must not be newer.
        if all.iter().any(|general| {
            !general.contains('=')
                && general.split('.').next() == position.split('.').next()
                && *general <= position
        }) {
            drop_versions_and(name, Some(item));
        }
    }
    Some(items.join(","))
}

pub(crate) fn too_many_reads() -> Error {
    let detail = "the function of `retry_on_conflict` has made more direct reads than its write can have checked, which is \
                  64 or as many as fit in its headers; read those resources with a list";
    Error::Invalid(detail.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    #[test]
    fn shortened_positions_agree_with_the_other_clients() {
        let file: Value =
            serde_json::from_slice(&std::fs::read("../../sdk/vectors/header-budget.json").unwrap()).unwrap();
        for case in file["cases"].as_array().unwrap() {
            let room = from_value(case["room"].clone()).unwrap();
            assert_eq!(
                super::shorten(case["header"].as_str().unwrap(), room).as_deref(),
                case["shortened"].as_str(),
                "{case}"
            );
        }
    }
}
