//! One encoding of one secret, matched in any spelling of its characters.
use super::{
    MARKER,
    spelling::{Input, Readings, Unit},
};
use base64::{
    Engine,
    prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD},
};
use std::collections::BTreeSet;

/// The shortest line of wrapped base64. Only after such a line can a literal line break continue a match, so that the
/// lines of a log are not held back.
pub(super) const WRAPPED_LINE_BYTES: usize = 60;
/// The base64 characters that can hold the marker and one byte on each side, which the neighbouring bytes garble.
const MIN_BASE64_MARKER_BYTES: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Plain,
    Hex,
    /// With the secret's offset in a group of three bytes.
    Base64(usize),
}

#[derive(PartialEq, Eq)]
pub(super) struct Pattern {
    text: String,
    encoding: Encoding,
}

/// Returns the first base64 character that does not depend on the `offset` bytes before a secret.
const fn first_stable(offset: usize) -> usize {
    (offset * 8).div_ceil(6)
}

impl Pattern {
    pub(super) fn all(secret: &str) -> Vec<Self> {
        let mut all = vec![
            Self { text: secret.to_owned(), encoding: Encoding::Plain },
            Self { text: hex::encode(secret.as_bytes()), encoding: Encoding::Hex },
        ];
        for offset in 0..3 {
            for engine in [BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD] {
                let text = engine.encode(" ".repeat(offset) + secret);
                let text = text[first_stable(offset)..(offset + secret.len()) * 8 / 6].to_owned();
                all.push(Self { text, encoding: Encoding::Base64(offset) });
            }
        }
        all.dedup();
        all
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the bytes that match literally at an offset.
    pub(super) fn literals(&self, offset: usize) -> [u8; 2] {
        let byte = self.text.as_bytes()[offset];
        [byte, if self.encoding == Encoding::Hex { byte.to_ascii_uppercase() } else { byte }]
    }

    /// Returns the offset after `unit`, if it matches at `offset`.
    fn advance(&self, offset: usize, unit: Unit) -> Option<usize> {
        let next = || self.text.get(offset..)?.chars().next();
        let length = match unit {
            Unit::Byte(byte) => self.literals(offset).contains(&byte).then_some(1)?,
            Unit::Char(character) if character.is_ascii() => {
                return self.advance(offset, Unit::Byte(character as u8));
            }
            Unit::Char(character) => next().filter(|next| *next == character)?.len_utf8(),
            Unit::Symbol => next().filter(|next| !next.is_ascii_alphanumeric())?.len_utf8(),
        };
        Some(offset + length)
    }

    pub(super) fn may_start_with(&self, readings: &Readings) -> bool {
        readings.iter().flatten().any(|(unit, _)| self.advance(0, *unit).is_some())
    }

    /// Returns the end of the longest match that starts at `start`.
    pub(super) fn match_at(&self, input: &Input<'_>, start: usize) -> Option<usize> {
        // A state is an offset in the pattern, a position in the input, and the line breaks just skipped.
        let (mut current, mut branches, mut seen) = (Some((0, start, 0)), Vec::new(), BTreeSet::new());
        let mut longest = None;
        while let Some((offset, at, breaks)) = current.take().or_else(|| branches.pop()) {
            if offset == self.text.len() {
                longest = longest.max(Some(at));
                continue;
            }
            let readings = input.readings(at);
            // Escapes can be read in several ways. Visiting each once prevents exponential backtracking.
            if readings[1..].iter().any(Option::is_some) && !seen.insert((offset, at)) {
                continue;
            }
            for (unit, end) in readings.into_iter().flatten() {
                let next = self.advance(offset, unit).map(|offset| (offset, end, 0)).or_else(|| {
                    let is_skipped = offset > 0 && breaks < 2 && self.is_wrap(input, unit, at, breaks);
                    is_skipped.then_some((offset, end, breaks + 1))
                });
                branches.extend(next.and_then(|next| current.replace(next)));
            }
        }
        longest
    }

    /// Whether `unit` is a line break within wrapped base64.
    fn is_wrap(&self, input: &Input<'_>, unit: Unit, at: usize, breaks: u8) -> bool {
        let follows_full_line = || {
            let line = at.checked_sub(WRAPPED_LINE_BYTES).map(|start| &input.bytes[start..at]);
            line.is_some_and(|line| {
                line.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/-_".contains(byte))
            })
        };
        matches!(self.encoding, Encoding::Base64(_))
            && is_line_break(unit)
            && (breaks > 0 || !input.bytes[at].is_ascii_whitespace() || follows_full_line())
    }

    /// Returns a mask in the pattern's encoding, so that the marker survives when a client decodes it.
    pub(super) fn replacement(&self, matched: &[u8]) -> Vec<u8> {
        let plain = format!("{MARKER}{}", "*".repeat(matched.len()));
        let mut mask = match self.encoding {
            Encoding::Hex if matched.iter().any(u8::is_ascii_uppercase) => {
                hex::encode_upper(plain.as_bytes())
            }
            Encoding::Hex => hex::encode(plain.as_bytes()),
            Encoding::Base64(offset) if self.text.len() >= MIN_BASE64_MARKER_BYTES => {
                let encoded = BASE64_STANDARD_NO_PAD.encode("*".repeat(offset + 1) + &plain);
                return keep_line_breaks(matched, encoded.bytes().skip(first_stable(offset)));
            }
            Encoding::Plain | Encoding::Base64(_) => plain,
        };
        mask.truncate(matched.len());
        mask.into_bytes()
    }
}

fn is_line_break(unit: Unit) -> bool {
    matches!(unit, Unit::Byte(b'\r' | b'\n') | Unit::Char('\r' | '\n'))
}

/// Overwrites wrapped base64. Replacing a line break would shift the bits of everything after it.
fn keep_line_breaks(matched: &[u8], mut mask: impl Iterator<Item = u8>) -> Vec<u8> {
    let (input, mut output) = (Input::new(matched), Vec::new());
    while output.len() < matched.len() {
        match input.readings(output.len()).into_iter().flatten().find(|(unit, _)| is_line_break(*unit)) {
            Some((_, end)) => output.extend_from_slice(&matched[output.len()..end]),
            None => output.push(mask.next().unwrap_or(b'*')),
        }
    }
    output
}
