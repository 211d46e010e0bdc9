//! Encoding in chunks, for a consumer that does not need all bytes at once.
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
