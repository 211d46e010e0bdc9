//! Streaming of a snapshot in the file format.
use super::error::SnapshotError;
use super::format::{BLOCK_BYTES, FORMAT, Header, MAX_META_BYTES, Totals};
use bytes::Bytes;

/// A lazy iterator over the chunks of a snapshot file: header, blocks and footer.
#[derive(Debug)]
pub struct SnapshotParts {
    beginning: Option<Bytes>,
    /// The remaining data.
    data: Bytes,
    totals: Totals,
    ended: bool,
}

impl SnapshotParts {
    /// Encodes a snapshot that covers the log up to `index`. The concatenated chunks form a file that
    /// [`SnapshotReader`](super::SnapshotReader) can read.
    pub fn new(index: u64, meta: &[u8], data: Bytes) -> Result<Self, SnapshotError> {
        let meta_len = u32::try_from(meta.len()).ok().filter(|_| meta.len() <= MAX_META_BYTES);
        let meta_len =
            meta_len.ok_or(SnapshotError::MetaTooLarge { bytes: meta.len(), limit: MAX_META_BYTES })?;
        let header = Header { format: FORMAT, meta_len, index, meta_crc: crc32c::crc32c(meta) };
        let beginning = Some(Bytes::from([&header.encode()[..], meta].concat()));
        Ok(Self { beginning, data, totals: Totals::default(), ended: false })
    }

    /// Returns whether only the footer remains.
    pub(crate) const fn is_drained(&self) -> bool {
        self.beginning.is_none() && self.data.is_empty()
    }

    /// Supplies more data once the iterator [is drained](Self::is_drained).
    pub(crate) fn refill(&mut self, data: Bytes) {
        self.data = data;
    }
}

impl Iterator for SnapshotParts {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.beginning.is_some() {
            return self.beginning.take();
        }
        if self.data.is_empty() {
            let footer = Bytes::copy_from_slice(&self.totals.encode());
            return (!std::mem::replace(&mut self.ended, true)).then_some(footer);
        }
        let block = self.data.split_to(self.data.len().min(BLOCK_BYTES));
        let length = u32::try_from(block.len()).expect("a block has at most 64 KiB");
        let crc = self.totals.next_block_crc(&block);
        self.totals.add(&block);
        Some(Bytes::from([&length.to_le_bytes()[..], &crc.to_le_bytes(), &block].concat()))
    }
}
