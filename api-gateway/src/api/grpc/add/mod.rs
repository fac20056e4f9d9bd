//! Implements the gRPC service `pinfold.api.v1.Add`.

mod messages;
mod upload;

use std::future::ready;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use pinfold_common::ids::peers_to_bytes;
use pinfold_common::{Error, Result};
use pinfold_proto::api::add_reply::Reply;
use pinfold_proto::api::add_request::Part;
use pinfold_proto::api::{self, add_server, entry};
use pinfold_proto::types::{Reservation, ReservationsReply};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use self::messages::{STALL_DEADLINE, attributes, done, params};
use super::user_of;
use crate::operations::Operations;
use crate::operations::add::{Event, Input, RunningUpload, clean_name};

/// Maximum size of the data in one message.
const MAX_DATA_BYTES: usize = 1024 * 1024;

pub struct AddApi(pub Operations);

#[tonic::async_trait]
impl add_server::Add for AddApi {
    type AddStream = BoxStream<'static, Result<api::AddReply, Status>>;

    async fn add(&self, request: Request<Streaming<api::AddRequest>>) -> Result<Response<Self::AddStream>, Status> {
        let user = user_of(&request)?;
        let mut parts = request.into_inner();
        let first = next_part(&mut parts).await?;
        let Some(Part::Options(options)) = first else {
            return Err(Error::invalid("the first message must be options").into());
        };
        let params = params(options)?;
        Ok(Response::new(replies(self.0.start_add(user, ready(Ok(params)), |inputs| feed(parts, inputs)))))
    }

    async fn list_uploads(
        &self,
        request: Request<api::ListUploadsRequest>,
    ) -> Result<Response<ReservationsReply>, Status> {
        Ok(Response::new(self.0.list_uploads(&user_of(&request)?, *request.get_ref()).await?))
    }

    async fn cancel_upload(&self, request: Request<api::CancelUploadRequest>) -> Result<Response<Reservation>, Status> {
        Ok(Response::new(self.0.cancel_upload(&user_of(&request)?, request.get_ref().id).await?))
    }

    async fn create_upload_link(
        &self,
        request: Request<api::CreateUploadLinkRequest>,
    ) -> Result<Response<api::UploadLink>, Status> {
        Ok(Response::new(self.0.create_upload_link(&user_of(&request)?, request.into_inner()).await?))
    }

    type UploadStream = upload::Replies;

    async fn upload(
        &self,
        request: Request<Streaming<api::UploadRequest>>,
    ) -> Result<Response<upload::Replies>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(upload::run(self.0.clone(), user, request.into_inner()).await?))
    }
}

fn replies(running: RunningUpload) -> BoxStream<'static, Result<api::AddReply, Status>> {
    let replies = stream::unfold(Some(running), |running| async move {
        let mut running = running?;
        if let Some(event) = running.events.recv().await {
            return Some((Ok(reply(reply_of_event(event))), Some(running)));
        }
        let finished = running.finish().await;
        Some((finished.map(|finished| reply(Reply::Done(done(finished)))).map_err(Status::from), None))
    });
    replies.boxed()
}

fn reply(reply: Reply) -> api::AddReply {
    api::AddReply { reply: Some(reply) }
}

fn reply_of_event(event: Event) -> Reply {
    match event {
        Event::Added { name, cid, bytes: _, size, allocations } => Reply::Added(api::Added {
            name,
            cid: cid.to_bytes(),
            size_bytes: size,
            allocations: peers_to_bytes(&allocations),
        }),
        Event::Progress { name, bytes } => Reply::Progress(api::Progress { name, bytes }),
    }
}

async fn next_part(parts: &mut Streaming<api::AddRequest>) -> Result<Option<Part>> {
    match timeout(STALL_DEADLINE, parts.message()).await {
        Ok(Ok(Some(request))) => match request.part {
            Some(part) => Ok(Some(part)),
            None => Err(Error::invalid("part: missing")),
        },
        Ok(Ok(None)) => Ok(None),
        // The stream comes from the client, so its errors are reported as invalid input.
        Ok(Err(status)) => Err(Error::invalid(format!("read the upload: {}", status.message()))),
        Err(_) => Err(Error::invalid(format!("read the upload: no data received for {}s", STALL_DEADLINE.as_secs()))),
    }
}

/// Reads an upload and sends it to the importer. If reading fails, sends the error and stops.
async fn feed(mut parts: Streaming<api::AddRequest>, inputs: mpsc::Sender<Result<Input>>) {
    let mut file = OpenFile::No;
    // Ignore errors of `send`: they mean that the importer has failed, and it reports the reason itself.
    loop {
        let next = match next_part(&mut parts).await {
            Ok(Some(part)) => inputs_of(part, &mut file),
            Ok(None) => {
                if let Some(end) = file.close() {
                    let _ = inputs.send(Ok(end)).await;
                }
                return;
            }
            Err(error) => Err(error),
        };
        let next = match next {
            Ok(next) => next,
            Err(error) => {
                let _ = inputs.send(Err(error)).await;
                return;
            }
        };
        for input in next {
            if inputs.send(Ok(input)).await.is_err() {
                return;
            }
        }
    }
}

/// Whether a file is being received. Data messages are allowed only within a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenFile {
    No,
    Yes,
}

impl OpenFile {
    fn close(&mut self) -> Option<Input> {
        let was = std::mem::replace(self, OpenFile::No);
        (was == OpenFile::Yes).then_some(Input::EndOfFile)
    }
}

/// Converts one message to inputs for the importer.
fn inputs_of(part: Part, file: &mut OpenFile) -> Result<Vec<Input>> {
    match part {
        Part::Options(_) => Err(Error::invalid("options: allowed only in the first message")),
        Part::Data(data) if *file == OpenFile::No => {
            Err(Error::invalid(format!("data: {} bytes received, but no file was started", data.len())))
        }
        Part::Data(data) if data.len() > MAX_DATA_BYTES => {
            Err(Error::invalid(format!("data: {} bytes, at most {MAX_DATA_BYTES} allowed in a message", data.len())))
        }
        Part::Data(data) => Ok(vec![Input::Data(data)]),
        Part::Entry(entry) => {
            let path = clean_name(exact_bytes(&entry.raw_path, &entry.path))?;
            let attributes = attributes(entry.mode, entry.mtime)?;
            let begin = match entry::Kind::try_from(entry.kind) {
                Ok(entry::Kind::File) => Input::File { path, attributes },
                Ok(entry::Kind::Directory) => Input::Directory { path, attributes },
                Ok(entry::Kind::Symlink) => Input::Symlink {
                    path,
                    target: exact_bytes(&entry.raw_symlink_target, &entry.symlink_target).into(),
                    attributes,
                },
                Err(_) => return Err(Error::invalid(format!("kind: unknown value {}", entry.kind))),
            };
            let inputs = file.close().into_iter().chain([begin]).collect();
            if matches!(entry::Kind::try_from(entry.kind), Ok(entry::Kind::File)) {
                *file = OpenFile::Yes;
            }
            Ok(inputs)
        }
    }
}

/// Clients send the raw bytes of a path only if its text is not exact.
fn exact_bytes(raw: &[u8], text: &str) -> Vec<u8> {
    if raw.is_empty() { text.as_bytes().to_vec() } else { raw.to_vec() }
}

#[cfg(test)]
mod tests {
    use ipfs_unixfs::{Attributes, Mtime};

    use super::*;

    fn entry(path: &str, kind: entry::Kind) -> Part {
        Part::Entry(api::Entry { path: path.to_owned(), kind: kind as i32, ..api::Entry::default() })
    }

    #[test]
    fn a_file_ends_before_the_next_entry_and_data_outside_a_file_is_rejected() {
        let mut file = OpenFile::No;
        let mut inputs = Vec::new();
        for part in [
            entry("d", entry::Kind::Directory),
            entry("d/a", entry::Kind::File),
            Part::Data("x".into()),
            entry("d/b", entry::Kind::File),
            entry("d/l", entry::Kind::Symlink),
        ] {
            inputs.extend(inputs_of(part, &mut file).unwrap());
        }
        assert_eq!(inputs.iter().filter(|input| **input == Input::EndOfFile).count(), 2);
        assert_eq!(inputs[3], Input::EndOfFile);
        assert!(inputs_of(Part::Data("x".into()), &mut file).is_err());
        assert!(inputs_of(entry("../x", entry::Kind::File), &mut file).is_err());
        assert!(file.close().is_none());
    }

    #[test]
    fn mode_and_mtime_out_of_range_are_rejected() {
        let of = |mode, nanoseconds| {
            let mtime = Some(api::Mtime { seconds: -1, nanoseconds });
            attributes(mode, mtime).map_err(|error| error.message)
        };
        let expected = Attributes { mode: Some(0o640), mtime: Some(Mtime { seconds: -1, nanoseconds: 999_999_999 }) };
        assert_eq!(of(0o640, 999_999_999), Ok(expected));
        assert!(of(0o10000, 0).unwrap_err().starts_with("mode: "));
        assert!(of(0, 1_000_000_000).unwrap_err().starts_with("mtime: "));
        assert_eq!(attributes(0, None), Ok(Attributes::default()));
    }
}
