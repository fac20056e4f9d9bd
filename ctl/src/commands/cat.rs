//! `ctl cat <path>`: writes a file to standard output.

use std::io::{ErrorKind, Write as _};

use futures::TryStreamExt as _;
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::read_file;
use pinfold_client::download::{ClusterBlocks, explain, resolve};

use crate::client::{Client, Failure, Outcome};
use crate::named::ContentArg;

pub async fn run(client: &Client, named: &ContentArg) -> Outcome {
    let path = &named.resolve(client).await?;
    let blocks = ClusterBlocks::new(client);
    let (_, entity) = resolve(&blocks, path).await?;
    let refused = |why: &str| Err(Failure::local(format!("reading {path}"), why));
    let node = match entity.kind {
        EntityKind::File(node) => node,
        EntityKind::Directory(_) | EntityKind::Shard(_) => {
            return refused("this is a folder; use `ctl ls` to list it, or `ctl get` to download it");
        }
        EntityKind::Symlink { target } => return refused(&format!("this is a symbolic link to {target:?}")),
        EntityKind::Other(_) => return refused("this is not a file; use `ctl export` to save it"),
    };
    let mut content = std::pin::pin!(read_file(blocks, &node, 0..node.size_bytes()));
    let mut out = std::io::stdout().lock();
    while let Some(data) = content.try_next().await.map_err(|error| explain(path, error))? {
        match out.write_all(&data) {
            // The reader has closed the pipe, as in `ctl cat <cid> | head`.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written.map_err(|error| Failure::local("writing output", error))?,
        }
    }
    out.flush().map_err(|error| Failure::local("writing output", error))
}
