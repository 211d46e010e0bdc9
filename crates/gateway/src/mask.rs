//! Masking of secrets that an upstream echoes.
//!
//! A match is overwritten with as many `*`, so lengths stay valid. This covers accidental echoes in common encodings,
//! not an upstream that transforms a secret on request.
use crate::request::{body::hex, path::encode};
use aho_corasick::AhoCorasick;
use base64::{
    Engine,
    prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD},
};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

/// Shorter patterns would match ordinary content.
pub(crate) const MIN_SECRET_BYTES: usize = 6;
/// Secrets that stay masked, including rotated ones.
const MAX_SECRETS: usize = 128;

/// The most recently used secrets of all upstreams.
#[derive(Default)]
pub(crate) struct Secrets(Mutex<(VecDeque<String>, Option<Arc<Mask>>)>);

impl Secrets {
    pub(crate) fn add(&self, secret: &str) {
        let (known, mask) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match known.iter().position(|known| known == secret) {
            Some(index) => drop(known.remove(index)),
            None => *mask = None,
        }
        known.push_front(secret.to_owned());
        known.truncate(MAX_SECRETS);
    }

    pub(crate) fn mask(&self) -> Arc<Mask> {
        let (known, mask) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(mask.get_or_insert_with(|| Arc::new(Mask::new(known))))
    }
}

fn encodings(secret: &str) -> Vec<String> {
    let quoted = serde_json::Value::from(secret).to_string();
    let json = &quoted[1..quoted.len() - 1];
    let html = secret.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    let go_json = json.replace('&', "\\u0026").replace('<', "\\u003c").replace('>', "\\u003e");
    let mut all = vec![
        secret.to_owned(),
        json.to_owned(),
        json.replace('/', "\\/"),
        go_json,
        html,
        hex(secret.as_bytes()),
        encode(secret),
        encode(secret).replace("%2F", "/"),
        form_urlencoded::byte_serialize(secret.as_bytes()).collect(),
    ];
    for engine in [BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD] {
        for offset in 0..3 {
            // Keep the characters that do not depend on the bytes around the secret.
            let text = engine.encode(" ".repeat(offset) + secret);
            all.push(text[(offset * 8).div_ceil(6)..(offset + secret.len()) * 8 / 6].to_owned());
        }
    }
    all
}

pub(crate) struct Mask {
    patterns: Vec<String>,
    matcher: AhoCorasick,
}

impl Mask {
    fn new(secrets: &VecDeque<String>) -> Self {
        let mut patterns: Vec<_> = secrets
            .iter()
            .filter(|secret| secret.len() >= MIN_SECRET_BYTES)
            .flat_map(|secret| encodings(secret))
            .collect();
        patterns.sort_unstable();
        patterns.dedup();
        Self {
            matcher: AhoCorasick::builder()
                .ascii_case_insensitive(true)
                .build(&patterns)
                .expect("the size of secrets is limited"),
            patterns,
        }
    }

    pub(crate) fn apply(&self, bytes: &[u8]) -> Vec<u8> {
        let mut masked = bytes.to_vec();
        self.matcher.find_overlapping_iter(bytes).for_each(|found| masked[found.range()].fill(b'*'));
        masked
    }

    pub(crate) fn text(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.apply(text.as_bytes())).into_owned()
    }

    /// Returns where the longest suffix starts that could be the beginning of a secret.
    fn undecided_from(&self, bytes: &[u8]) -> usize {
        let is_prefix = |tail: &[u8]| {
            self.patterns.iter().any(|pattern| {
                pattern.len() > tail.len() && pattern.as_bytes()[..tail.len()].eq_ignore_ascii_case(tail)
            })
        };
        (bytes.len().saturating_sub(self.matcher.max_pattern_len())..bytes.len())
            .find(|start| is_prefix(&bytes[*start..]))
            .unwrap_or(bytes.len())
    }
}

/// Masks a stream. Holds back only bytes that could begin a secret, so that event streams are not delayed.
pub(crate) struct StreamMask {
    mask: Arc<Mask>,
    held: Vec<u8>,
    held_masked: Vec<u8>,
}

impl StreamMask {
    pub(crate) const fn new(mask: Arc<Mask>) -> Self {
        Self { mask, held: Vec::new(), held_masked: Vec::new() }
    }

    pub(crate) fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        self.held.extend_from_slice(chunk);
        let mut masked = self.mask.apply(&self.held);
        // Held bytes may end a match whose beginning has already been sent.
        masked
            .iter_mut()
            .zip(&self.held_masked)
            .filter(|(_, earlier)| **earlier == b'*')
            .for_each(|(byte, _)| *byte = b'*');
        let decided = self.mask.undecided_from(&self.held);
        self.held.drain(..decided);
        self.held_masked = masked.split_off(decided);
        masked
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.held_masked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_does_not_depend_on_chunk_boundaries() {
        let secrets = Secrets::default();
        secrets.add("abc/secret+ab");
        let text = b"abc abc/secret+ab! abc%2fsecret%2Bab abc/sec";
        for size in 1..text.len() {
            let mut stream = StreamMask::new(secrets.mask());
            let mut masked: Vec<u8> = text.chunks(size).flat_map(|chunk| stream.push(chunk)).collect();
            masked.extend(stream.finish());
            assert_eq!(masked, b"abc *************! ***************** abc/sec", "{size}");
        }
    }
}
