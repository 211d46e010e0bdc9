//! Encoding of commands and states: a version byte, then postcard.
//!
//! The rest of the crate sees one shape of each type. This module maps that shape to bytes, and always chooses the
//! oldest form that can express a value. Nodes of different releases therefore agree on every byte until a new feature
//! is used. `docs/reference/formats.md` explains how to add a field or a command.
mod chunks;
mod commands;
mod error;
mod replies;
mod state;
#[cfg(test)]
mod tests;
mod v0_1_1;
mod variants;

pub use error::DecodeError;

use crate::{State, command::Command, level};
use alloc::vec::Vec;
use chunks::encode_large;
use ringfence_protocol::{
    format::record::TaggedFields,
    planted::{self, Bug},
};
use serde::{Deserialize, Serialize};

const COMMAND_VERSION: u8 = 10;
const STATE_VERSION: u8 = 15;
/// Version 15 followed by the tagged tables. Written only if one of them is set.
const EXTENDED_STATE_VERSION: u8 = 16;
/// Version 16 followed by the keys of evicted leases. Written only if there are any. As a tagged table, they would be
/// copied twice.
const FINISHED_KEYS_STATE_VERSION: u8 = 17;
/// The feature level, followed by version 17 with optional keys. Written only if the tables of 0.1.0 have a record
/// that release 0.1.8 cannot decode.
///
/// An older build must learn that it is too old before it meets a record that it cannot decode. Otherwise its
/// `cluster backup` takes the state for corrupt, and discards a good backup.
const LEVEL_FIRST_STATE_VERSION: u8 = 18;

/// Stack buffer size in bytes, large enough for most commands.
const STACK_BUFFER_BYTES: usize = 512;

fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, Vec::from([version])).expect("encoding to memory cannot fail")
}

fn decode<'a, T: Deserialize<'a>>(known: u8, bytes: &'a [u8]) -> Result<T, DecodeError> {
    let (&found, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if found != known {
        return Err(DecodeError::UnknownVersion { found, known });
    }
    let (value, rest) = postcard::take_from_bytes(body).map_err(DecodeError::Malformed)?;
    if rest.is_empty() { Ok(value) } else { Err(DecodeError::Trailing(rest.len())) }
}

fn check_level(found: u32) -> Result<(), DecodeError> {
    let known = level::supported();
    if found > known { Err(DecodeError::UnknownLevel { found, known }) } else { Ok(()) }
}

impl Command {
    /// Encodes the command as a log entry.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    /// Like [`Self::to_bytes`], for any owner of bytes.
    #[must_use]
    pub fn encode<B: for<'a> From<&'a [u8]> + From<Vec<u8>>>(&self) -> B {
        // Allocate the exact size, because the log keeps entries in memory. Shrinking a larger buffer
        // fragments the heap: a lease takes the freed tail, and the remainder is too small to reuse for
        // another command.
        let mut usual = [COMMAND_VERSION; STACK_BUFFER_BYTES];
        match postcard::to_slice(self, &mut usual[1..]).map(|body| body.len()) {
            Ok(length) => B::from(&usual[..=length]),
            Err(_) => B::from(encode(COMMAND_VERSION, self)),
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
    fn needs_level_first(&self) -> bool {
        self.level() > level::QUEUE || (self.level() == level::QUEUE && self.lessor.has_level_16_records())
    }

    /// Encodes the state as a snapshot. Equal states produce identical bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let (fields, finished_keys) = (state::tagged_tables(self), self.access.tables().finished_keys);
        if self.needs_level_first() {
            let keys = Some(finished_keys).filter(|keys| keys.len() > 0);
            let spare_bytes = 1 + finished_keys.encoded_bytes();
            let bytes =
                encode_large(&[LEVEL_FIRST_STATE_VERSION], &(self.level(), self, fields), spare_bytes);
            postcard::serialize_with_flavor(&keys, bytes).expect("encoding to memory cannot fail")
        } else if finished_keys.len() > 0 {
            let bytes =
                encode_large(&[FINISHED_KEYS_STATE_VERSION], &(self, fields), finished_keys.encoded_bytes());
            postcard::serialize_with_flavor(finished_keys, bytes).expect("encoding to memory cannot fail")
        } else if fields.first_tag().is_none() {
            encode_large(&[STATE_VERSION], self, 0)
        } else {
            encode_large(&[EXTENDED_STATE_VERSION], &(self, fields), 0)
        }
    }

    /// Passes the bytes of [`Self::to_bytes`] to `consume` in order, without keeping them all in memory.
    pub fn encode_in_chunks(&self, consume: &mut dyn FnMut(&[u8])) {
        let (fields, finished_keys) = (state::tagged_tables(self), self.access.tables().finished_keys);
        if self.needs_level_first() {
            let keys = Some(finished_keys).filter(|keys| keys.len() > 0);
            chunks::encode(&(LEVEL_FIRST_STATE_VERSION, self.level(), self, fields, keys), consume);
        } else if finished_keys.len() > 0 {
            chunks::encode(&(FINISHED_KEYS_STATE_VERSION, self, fields, finished_keys), consume);
        } else if fields.first_tag().is_none() {
            chunks::encode(&(STATE_VERSION, self), consume);
        } else {
            chunks::encode(&(EXTENDED_STATE_VERSION, self, fields), consume);
        }
    }

    /// Decodes a state from a snapshot.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut state, fields): (Self, TaggedFields) = if bytes.first() == Some(&STATE_VERSION) {
            (decode(STATE_VERSION, bytes)?, TaggedFields::default())
        } else if bytes.first() == Some(&FINISHED_KEYS_STATE_VERSION) {
            let (mut state, fields, finished_keys): (Self, _, _) =
                decode(FINISHED_KEYS_STATE_VERSION, bytes)?;
            *state.access.tables_mut().finished_keys = finished_keys;
            (state, fields)
        } else if let Some(body) = bytes.strip_prefix(&[LEVEL_FIRST_STATE_VERSION]) {
            check_level(postcard::take_from_bytes(body).map_err(DecodeError::Malformed)?.0)?;
            let (_, mut state, fields, keys): (u32, Self, _, Option<_>) =
                decode(LEVEL_FIRST_STATE_VERSION, bytes)?;
            *state.access.tables_mut().finished_keys = keys.unwrap_or_default();
            (state, fields)
        } else {
            decode(EXTENDED_STATE_VERSION, bytes)?
        };
        if planted::has(Bug::SnapshotForgetsCounter) {
            state.lessor.derive_counter_from_leases();
        }
        check_level(state.level())?;
        state::restore_tables(&mut state, fields)?;
        Ok(state)
    }
}
