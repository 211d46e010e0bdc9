//! Commands and states as bytes: a version, then postcard. An unknown version is refused.
use crate::{command::Command, level, state::State};
use alloc::vec::Vec;
use core::fmt;
use ringfence_protocol::planted::{self, Bug};
use serde::{Serialize, de::DeserializeOwned};

const COMMAND_VERSION: u8 = 10;
const STATE_VERSION: u8 = 15;

/// Why bytes are no command or state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecodeError {
    /// Nothing there.
    Empty,
    /// Written by another version.
    UnknownVersion {
        /// The version that was found.
        found: u8,
        /// The version that is known.
        known: u8,
    },
    /// Of this version, but not readable.
    Malformed(postcard::Error),
    /// A state that goes by rules which this build does not know.
    UnknownLevel {
        /// Its feature level.
        found: u32,
        /// The highest that is known.
        known: u32,
    },
    /// Readable, with more behind it.
    Trailing(usize),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("there is nothing"),
            Self::UnknownVersion { found, known } => {
                write!(f, "it has format {found}, this version knows {known}: run the version that wrote it")
            }
            Self::UnknownLevel { found, known } => {
                write!(f, "it has feature level {found}, this build knows {known}: run a newer build")
            }
            Self::Malformed(error) => write!(f, "it can't be read: {error}"),
            Self::Trailing(bytes) => write!(f, "{bytes} bytes are left over"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// Most commands have fewer bytes.
const USUAL: usize = 512;

fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    postcard::to_extend(value, Vec::from([version]))
        .expect("postcard writes maps, sets and numbers into memory")
}

fn decode<T: DeserializeOwned>(known: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    let (&found, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if found != known {
        return Err(DecodeError::UnknownVersion { found, known });
    }
    let (value, rest) = postcard::take_from_bytes(body).map_err(DecodeError::Malformed)?;
    if rest.is_empty() { Ok(value) } else { Err(DecodeError::Trailing(rest.len())) }
}

impl Command {
    /// As an entry of the log.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        // The log keeps it in memory for a while: in one piece of its own size. What is cut off a larger one is soon taken by a lease,
        // and the piece in front of it then fits no other command.
        let mut usual = [COMMAND_VERSION; USUAL];
        match postcard::to_slice(self, &mut usual[1..]).map(|body| body.len()) {
            Ok(length) => usual[..=length].to_vec(),
            Err(_) => encode(COMMAND_VERSION, self),
        }
    }

    /// From an entry of the log.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode(COMMAND_VERSION, bytes)
    }
}

impl State {
    /// As a snapshot: equal states give equal bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(STATE_VERSION, self)
    }

    /// From a snapshot.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut state: Self = decode(STATE_VERSION, bytes)?;
        if planted::has(Bug::SnapshotForgetsCounter) {
            state.last_fence = state.greatest_held_fence();
        }
        let (found, known) = (state.level(), level::supported());
        if found > known { Err(DecodeError::UnknownLevel { found, known }) } else { Ok(state) }
    }
}
