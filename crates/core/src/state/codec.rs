//! Encoding of commands and states: a version byte, then postcard.
//!
//! postcard records neither field names nor field counts, so the layout of every released struct and enum variant
//! is frozen. The fixtures in `tests/fixtures` fail when one changes.
//!
//! # Adding to a command
//! 1. Add a [feature level](crate::level), unless the newest one is unreleased.
//! 2. Append a variant to the end of its enum. To add a field, append a successor variant that has it, and keep
//!    using the old variant for requests that leave the field unset.
//! 3. Return the new level from `level()` for that variant. It is not proposed below that level.
//!
//! # Adding to the state
//! Add a field with an unused tag to `extensions!` in `extensions.rs`, and change it only at or above the new
//! level. To add a field to a record, add a map keyed by the record's ID.
use super::{State, extensions::Extensions};
use crate::{command::Command, level};
use alloc::vec::Vec;
use core::fmt;
use ringfence_protocol::planted::{self, Bug};
use serde::{Deserialize, Serialize};

const COMMAND_VERSION: u8 = 10;
const STATE_VERSION: u8 = 15;
/// Version 15 followed by the extension fields. Written only if one of them is set.
const EXTENDED_STATE_VERSION: u8 = 16;

/// An error decoding a command or state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecodeError {
    /// The input is empty.
    Empty,
    /// The format version is not supported.
    UnknownVersion {
        /// The version that was found.
        found: u8,
        /// The version that this build supports.
        known: u8,
    },
    /// The version is supported, but the data is malformed.
    Malformed(postcard::Error),
    /// The state has a feature level that this build does not support.
    UnknownLevel {
        /// The state's feature level.
        found: u32,
        /// The highest supported level.
        known: u32,
    },
    /// The input has this many trailing bytes.
    Trailing(usize),
    /// The state has an extension field with this tag, which this build does not know.
    UnknownField(u32),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("the data is empty"),
            Self::UnknownVersion { found, known } => {
                write!(
                    f,
                    "the data has format {found}, but this build supports format {known}; run the \
                     version that wrote it"
                )
            }
            Self::UnknownLevel { found, known } => {
                write!(
                    f,
                    "the state has feature level {found}, but this build supports up to {known}; \
                     upgrade ringfence"
                )
            }
            Self::Malformed(error) => write!(f, "malformed data: {error}"),
            Self::UnknownField(tag) => {
                write!(f, "state field {tag} is unknown to this build; upgrade ringfence")
            }
            Self::Trailing(bytes) => write!(f, "the data has {bytes} trailing bytes"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// Stack buffer size in bytes, large enough for most commands.
const STACK_BUFFER_BYTES: usize = 512;

fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    postcard::to_extend(value, Vec::from([version])).expect("encoding to memory cannot fail")
}

fn decode<'a, T: Deserialize<'a>>(known: u8, bytes: &'a [u8]) -> Result<T, DecodeError> {
    let (&found, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if found != known {
        return Err(DecodeError::UnknownVersion { found, known });
    }
    let (value, rest) = postcard::take_from_bytes(body).map_err(DecodeError::Malformed)?;
    if rest.is_empty() { Ok(value) } else { Err(DecodeError::Trailing(rest.len())) }
}

impl Command {
    /// Encodes the command as a log entry.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        // Allocate the exact size, because the log keeps entries in memory. Shrinking a larger buffer
        // fragments the heap: a lease takes the freed tail, and the remainder is too small to reuse for
        // another command.
        let mut usual = [COMMAND_VERSION; STACK_BUFFER_BYTES];
        match postcard::to_slice(self, &mut usual[1..]).map(|body| body.len()) {
            Ok(length) => usual[..=length].to_vec(),
            Err(_) => encode(COMMAND_VERSION, self),
        }
    }

    /// Decodes a command from a log entry.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode(COMMAND_VERSION, bytes)
    }
}

impl State {
    /// Encodes the state as a snapshot. Equal states produce identical bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let fields = self.extensions.encode();
        if fields.is_empty() {
            encode(STATE_VERSION, self)
        } else {
            encode(EXTENDED_STATE_VERSION, &(self, fields))
        }
    }

    /// Decodes a state from a snapshot.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut state, fields): (Self, Vec<(u32, &[u8])>) = if bytes.first() == Some(&STATE_VERSION) {
            (decode(STATE_VERSION, bytes)?, Vec::new())
        } else {
            decode(EXTENDED_STATE_VERSION, bytes)?
        };
        if planted::has(Bug::SnapshotForgetsCounter) {
            state.last_fence = state.greatest_held_fence();
        }
        let (found, known) = (state.level(), level::supported());
        if found > known {
            return Err(DecodeError::UnknownLevel { found, known });
        }
        state.extensions = Extensions::decode(&fields)?;
        Ok(state)
    }
}
