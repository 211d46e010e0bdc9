//! The parts of a `multipart/form-data` body.
use memchr::memmem;

pub(super) struct Part {
    pub(super) name: String,
    /// The content of a plain field. Any other part is preceded by its headers.
    pub(super) value: String,
    /// Whether `value` has the content, and not only its size.
    pub(super) is_shown: bool,
}

/// Returns the headers and content of each part, without the boundary that a client picks for every send.
///
/// Returns `None` unless the body is so regular that every parser finds the same parts.
pub(super) fn sections<'a>(content_type: &str, body: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let (media_type, parameter) = content_type.split_once(';')?;
    let value = parameter.trim().strip_prefix("boundary=")?;
    let boundary = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
    let is_plain = boundary.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !media_type.eq_ignore_ascii_case("multipart/form-data") || boundary.is_empty() || !is_plain {
        return None;
    }
    let delimiter = format!("--{boundary}");
    let starts: Vec<_> = memmem::find_iter(body, &delimiter).collect();
    if starts.first() != Some(&0) || body[starts.last()? + delimiter.len()..].trim_ascii_end() != b"--" {
        return None;
    }
    let section = |pair: &[usize]| {
        body[pair[0] + delimiter.len()..pair[1]].strip_prefix(b"\r\n")?.strip_suffix(b"\r\n")
    };
    starts.windows(2).map(section).collect()
}

/// Returns the parts for display.
pub(super) fn parts(content_type: &str, body: &[u8]) -> Option<Vec<Part>> {
    sections(content_type, body)?.into_iter().map(part).collect()
}

fn part(bytes: &[u8]) -> Option<Part> {
    let end = memmem::find(bytes, b"\r\n\r\n")?;
    let (head, content) = (str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 4..]);
    let (name, rest) = head.strip_prefix("Content-Disposition: form-data; name=\"")?.split_once('"')?;
    let headers = rest.trim_start_matches([';', ' ', '\r', '\n']).replace("\r\n", "; ");
    let text =
        str::from_utf8(content).ok().filter(|text| !text.contains('\0') && super::body::is_utf8(&headers));
    let value = match text {
        Some(text) if headers.is_empty() => text.to_owned(),
        Some(text) => format!("({} bytes; {headers}) {text}", content.len()),
        None => format!("({} bytes, not shown; {headers})", content.len()),
    };
    Some(Part { name: name.to_owned(), value, is_shown: text.is_some() })
}
