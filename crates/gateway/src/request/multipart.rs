//! The parts of a `multipart/form-data` body, for display only.
use memchr::memmem;

pub(super) struct Part {
    pub(super) name: String,
    /// The content of a plain field. Any other part is preceded by its headers.
    pub(super) value: String,
    /// Whether `value` has the content, and not only its size.
    pub(super) is_shown: bool,
}

/// Returns `None` unless the body is so regular that every parser finds the same parts.
pub(super) fn parts(content_type: &str, body: &[u8]) -> Option<Vec<Part>> {
    let (media_type, parameter) = content_type.split_once(';')?;
    let boundary = parameter.trim().strip_prefix("boundary=")?.trim_matches('"');
    if !media_type.eq_ignore_ascii_case("multipart/form-data")
        || boundary.is_empty()
        || boundary.contains([';', '"'])
    {
        return None;
    }
    let delimiter = format!("--{boundary}");
    let starts: Vec<_> = memmem::find_iter(body, &delimiter).collect();
    if starts.first() != Some(&0) || body[starts.last()? + delimiter.len()..].trim_ascii_end() != b"--" {
        return None;
    }
    starts.windows(2).map(|pair| part(&body[pair[0] + delimiter.len()..pair[1]])).collect()
}

fn part(bytes: &[u8]) -> Option<Part> {
    let bytes = bytes.strip_prefix(b"\r\n")?.strip_suffix(b"\r\n")?;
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
