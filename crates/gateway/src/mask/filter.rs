//! Rules out most positions of a large body before any pattern is tried.
use super::{
    pattern::Pattern,
    spelling::{self, INTRODUCERS},
};

/// The number of consecutive bytes that are tested in each stride.
const SAMPLE_BYTES: usize = 4;

pub(super) struct Filter {
    /// The bytes that can be part of a match.
    alphabet: [bool; 256],
    /// No match has fewer bytes.
    shortest: usize,
    /// For each byte, the bytes that can follow it at the start of a match.
    successors: Vec<Option<Box<[bool; 256]>>>,
}

impl Filter {
    pub(super) fn new(patterns: &[Pattern]) -> Self {
        let (mut successors, mut alphabet) = (vec![None; 256], [false; 256]);
        for pattern in patterns {
            for first in pattern.literals(0) {
                let row = successors[usize::from(first)].get_or_insert_with(|| Box::new([false; 256]));
                for second in pattern.literals(1).into_iter().chain(INTRODUCERS).chain(*b"\r\n") {
                    row[usize::from(second)] = true;
                }
            }
            for introducer in INTRODUCERS {
                successors[usize::from(introducer)] = Some(Box::new([true; 256]));
            }
            for byte in pattern.text().bytes().chain(spelling::alphabet()).chain(*b"\r\n") {
                alphabet[usize::from(byte)] = true;
            }
        }
        // A reference can have fewer bytes than the character that it stands for.
        let shortest = patterns.iter().map(|pattern| pattern.text().chars().count()).min();
        Self { alphabet, shortest: shortest.unwrap_or(SAMPLE_BYTES), successors }
    }

    /// Whether a match can begin with the one or two bytes at `start`.
    pub(super) fn admits(&self, bytes: &[u8], start: usize) -> bool {
        let row = self.successors[usize::from(bytes[start])].as_ref();
        row.is_some_and(|row| bytes.get(start + 1).is_none_or(|next| row[usize::from(*next)]))
    }

    /// Returns the first position from `start` at which a match could begin, or else the end.
    ///
    /// Every match that begins within one stride covers the sample at the stride's last position. A byte there that no
    /// match contains therefore rules out the whole stride.
    pub(super) fn skip(&self, bytes: &[u8], mut start: usize) -> usize {
        let stride = self.shortest.saturating_sub(SAMPLE_BYTES) + 1;
        let is_possible = |sample: &[u8; SAMPLE_BYTES]| {
            sample.iter().fold(true, |all, byte| all & self.alphabet[usize::from(*byte)])
        };
        while start < bytes.len() {
            let end = bytes.len().min(start + stride);
            if (self.shortest < SAMPLE_BYTES || bytes[end - 1..].first_chunk().is_none_or(is_possible))
                && let Some(candidate) = (start..end).find(|at| self.admits(bytes, *at))
            {
                return candidate;
            }
            start = end;
        }
        start
    }
}
