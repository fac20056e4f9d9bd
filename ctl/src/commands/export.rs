//! `ctl export <path>`: writes content with all of its blocks to a CAR file.

use std::io::{ErrorKind, IsTerminal as _, Write};
use std::path::PathBuf;

use futures::TryStreamExt as _;
use ipfs_unixfs::content::{Duplicates, Resolved, Scope, write_car};
use pinfold_client::download::{ClusterBlocks, explain, resolve};
use pinfold_common::machine::partial_file::PartialFile;

use crate::cli::ContentPath;
use crate::client::{Client, Failure, Outcome};
use crate::named::ContentArg;

#[derive(Clone, Debug, clap::Args)]
pub struct Export {
    /// CID or name of the content, or a path such as <cid>/photos
    pub path: ContentArg,
    /// Write to this file instead of standard output. The file appears only when the export is complete
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

pub async fn run(client: &Client, arguments: Export) -> Outcome {
    let path = arguments.path.resolve(client).await?;
    let Some(output) = &arguments.output else {
        let mut out = std::io::stdout().lock();
        if out.is_terminal() {
            return Err(Failure::local("exporting", "a CAR file is binary; use --output FILE, or redirect the output"));
        }
        return write(client, &path, &mut out).await;
    };
    let failed = |error: std::io::Error| Failure::local(format!("writing {}", output.display()), error);
    let mut file = PartialFile::create(output).map_err(failed)?;
    write(client, &path, &mut file).await?;
    file.finish().map_err(failed)
}

async fn write(client: &Client, path: &ContentPath, out: &mut impl Write) -> Outcome {
    let blocks = ClusterBlocks::new(client);
    let cid = resolve(&blocks, path).await?.0.cid;
    // Omit the parent folders of the content. Their blocks would only prove that the path leads to this CID.
    let root = Resolved { cid, roots: vec![cid], proof: Vec::new(), remainder: Vec::new() };
    let mut car = std::pin::pin!(write_car(blocks, &root, Scope::All, Duplicates::Omit));
    while let Some(data) = car.try_next().await.map_err(|error| explain(path, error))? {
        match out.write_all(&data) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Err(Failure::Exit(0)),
            written => written.map_err(|error| Failure::local("writing the CAR file", error))?,
        }
    }
    out.flush().map_err(|error| Failure::local("writing the CAR file", error))
}
