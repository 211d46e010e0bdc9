//! The search for secrets in a body that must not be altered, even if it is compressed.
use super::{Mask, StreamMask};
use flate2::write::{MultiGzDecoder, ZlibDecoder};
use std::{
    io::{self, Read, Write},
    sync::Arc,
};

/// The content codings that can be searched. The upstream is offered no others.
pub(crate) const SEARCHABLE_CODINGS: [&str; 4] = ["gzip", "x-gzip", "deflate", "identity"];
/// Compressed bytes that are held back while the text ends in what could begin a secret.
const MAX_HELD_BYTES: usize = 1 << 20;

/// The body contains a secret.
#[derive(Debug)]
pub(crate) struct SecretFound;

/// Searches decompressed text, and discards it.
struct Search(StreamMask);

impl Write for Search {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.scan(text, false);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

enum Decoder {
    Gzip(MultiGzDecoder<Search>),
    Deflate(ZlibDecoder<Search>),
}

impl Decoder {
    /// Returns the search, and whether the bytes were valid.
    fn feed(&mut self, bytes: &[u8]) -> (&mut StreamMask, bool) {
        let feed = |writer: &mut dyn Write| writer.write_all(bytes).is_ok() & writer.flush().is_ok();
        match self {
            Self::Gzip(decoder) => {
                let is_valid = feed(decoder);
                (&mut decoder.get_mut().0, is_valid)
            }
            Self::Deflate(decoder) => {
                let is_valid = feed(decoder);
                (&mut decoder.get_mut().0, is_valid)
            }
        }
    }
}

/// Passes a stream on unchanged until it finds a secret.
pub(crate) struct Inspector {
    raw: StreamMask,
    decoder: Option<Decoder>,
    held: Vec<u8>,
}

impl Inspector {
    pub(crate) fn new(mask: Arc<Mask>, coding: &str) -> Self {
        let search = Search(StreamMask::new(Arc::clone(&mask)));
        let decoder = match coding {
            "gzip" | "x-gzip" => Some(Decoder::Gzip(MultiGzDecoder::new(search))),
            "deflate" => Some(Decoder::Deflate(ZlibDecoder::new(search))),
            _ => None,
        };
        Self { raw: StreamMask::new(mask), decoder, held: Vec::new() }
    }

    /// Takes a chunk, and returns the bytes that are known not to be part of a secret.
    pub(crate) fn scan(&mut self, chunk: &[u8], is_last: bool) -> Result<Vec<u8>, SecretFound> {
        let decided = self.raw.scan(chunk, is_last);
        if self.held.is_empty() {
            self.held = decided;
        } else {
            self.held.extend(decided);
        }
        let (mut is_found, mut is_undecided) = (self.raw.has_masked(), false);
        if let Some((search, is_valid)) = self.decoder.as_mut().map(|decoder| decoder.feed(chunk)) {
            search.scan(&[], is_last || !is_valid);
            (is_found, is_undecided) = (is_found || search.has_masked(), search.is_holding_back());
            // A range of a compressed object cannot be decompressed by itself.
            self.decoder.take_if(|_| !is_valid);
        }
        match (is_found, is_undecided && self.held.len() < MAX_HELD_BYTES) {
            (true, _) => Err(SecretFound),
            (false, true) => Ok(Vec::new()),
            (false, false) => Ok(std::mem::take(&mut self.held)),
        }
    }
}

/// Decompresses a whole body. Returns `None` if the coding is unknown, or the result is invalid or too large.
pub(crate) fn decompress(coding: &str, bytes: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
    let reader: Box<dyn Read> = match coding {
        "gzip" | "x-gzip" => Box::new(flate2::read::MultiGzDecoder::new(bytes)),
        "deflate" => Box::new(flate2::read::ZlibDecoder::new(bytes)),
        "" => Box::new(bytes),
        _ => return None,
    };
    let mut text = Vec::new();
    reader.take(max_bytes as u64 + 1).read_to_end(&mut text).ok().filter(|length| *length <= max_bytes)?;
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{
        Compression,
        write::{GzEncoder, ZlibEncoder},
    };

    const SECRET: &str = "canary-7Qx9Zp";

    fn encode(coding: &str, text: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        match coding {
            "gzip" => GzEncoder::new(&mut bytes, Compression::best()).write_all(text.as_bytes()).unwrap(),
            "deflate" => {
                ZlibEncoder::new(&mut bytes, Compression::best()).write_all(text.as_bytes()).unwrap();
            }
            _ => bytes.extend(text.as_bytes()),
        }
        bytes
    }

    fn pass(coding: &str, bytes: &[u8], chunk_bytes: usize) -> Option<Vec<u8>> {
        let (mut inspector, mut passed) = (Inspector::new(Arc::new(Mask::new([SECRET])), coding), Vec::new());
        for chunk in bytes.chunks(chunk_bytes) {
            passed.extend(inspector.scan(chunk, false).ok()?);
        }
        passed.extend(inspector.scan(&[], true).ok()?);
        Some(passed)
    }

    #[test]
    fn a_body_passes_unchanged_unless_its_text_has_a_secret() {
        let filler = "canary ".repeat(500);
        for (coding, chunk_bytes) in
            ["", "gzip", "deflate"].into_iter().flat_map(|it| [(it, 1), (it, 7), (it, 9999)])
        {
            let clean = encode(coding, &format!("{filler}canary-7Q"));
            assert_eq!(pass(coding, &clean, chunk_bytes), Some(clean), "{coding}");
            assert_eq!(
                pass(coding, &encode(coding, &format!("{filler}{SECRET}")), chunk_bytes),
                None,
                "{coding}"
            );
        }
    }

    #[test]
    fn bytes_that_cannot_be_decompressed_are_searched_as_they_are() {
        assert_eq!(pass("gzip", b"the middle of an object", 5), Some(b"the middle of an object".to_vec()));
        assert_eq!(pass("gzip", format!("not compressed {SECRET}").as_bytes(), 5), None);
    }
}
