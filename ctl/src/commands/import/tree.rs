//! Copies the mutable files of a Kubo node into the user's tree. Each complete file or folder is one upload and one edit.

use cid::multihash::Multihash;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::{Attributes, CidFormat, DirectoryEntries, Link};
use pinfold_client::Edit;
use pinfold_common::ids::IDENTITY;
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Cid, Code};
use pinfold_proto::api::AddOptions;

use super::copy::upload;
use super::kubo::Kubo;
use super::mutable_files::{self, Folder, INCOMPLETE};
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::bulk::Run;
use crate::output::{self, count, one_line, size_text};

const PARALLEL_ENTRIES: usize = 8;

/// What has become of one entry.
enum Step {
    Copied {
        bytes: u64,
    },
    /// A file of which Kubo has only a part.
    Incomplete,
    /// A folder of which not all entries can be copied. These are its entries, with their paths.
    Opened(Vec<(Vec<u8>, Cid)>),
}

struct Copier<'a> {
    client: &'a Client,
    kubo: &'a Kubo,
    /// The label of the tree, and the options of its uploads. `None` in a dry run.
    target: Option<(String, AddOptions)>,
}

pub async fn fill(client: &Client, kubo: &Kubo, run: Run) -> Outcome {
    let root = mutable_files::root(kubo).await?;
    let mut target = None;
    if run == Run::Real {
        let tree = client.edit(Edit::of_own_tree()).await?;
        let label = tree.name;
        if !tree.private {
            output::note(format_args!("your tree is public; `ctl name set {label} --private` changes that"));
        }
        let options = client.options_for_edit(&label).await?;
        target = Some((label, options));
    }
    let copier = Copier { client, kubo, target };

    let mut pending = vec![(Vec::new(), root)];
    let (mut copied_bytes, mut left_out) = (0, 0_u64);
    while !pending.is_empty() {
        let copier = &copier;
        let steps = stream::iter(std::mem::take(&mut pending))
            .map(|(path, cid)| async move { (copier.copy(&path, &cid).await, path) });
        let mut steps = steps.buffered(PARALLEL_ENTRIES);
        while let Some((step, path)) = steps.next().await {
            let path = String::from_utf8_lossy(&path);
            match step {
                Ok(Step::Copied { bytes }) => copied_bytes += bytes,
                Ok(Step::Opened(entries)) => pending.extend(entries),
                Ok(Step::Incomplete) => {
                    left_out += 1;
                    output::note(format_args!("left out /{}: {INCOMPLETE}", one_line(&path)));
                }
                Err(failure @ Failure::Network(_)) => return Err(failure),
                Err(failure) => {
                    left_out += 1;
                    output::note(format_args!("left out /{}: {failure}", one_line(&path)));
                }
            }
        }
    }
    let verb = if run == Run::Real { "copied" } else { "would copy" };
    output::note(format_args!("{verb} {} of mutable files", size_text(copied_bytes)));
    if left_out > 0 {
        return Err(Failure::local("copying the mutable files", format!("{} left out", count(left_out, "path"))));
    }
    Ok(())
}

impl Copier<'_> {
    async fn put(&self, path: &[u8], cid: &Cid) -> Outcome {
        let Some((label, options)) = &self.target else { return Ok(()) };
        if !ipfs_unixfs::is_identity(cid) {
            upload(self.client, self.kubo, cid, PinMode::Recursive, options.clone()).await?;
        }
        self.client.edit(Edit::of(label).put(cid, path)).await.map(drop)
    }

    async fn copy(&self, path: &[u8], cid: &Cid) -> Outcome<Step> {
        let stat = mutable_files::stat(self.kubo, cid).await?;
        let is_folder = stat.is_folder();
        if stat.local {
            match self.put(path, cid).await {
                Ok(()) => return Ok(Step::Copied { bytes: stat.cumulative_size }),
                // The tree has a file where one of the entries is a folder, or the reverse.
                Err(Failure::Api(error)) if is_folder && error.code == Code::Rejected => {}
                Err(failure) => return Err(failure),
            }
        } else if !is_folder {
            return Ok(Step::Incomplete);
        }

        let Folder { entries, attributes } = mutable_files::folder(self.kubo, cid).await?;
        if let Some((label, _)) = &self.target {
            let edit = match inline_folder(attributes) {
                Some(empty) => Edit::of(label).put(&empty, path),
                None => Edit::of(label).make_folder(path),
            };
            self.client.edit(edit).await?;
        }
        let with_path =
            |Link { name, cid, .. }| (if path.is_empty() { name.to_vec() } else { [path, b"/", &name].concat() }, cid);
        Ok(Step::Opened(entries.into_iter().map(with_path).collect()))
    }
}

/// An empty folder with a mode or a time, in a CID that needs no upload. `None` if it has neither.
fn inline_folder(attributes: Attributes) -> Option<Cid> {
    if attributes == Attributes::default() {
        return None;
    }
    let (block, _) = DirectoryEntries::default().into_blocks(CidFormat::V1, attributes).next()?.ok()?;
    Some(Cid::new_v1(block.cid.codec(), Multihash::wrap(IDENTITY, &block.data).ok()?))
}
