//! Encoding of large values: into one buffer of the exact size, or in chunks.
use alloc::vec::Vec;
use postcard::ser_flavors::Flavor;
use serde::Serialize;

const CHUNK_BYTES: usize = 64 << 10;

struct Chunks<'a> {
    buffer: Vec<u8>,
    consume: &'a mut dyn FnMut(&[u8]),
}

impl Flavor for Chunks<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        if self.buffer.len() + bytes.len() > CHUNK_BYTES {
            (self.consume)(&self.buffer);
            self.buffer.clear();
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.try_extend(&[byte])
    }

    fn finalize(self) -> Result<(), !> {
        (self.consume)(&self.buffer);
        Ok(())
    }
}

pub(super) fn encode<T: Serialize>(value: &T, consume: &mut dyn FnMut(&[u8])) {
    let chunks = Chunks { buffer: Vec::with_capacity(CHUNK_BYTES), consume };
    postcard::serialize_with_flavor(value, chunks).expect("the consumer cannot fail");
}

/// Encodes a value after `prefix`, into a buffer that has room for `spare_bytes` more.
///
/// It measures the value first. A growing buffer leaves its earlier copies with the allocator for a while, which would
/// triple the memory that a snapshot needs.
pub(super) fn encode_large<T: Serialize>(prefix: &[u8], value: &T, spare_bytes: usize) -> Vec<u8> {
    let size = postcard::serialized_size(value);
    let mut bytes = Vec::with_capacity(prefix.len() + size.expect("counting cannot fail") + spare_bytes);
    bytes.extend_from_slice(prefix);
    postcard::serialize_with_flavor(value, bytes).expect("encoding to memory cannot fail")
}
