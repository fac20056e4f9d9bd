//! Packs a file or directory for a download, with the options of `ipfs get`.

use std::io::{self, Write as _};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use pinfold_base::{Cid, Error};

use super::{BlockSource, ReadError, load, read_file, write_tar};
use crate::EntityKind;

pub const DEFAULT_GZIP_LEVEL: u32 = 6;

type Data = BoxStream<'static, Result<Bytes, ReadError>>;
type Encoder = GzEncoder<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Archive {
    Tar,
    /// A compressed TAR archive. Levels go from 1 to 9.
    TarGzip {
        level: u32,
    },
    /// A single compressed file.
    Gzip {
        level: u32,
    },
}

/// Returns an archive whose top-level entry is called `name`.
pub async fn write_archive<S: BlockSource>(
    source: S,
    name: String,
    root: Cid,
    archive: Archive,
) -> Result<Data, ReadError> {
    match (load(&source, &root).await?.kind, archive) {
        (EntityKind::Other(_), _) => Err(ReadError::Unsupported(format!("{root}: neither a file nor a directory"))),
        (_, Archive::Tar) => Ok(write_tar(source, name, root).boxed()),
        (_, Archive::TarGzip { level }) => Ok(compress(write_tar(source, name, root).boxed(), level)),
        (EntityKind::File(node), Archive::Gzip { level }) => {
            Ok(compress(read_file(source, &node, 0..node.size_bytes()).boxed(), level))
        }
        // Clients of Kubo recognise the beginning of this message.
        (_, Archive::Gzip { .. }) => {
            Err(ReadError::Unsupported("file is not regular; to compress a directory, add `archive`".to_owned()))
        }
    }
}

fn compress(data: Data, level: u32) -> Data {
    let encoder = GzEncoder::new(Vec::new(), Compression::new(level));
    let compressed = stream::try_unfold(Some((data, encoder)), |state| async move {
        let Some((mut data, encoder)) = state else { return Ok(None) };
        let next = data.try_next().await?;
        // Compressing a block takes too long for a thread that serves other requests.
        let compressing = tokio::task::spawn_blocking(move || compress_piece(encoder, next));
        let compressed = compressing.await.unwrap_or_else(|error| Err(error.into()));
        let (piece, encoder) = compressed.map_err(|error| Error::internal(format!("compress: {error}")))?;
        let next_state = encoder.map(|encoder| (data, encoder));
        Ok::<_, ReadError>(Some((Bytes::from(piece), next_state)))
    });
    compressed.try_filter(|piece| std::future::ready(!piece.is_empty())).boxed()
}

/// Returns the output so far, and the encoder unless it has finished. `None` is the end of the input.
fn compress_piece(mut encoder: Encoder, piece: Option<Bytes>) -> io::Result<(Vec<u8>, Option<Encoder>)> {
    let Some(piece) = piece else { return Ok((encoder.finish()?, None)) };
    encoder.write_all(&piece)?;
    let output = std::mem::take(encoder.get_mut());
    Ok((output, Some(encoder)))
}
