//! The hashes of a body, computed as it arrives.
use memchr::memmem;
use sha2::{Digest, Sha256};

/// The hashes of a complete body, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Digests {
    /// The SHA-256 of the bytes.
    pub(crate) bytes: String,
    /// A hash that ignores only the multipart boundary, which a client picks for each send.
    pub(crate) content: String,
}

/// Returns the boundary of a multipart type.
pub(super) fn boundary(content_type: &str) -> Option<&str> {
    let (media_type, parameters) = content_type.split_once(';')?;
    let parameter = parameters.split(';').find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim().eq_ignore_ascii_case("boundary").then(|| value.trim().trim_matches('"'))
    });
    parameter.filter(|value| !value.is_empty() && media_type.to_ascii_lowercase().starts_with("multipart/"))
}

/// The state of the hash of the sections between delimiters.
struct Sections {
    delimiter: memmem::Finder<'static>,
    /// The last bytes, which could begin a delimiter.
    tail: Vec<u8>,
    current: Sha256,
    finished: Sha256,
}

pub(crate) struct Digester {
    bytes: Sha256,
    sections: Option<Sections>,
}

impl Digester {
    pub(crate) fn new(content_type: &str) -> Self {
        let sections = boundary(content_type).map(|boundary| Sections {
            delimiter: memmem::Finder::new(&format!("\r\n--{boundary}")).into_owned(),
            // The first delimiter has no line before it.
            tail: b"\r\n".to_vec(),
            current: Sha256::new(),
            finished: Sha256::new_with_prefix("multipart\n"),
        });
        Self { bytes: Sha256::new(), sections }
    }

    pub(crate) fn update(&mut self, chunk: &[u8]) {
        self.bytes.update(chunk);
        let Some(Sections { delimiter, tail, current, finished }) = &mut self.sections else { return };
        tail.extend_from_slice(chunk);
        let (length, mut start) = (delimiter.needle().len(), 0);
        for found in delimiter.find_iter(tail) {
            finished.update(std::mem::take(current).chain_update(&tail[start..found]).finalize());
            start = found + length;
        }
        let decided = tail.len().saturating_sub(length - 1).max(start);
        current.update(&tail[start..decided]);
        tail.drain(..decided);
    }

    pub(crate) fn finish(self) -> Digests {
        let bytes = hex::encode(self.bytes.finalize());
        let content = self.sections.map(|Sections { tail, current, finished, .. }| {
            hex::encode(finished.chain_update(current.chain_update(tail).finalize()).finalize())
        });
        Digests { content: content.unwrap_or_else(|| bytes.clone()), bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(boundary: &str, parts: [&str; 2], chunk_bytes: usize) -> String {
        let [first, second] = parts;
        let body = format!("--{boundary}\r\n{first}\r\n--{boundary}\r\n{second}\r\n--{boundary}--\r\n");
        let mut digester = Digester::new(&format!("multipart/related; type=a; boundary=\"{boundary}\""));
        body.as_bytes().chunks(chunk_bytes).for_each(|chunk| digester.update(chunk));
        digester.finish().content
    }

    #[test]
    fn only_the_boundary_and_the_chunking_are_ignored() {
        let expected = content("one", ["ab", "c"], 1000);
        for chunk_bytes in 1..20 {
            assert_eq!(content("another=", ["ab", "c"], chunk_bytes), expected);
            assert_ne!(content("one", ["a", "bc"], chunk_bytes), expected);
        }
    }
}
