//! Frames: four bytes of length, little endian, then that many bytes of postcard.
use futures_util::StreamExt;
use serde::{Serialize, de::DeserializeOwned};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

/// Maximum frame size, in bytes. Fits a full batch of the largest commands.
pub(super) const MAX_FRAME_BYTES: usize = 80 << 20;
const LENGTH_BYTES: usize = 4;

/// Appends one frame to `buffer`.
///
/// # Errors
/// Fails if the value cannot be encoded or exceeds the maximum frame size.
pub(super) fn push<T: Serialize>(buffer: &mut Vec<u8>, value: &T) -> io::Result<()> {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; LENGTH_BYTES]);
    postcard::to_extend(value, buffer).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let length = buffer.len() - start - LENGTH_BYTES;
    let prefix = u32::try_from(length).ok().filter(|_| length <= MAX_FRAME_BYTES);
    let prefix = prefix.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, too_large(length)))?;
    buffer[start..start + LENGTH_BYTES].copy_from_slice(&prefix.to_le_bytes());
    Ok(())
}

/// Reads one frame. Returns `None` if the peer closed the connection between frames.
///
/// # Errors
/// Fails on an I/O error, or if the frame is too large or does not decode as `T`.
pub(super) async fn read<T: DeserializeOwned>(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> io::Result<Option<T>> {
    match read_length(reader).await? {
        Some(length) => read_body(reader, length, buffer).await.map(Some),
        None => Ok(None),
    }
}

/// Reads a frame's length prefix. Returns `None` if the connection was closed.
pub(super) async fn read_length(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<usize>> {
    let mut prefix = [0; LENGTH_BYTES];
    if let Err(error) = reader.read_exact(&mut prefix).await {
        return if error.kind() == io::ErrorKind::UnexpectedEof { Ok(None) } else { Err(error) };
    }
    let length = usize::try_from(u32::from_le_bytes(prefix)).unwrap_or(usize::MAX);
    if prefix == *b"HTTP" {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the port speaks HTTP, like a node's API; use the peer address (`peer.listen`)",
        ));
    }

    if length > MAX_FRAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, too_large(length)));
    }
    Ok(Some(length))
}

/// Reads and decodes the rest of a frame.
pub(super) async fn read_body<T: DeserializeOwned>(
    reader: &mut (impl AsyncRead + Unpin),
    length: usize,
    buffer: &mut Vec<u8>,
) -> io::Result<T> {
    buffer.clear();
    // The length is untrusted, so grow the buffer only as bytes arrive.
    let read = reader.take(u64::try_from(length).unwrap_or(u64::MAX)).read_to_end(buffer).await?;
    if read < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    decode(buffer)
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    postcard::from_bytes(body).map_err(|error| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("failed to decode a frame of {} bytes: {error}", body.len()),
        )
    })
}

/// A cancel-safe reader of frames. It reserves the memory that a frame announces, so use it only after the handshake.
pub(super) struct Frames<R>(FramedRead<R, LengthDelimitedCodec>);

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(super) fn new(reader: R) -> Self {
        Self(
            LengthDelimitedCodec::builder()
                .little_endian()
                .max_frame_length(MAX_FRAME_BYTES)
                .new_read(reader),
        )
    }

    /// Like [`read`].
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        self.0.next().await.map(|body| decode(&body?)).transpose()
    }
}

fn too_large(length: usize) -> String {
    format!("a frame of {length} bytes exceeds the limit of {MAX_FRAME_BYTES} bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip_in_order_until_eof() {
        let mut bytes = Vec::new();
        push(&mut bytes, &("one", 1_u64)).unwrap();
        push(&mut bytes, &("two", 2_u64)).unwrap();
        let (mut reader, mut buffer) = (bytes.as_slice(), Vec::new());
        assert_eq!(read(&mut reader, &mut buffer).await.unwrap(), Some(("one".to_string(), 1_u64)));
        assert_eq!(read(&mut reader, &mut buffer).await.unwrap(), Some(("two".to_string(), 2_u64)));
        assert_eq!(read::<(String, u64)>(&mut reader, &mut buffer).await.unwrap(), None);
    }

    #[tokio::test]
    async fn truncated_oversized_and_malformed_frames_are_rejected() {
        let mut whole = Vec::new();
        push(&mut whole, &"text").unwrap();
        let huge = [0xff_u8; 8];
        for bytes in [&whole[..whole.len() - 1], &huge[..]] {
            assert!(read::<String>(&mut &*bytes, &mut Vec::new()).await.is_err());
        }
        let mut other = Vec::new();
        push(&mut other, &[0xff_u8; 3]).unwrap();
        assert!(read::<(String, u64)>(&mut other.as_slice(), &mut Vec::new()).await.is_err());
    }
}
