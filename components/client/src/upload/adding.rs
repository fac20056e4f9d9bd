//! Uploads files, folders and URLs, and pins them.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use pinfold_base::Privacy;
use pinfold_base::{Cid, ids};
use pinfold_proto::api;

use super::as_files;
use super::attempt::Uploaded;
use super::content::{Content, Reading};
use super::folders::{Selection, Walk};
use super::inputs::{Input, total_size};
use super::own_key::OwnKey;
use super::recipe::Recipe;
use super::sending::{Sending, Source, Summary};
use super::steps::Step;
use super::tally::Tally;
use crate::connection::Client;
use crate::failure::{Failure, Outcome};
use crate::progress::Progress;

/// Less content is sent at once, because offering it would take longer than sending it.
const MIN_OFFERED_BYTES: u64 = 1024 * 1024;

/// An upload that is ready to run. It sends only the blocks that the cluster lacks, and continues by itself after an
/// outage. A later upload of the same paths continues one that has failed.
pub struct Upload {
    content: Arc<Content>,
    options: api::AddOptions,
    total_bytes: Option<u64>,
    progress: Arc<dyn Progress>,
    is_built_by_peer: bool,
}

/// The result of an upload. The content is pinned, but further copies may still be on their way.
pub struct Added {
    pub root: Cid,
    /// The pin, and the peers that have not stored the blocks.
    pub done: api::Done,
    #[doc(hidden)]
    pub summary: Summary,
}

impl Upload {
    /// A file or a folder, with the defaults of `ctl add`.
    pub fn of_path(path: impl AsRef<Path>) -> Outcome<Upload> {
        Upload::new(vec![Input::path(path.as_ref())?], &Selection::default(), api::AddOptions::default())
    }

    /// Checks the options, and adds up the sizes of the files. Several inputs need `options.wrap_with_directory`.
    pub fn new(inputs: Vec<Input>, selection: &Selection, mut options: api::AddOptions) -> Outcome<Upload> {
        let walk = Walk::new(selection)?;
        let total_bytes = total_size(&inputs, &walk)?;
        options.expected_bytes = total_bytes.unwrap_or(0);
        if options.description.is_empty() {
            options.description = inputs.iter().map(Input::description).collect::<Vec<_>>().join(" ");
        }
        if options.request_key.is_empty() {
            options.request_key = rand::random::<[u8; 16]>().to_vec();
        }
        let recipe = if matches!(&*options.format, "" | "unixfs") { Some(Recipe::of(&options)?) } else { None };
        let content = Arc::new(Content { inputs, walk, recipe, cache: None });
        Ok(Upload { content, options, total_bytes, progress: Arc::new(()), is_built_by_peer: false })
    }

    /// Asks for this number of copies, in place of the cluster's default.
    pub fn with_copies(mut self, copies: u16) -> Upload {
        let pin = self.options.pin.get_or_insert_default();
        pin.replication_factor_min = Some(copies.into());
        pin.replication_factor_max = Some(copies.into());
        self
    }

    /// Makes the content private or public, in place of what it would inherit.
    pub fn with_privacy(mut self, privacy: Privacy) -> Upload {
        self.options.pin.get_or_insert_default().private = Some(privacy.is_private());
        self
    }

    pub fn with_progress(self, progress: Arc<dyn Progress>) -> Upload {
        Upload { progress, ..self }
    }

    /// Sends all files as they are, so that the peer builds the blocks.
    pub fn built_by_peer(self) -> Upload {
        Upload { is_built_by_peer: true, ..self }
    }

    /// `None` if an input is a pipe or a URL.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }

    /// `client` is replaced if its connection fails.
    pub async fn run(self, client: &mut Client) -> Outcome<Added> {
        self.run_and_list(client, |_| Ok(())).await
    }

    /// Like [`Upload::run`], and passes the CIDs of all files and folders to `show`, in batches.
    pub async fn run_and_list(
        self,
        client: &mut Client,
        mut show: impl FnMut(&[api::Added]) -> Outcome + Send,
    ) -> Outcome<Added> {
        let Upload { content, options, total_bytes, progress, is_built_by_peer } = self;
        if !options.only_hash && options.pin.as_ref().is_some_and(api::RootPinOptions::private) {
            client.require_privacy().await?;
        }
        let as_blocks = if is_built_by_peer {
            None
        } else {
            as_blocks(client, &options, &content, total_bytes, &mut Tally::new(progress.clone(), &mut show)).await?
        };
        let (done, summary) = match as_blocks {
            Some(added) => added,
            None => {
                let (done, left_out) = as_files::run(client, options, content, &progress, show).await?;
                (done, Summary { sizes: None, left_out })
            }
        };
        Ok(Added { root: ids::cid_from_bytes(&done.root)?, done, summary })
    }
}

/// Returns `None` if the content must be sent as files.
async fn as_blocks(
    client: &mut Client,
    options: &api::AddOptions,
    content: &Arc<Content>,
    total: Option<u64>,
    tally: &mut Tally<'_>,
) -> Outcome<Option<(api::Done, Summary)>> {
    let is_small = total.is_some_and(|bytes| bytes < MIN_OFFERED_BYTES);
    let is_car = content.recipe.is_none();
    let is_plain_car = !is_small && !options.no_pin && content.inputs.iter().all(is_file);
    let can_be_built = if is_car { is_plain_car } else { have_plain_names(&content.inputs) };
    if !can_be_built {
        return Ok(None);
    }
    if options.only_hash {
        return only_hash(content, tally).await.map(Some);
    }

    let folder_name = match &content.inputs[..] {
        [Input::Path { path, name }] if path.is_dir() || !is_small => name.to_string_lossy().into_owned(),
        _ => String::new(),
    };
    let own_key = OwnKey::take(if is_small { Vec::new() } else { content.key().as_bytes().to_vec() });
    let key = own_key.bytes.clone();
    let start = api::UploadStart { options: Some(options.clone()), key, folder_name, ..api::UploadStart::default() };
    let sending = Sending { start, needs_check: is_car };
    match sending.run(client, Source::Files(content.clone(), Reading::All), tally).await? {
        Some((Uploaded::Pinned(done), summary)) => Ok(Some((done, summary))),
        Some((Uploaded::Published(_), _)) => Err(Failure::local("reading the answer", "the pin is missing")),
        None => Ok(None),
    }
}

fn is_file(input: &Input) -> bool {
    matches!(input, Input::Path { path, .. } if path.is_file())
}

/// Whether each input becomes an entry of its own.
fn have_plain_names(inputs: &[Input]) -> bool {
    let mut seen = HashSet::new();
    inputs
        .iter()
        .map(Input::name)
        .all(|name| !name.contains(&b'/') && !matches!(name, b"." | b"..") && seen.insert(name))
}

async fn only_hash(content: &Arc<Content>, tally: &mut Tally<'_>) -> Outcome<(api::Done, Summary)> {
    tally.set_holders(Vec::new())?;
    let mut steps = content.steps(Reading::All);
    let built = loop {
        match steps.next().await? {
            Step::Batch(batch) => {
                tally.progress.set_position(batch.read_bytes);
                tally.show(batch.added)?;
            }
            Step::Done(built) => break built,
        }
    };
    tally.show(built.last)?;
    let root = built.roots.into_iter().next_back().unwrap_or_default().cid;
    Ok((api::Done { root, ..api::Done::default() }, Summary { sizes: None, left_out: built.left_out }))
}
