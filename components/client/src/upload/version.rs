//! Uploads a version. Only what the cluster lacks is sent, and only files that have changed are read.

use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use pinfold_base::Code;
use pinfold_proto::api::{self, UploadVersionRequest, VersionBlock};
use pinfold_proto::types::{Name, PublishName};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::attempt::Uploaded;
use super::content::{Content, Reading};
use super::folders::{Walk, failed};
use super::inputs::{Input, total_size};
use super::own_key::OwnKey;
use super::recipe::Recipe;
use super::sending::{Sending, Sizes, Source, Summary};
use super::source_folder::{SourceFolder, Verdict};
use super::steps::Step;
use super::tally::Tally;
use super::unchanged::CacheFile;
use crate::connection::Client;
use crate::failure::{Failure, Outcome};
use crate::progress::Progress;

/// A file, a folder or a CAR file that is to become the next version of a name.
pub struct LocalVersion {
    pub path: PathBuf,
    /// `None` for a CAR file.
    pub recipe: Option<Recipe>,
    pub walk: Walk,
    pub reading: Reading,
}

/// The upload of a version, ready to run.
pub struct Publication {
    publish: PublishName,
    content: Arc<Content>,
    reading: Reading,
    total_bytes: Option<u64>,
    source: Option<SourceFolder>,
    verdict: Verdict,
}

impl Publication {
    pub fn new(publish: PublishName, version: LocalVersion) -> Outcome<Publication> {
        let LocalVersion { path, recipe, walk, reading } = version;
        if recipe.is_none() {
            check_single_root(&path)?;
        }
        let source = SourceFolder::of(&path, &walk);
        let verdict = match &source {
            Some(source) if !publish.force => source.check()?,
            Some(_) | None => Verdict::Plausible,
        };
        let input = Input::Path { path, name: publish.name.clone().into() };
        let mut content = Content { inputs: vec![input], walk, recipe, cache: None };
        content.cache = CacheFile::of(content.key());
        // Adding up the sizes would take as long as the rest of a run without changes.
        let total_bytes =
            match content.cache.as_ref().filter(|_| reading == Reading::Changed).and_then(CacheFile::total_bytes) {
                Some(bytes) => Some(bytes),
                None => total_size(&content.inputs, &content.walk)?,
            };
        let reading = if content.can_be_read_again() { reading } else { Reading::All };
        Ok(Publication { publish, content: Arc::new(content), reading, total_bytes, source, verdict })
    }

    /// The size of the files, or that of the previous run.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }

    /// `client` is replaced if its connection fails.
    pub async fn run(self, client: &mut Client, progress: Arc<dyn Progress>) -> Outcome<(Name, Summary)> {
        if self.publish.settings.as_ref().is_some_and(|settings| settings.private()) {
            client.require_privacy().await?;
        }
        if let Some(source) = self.source.as_ref().filter(|_| self.verdict == Verdict::EmptyAndUnknown)
            && has_files(client, &self.publish.name).await?
        {
            return Err(source.refusal("the current version has some"));
        }
        let mut published = self.send(client, self.total_bytes, progress.clone()).await;
        // The peers were chosen for the size of the previous run. Others may have room for the present one.
        if matches!(&published, Err(Failure::Api(error)) if error.code == Code::StorageFull) {
            let total_bytes = total_size(&self.content.inputs, &self.content.walk)?;
            if total_bytes > self.total_bytes {
                published = self.send(client, total_bytes, progress).await;
            }
        }
        if let Some(source) = self.source.filter(|_| published.is_ok()) {
            source.remember();
        }
        published
    }

    async fn send(
        &self,
        client: &mut Client,
        total_bytes: Option<u64>,
        progress: Arc<dyn Progress>,
    ) -> Outcome<(Name, Summary)> {
        let Publication { publish, content, reading, .. } = self;
        let options = api::AddOptions { expected_bytes: total_bytes.unwrap_or(0), ..api::AddOptions::default() };
        let own_key = OwnKey::take([content.key().as_bytes(), &short_hash(&publish.name)].concat());
        let start = api::UploadStart {
            options: Some(options),
            key: own_key.bytes.clone(),
            publish: Some(publish.clone()),
            ..api::UploadStart::default()
        };
        let sending = Sending { start, needs_check: false };
        let mut tally = Tally::without_results(progress);
        match sending.run(client, Source::Files(content.clone(), *reading), &mut tally).await? {
            Some((Uploaded::Published(name), summary)) => Ok((name, summary)),
            Some((Uploaded::Pinned(_), _)) => Err(Failure::local("reading the answer", "the name is missing")),
            None => send_everything(client, publish.clone(), content, tally.progress.as_ref()).await,
        }
    }
}

async fn has_files(client: &Client, name: &str) -> Outcome<bool> {
    match client.names().get(api::NameRequest { name: name.to_owned() }).await {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(false),
        found => Ok(found?.into_inner().versions.first().is_some_and(|current| !current.is_empty)),
    }
}

fn short_hash(text: &str) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref().to_vec()
}

/// Reads only the header.
fn check_single_root(path: &std::path::Path) -> Outcome {
    const HEADER_BYTES: u64 = 1024 * 1024;

    if !path.is_file() {
        return Ok(());
    }
    let mut start = Vec::new();
    let file = std::fs::File::open(path).map_err(|error| failed(path, error))?;
    std::io::Read::read_to_end(&mut std::io::Read::take(file, HEADER_BYTES), &mut start)
        .map_err(|error| failed(path, error))?;
    let mut reader = ipfs_unixfs::car::CarReader::default();
    reader.feed(&start);
    let has_block = reader.next_block().map_err(|error| failed(path, error))?.is_some();
    match reader.roots().len() {
        1 => Ok(()),
        0 if !has_block => Ok(()),
        roots => Err(failed(path, format!("a name points to one root, but the CAR file names {roots}"))),
    }
}

/// For a proxy without HTTP/2, which takes no offers.
async fn send_everything(
    client: &Client,
    publish: PublishName,
    content: &Arc<Content>,
    progress: &dyn Progress,
) -> Outcome<(Name, Summary)> {
    let (sender, receiver) = mpsc::channel(1);
    let first = UploadVersionRequest { publish: Some(publish), ..UploadVersionRequest::default() };
    let uploading = async {
        Ok::<_, Failure>(
            client.names().upload(stream::iter([first]).chain(ReceiverStream::new(receiver))).await?.into_inner(),
        )
    };
    // If the peer ends the upload, its answer says why. It publishes nothing without the root.
    let reading = async move {
        let mut steps = content.steps(Reading::All);
        let mut sent_bytes = 0;
        let built = loop {
            let batch = match steps.next().await? {
                Step::Batch(batch) => batch,
                Step::Done(built) => break built,
            };
            progress.set_position(batch.read_bytes);
            sent_bytes += batch.blocks.iter().map(|block| block.data.len() as u64).sum::<u64>();
            let blocks =
                batch.blocks.into_iter().map(|block| VersionBlock { cid: block.cid.to_bytes(), data: block.data });
            let _ =
                sender.send(UploadVersionRequest { blocks: blocks.collect(), ..UploadVersionRequest::default() }).await;
        };
        let root = built.roots.first().ok_or_else(|| Failure::local("reading the CAR file", "it names no root"))?;
        let _ = sender.send(UploadVersionRequest { root: root.cid.clone(), ..UploadVersionRequest::default() }).await;
        Ok(Summary { sizes: Some(Sizes { sent_bytes, present_bytes: 0 }), left_out: built.left_out })
    };
    tokio::try_join!(uploading, reading)
}
