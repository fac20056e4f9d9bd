//! Uploads some pins of a backup with their blocks.

use futures::stream::{BoxStream, TryStreamExt as _};
use indicatif::ProgressBar;
use ipfs_unixfs::Block;
use pinfold_client::upload::{Sending, Source, Stamper, Steps, Tally};
use pinfold_common::model::pin::Pin;
use pinfold_proto::api;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::client::{Client, Failure, Outcome};
use crate::progress;

/// A message is sent when it has this size.
const MESSAGE_BYTES: usize = 512 << 10;
const QUEUED_MESSAGES: usize = 8;

type Blocks<'a> = BoxStream<'a, Outcome<Block>>;

pub struct Batch {
    pub pins: Vec<Pin>,
    /// The preferred peers.
    pub peers: Vec<Vec<u8>>,
    /// The space that the peers need.
    pub expected_bytes: u64,
    /// The size of the blocks that no earlier batch has had.
    pub new_bytes: u64,
    /// Whether pins that exist get the saved requests that they lack.
    pub merge: bool,
}

impl Batch {
    /// `client` is replaced if its connection fails.
    pub async fn send(self, client: &mut Client, mut blocks: Blocks<'_>, bar: &ProgressBar) -> Outcome {
        if self.new_bytes > 0 {
            let roots =
                self.pins.iter().map(|pin| api::UploadRoot { cid: pin.cid.to_bytes(), file_name: String::new() });
            let source = Source::Blocks(Steps::of_blocks(&mut blocks, roots.collect(), bar.position()));
            let sending = Sending { start: self.start(), needs_check: false };
            if sending.run(client, source, &mut Tally::without_results(progress::shown_in(bar))).await?.is_some() {
                return Ok(());
            }
        }
        self.send_without_offers(client, blocks, bar).await
    }

    fn start(&self) -> api::UploadStart {
        let mut key = Stamper::default();
        self.pins.iter().for_each(|pin| key.add(&pin.cid.to_bytes()));
        let options = api::AddOptions {
            user_allocations: self.peers.clone(),
            expected_bytes: self.expected_bytes,
            ..api::AddOptions::default()
        };
        api::UploadStart {
            options: Some(options),
            merge: self.merge,
            key: key.finish().as_bytes().to_vec(),
            restored: self.pins.iter().cloned().map(Into::into).collect(),
            ..api::UploadStart::default()
        }
    }

    /// For pins without blocks of their own, and for a proxy without HTTP/2.
    async fn send_without_offers(self, client: &Client, mut blocks: Blocks<'_>, bar: &ProgressBar) -> Outcome {
        let mut message = api::RestorePinsRequest {
            pins: self.pins.into_iter().map(Into::into).collect(),
            peers: self.peers,
            expected_bytes: self.expected_bytes,
            blocks: Vec::new(),
            merge: self.merge,
        };
        let (sender, messages) = mpsc::channel(QUEUED_MESSAGES);
        let sending = async {
            let mut bytes = message.encoded_len();
            while let Some(Block { cid, data }) = blocks.try_next().await? {
                if bytes >= MESSAGE_BYTES {
                    // If the peer has ended the call, its answer says why.
                    if sender.send(std::mem::take(&mut message)).await.is_err() {
                        return Ok(());
                    }
                    bytes = 0;
                }
                let cid = cid.to_bytes();
                bytes += cid.len() + data.len();
                bar.inc(data.len() as u64);
                message.blocks.push(api::RestoredBlock { cid, data });
            }
            let _ = sender.send(message).await;
            Ok::<_, Failure>(())
        };

        let mut state = client.state();
        let mut storing = std::pin::pin!(state.restore_pins(ReceiverStream::new(messages)));
        tokio::select! {
            sent = sending => if let Err(failure) = sent {
                // The end of the stream would mean that all blocks have been sent.
                std::mem::forget(sender);
                return Err(failure);
            },
            stored = &mut storing => {
                stored?;
                return Err(Failure::local("restoring", "the peer has answered too early"));
            }
        }
        drop(sender);
        storing.await?;
        Ok(())
    }
}
