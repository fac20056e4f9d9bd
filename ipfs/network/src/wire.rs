//! Protobuf messages with their length in front, which all protocols of libp2p use.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

/// Number of bytes in the longest length.
const LENGTH_BYTES: usize = 4;

pub fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

pub async fn within<T>(deadline: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(deadline, work).await?
}

/// Reads the length of the next message, and refuses more than `max`.
pub async fn read_length(stream: &mut (impl AsyncRead + Unpin), max: usize) -> io::Result<usize> {
    let mut bytes = [0; LENGTH_BYTES];
    for end in 1..=LENGTH_BYTES {
        stream.read_exact(&mut bytes[end - 1..end]).await?;
        match prost::decode_length_delimiter(&bytes[..end]) {
            Ok(length) if length <= max => return Ok(length),
            Ok(_) => break,
            Err(_) => {}
        }
    }
    Err(invalid(format_args!("a message is longer than {max} bytes")))
}

pub async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes.into())
}

/// Reads a small message. Decoded, it can take many times the memory of `max`.
pub async fn read<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin), max: usize) -> io::Result<M> {
    let length = read_length(stream, max).await?;
    M::decode(read_bytes(stream, length).await?).map_err(invalid)
}

pub async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    stream.write_all(&message.encode_length_delimited_to_vec()).await?;
    stream.flush().await
}

pub enum Field {
    Number(u64),
    Bytes(Bytes),
}

/// The fields of a large message with their tags, up to the first that is cut off or invalid. Callers limit how many
/// they keep.
pub fn fields(mut rest: Bytes) -> impl Iterator<Item = (u32, Field)> {
    std::iter::from_fn(move || {
        let (tag, kind) = decode_key(&mut rest).ok()?;
        let length = match kind {
            WireType::Varint => return Some((tag, Field::Number(decode_varint(&mut rest).ok()?))),
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        if length > rest.remaining() {
            return None;
        }
        Some((tag, Field::Bytes(rest.split_to(length))))
    })
    .fuse()
}
