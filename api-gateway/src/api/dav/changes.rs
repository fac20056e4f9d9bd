//! Handles the methods that change files: `PUT`, `MKCOL`, `DELETE`, `COPY` and `MOVE`.

use axum::body::BodyDataStream;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::header::ETAG;
use http::{HeaderValue, StatusCode};
use ipfs_unixfs::edit::{Change, Destination, EditError, IfExists, Target};
use ipfs_unixfs::{Attributes, Mtime};
use pinfold_common::model::names::{check_name, is_tree};
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error};
use pinfold_proto::types::Name;

use super::Call;
use super::conditions::etag;
use super::failed_puts::FailedPuts;
use super::place::{Place, Resource};
use super::respond::{self, Answer, Failure, Result};
use crate::operations::{Edit, NewFile};

/// The modification time of an upload, in Unix seconds.
const MTIME: &str = "x-oc-mtime";
/// The size of an upload from Finder, which sends no `Content-Length`.
const EXPECTED_LENGTH: &str = "x-expected-entity-length";

/// What becomes of the source of a transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Stays,
    Goes,
}

fn at(place: &Place, if_exists: IfExists) -> Destination {
    Destination { path: place.path.clone(), if_exists, makes_parents: false, name_within: None }
}

fn created_or_replaced(target: &Resource) -> Answer {
    respond::empty(if target.found.is_some() { StatusCode::NO_CONTENT } else { StatusCode::CREATED })
}

/// Fails at the end of a body that has another size than its client has announced.
fn content(body: &mut BodyDataStream, expected_bytes: Option<u64>) -> impl Stream<Item = Result<Bytes, Error>> + Unpin {
    let pieces = stream::try_unfold((body, 0), move |(body, bytes)| async move {
        match body.try_next().await.map_err(|error| Error::invalid(format!("read the upload: {error}")))? {
            Some(data) => {
                let bytes = bytes + data.len() as u64;
                Ok(Some((data, (body, bytes))))
            }
            None => match expected_bytes.filter(|expected| *expected != bytes) {
                Some(expected) => Err(Error::invalid(format!("the upload has {bytes} bytes instead of {expected}"))),
                None => Ok(None),
            },
        }
    });
    pieces.boxed()
}

impl Call<'_> {
    /// The file that this request makes. A time that the client states is stored in every name.
    pub(super) fn new_file(&self, name: &Name, if_exists: IfExists) -> Result<NewFile> {
        let keeps_times =
            name.versions.first().and_then(|version| version.shape.as_ref()).is_some_and(|shape| shape.preserve_mtime);
        let seconds = match self.header(MTIME) {
            // Some clients add a fraction.
            Some(text) => Some(
                text.split('.')
                    .next()
                    .and_then(|whole| whole.parse().ok())
                    .ok_or_else(|| Failure::invalid("X-OC-Mtime must be a Unix time in seconds"))?,
            ),
            None => keeps_times.then(|| Timestamp::now().seconds),
        };
        let mtime = seconds.map(|seconds| Mtime { seconds, nanoseconds: 0 });
        Ok(NewFile::new(name, at(&self.place, if_exists), Attributes { mode: None, mtime })?)
    }

    pub(super) async fn put(&self, body: &mut BodyDataStream) -> Result<Answer> {
        self.place.check_is_within_name()?;
        if self.header("content-range").is_some() {
            return Err(Failure::invalid("PUT takes only whole files, without Content-Range"));
        }
        let target = self.resource().await.map_err(Failure::of_destination)?;
        if target.found.as_ref().is_some_and(|found| found.is_folder()) {
            return Err(EditError::IsFolder(self.place.path.clone()).into());
        }
        target.check_changeable()?;
        target.check_parent().await?;

        let name = &target.folder.name;
        let file = NewFile { before: self.conditions(&target)?, ..self.new_file(name, IfExists::Merge)? };
        let data = content(body, self.header(EXPECTED_LENGTH).and_then(|text| text.parse().ok()));
        let cid = self.operations.put_file(&self.user, name, file, data).await?;

        let mut answer = created_or_replaced(&target);
        if let Ok(etag) = HeaderValue::from_str(&etag(&cid)) {
            answer.headers_mut().insert(ETAG, etag);
        }
        if self.header(MTIME).is_some() {
            answer.headers_mut().insert(MTIME, HeaderValue::from_static("accepted"));
        }
        Ok(answer)
    }

    pub(super) async fn make_folder(&self, body: &mut BodyDataStream) -> Result<Answer> {
        if body.try_filter(|data| std::future::ready(!data.is_empty())).next().await.is_some() {
            return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "MKCOL takes no body"));
        }
        let exists =
            || Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("{} exists already", self.place.href(false)));
        let label = &self.place.name;
        if label.is_empty() {
            return Err(exists());
        }
        if self.place.path.is_empty() {
            check_name(label).map_err(|error| Failure::forbidden(error.message))?;
            match self.operations.name(&self.user, label).await {
                Ok(_) => return Err(exists()),
                Err(error) if error.code != Code::NotFound => return Err(error.into()),
                Err(_) if is_tree(label) => return Err(Failure::forbidden("a name cannot begin with an underscore")),
                Err(_) => {}
            }
            return match self.operations.edit(&self.user, Edit::creating(label)).await.map_err(Failure::from) {
                Ok(_) => Ok(respond::empty(StatusCode::CREATED)),
                Err(failure) if failure.status.is_client_error() => Err(Failure::forbidden(failure.message)),
                Err(failure) => Err(failure),
            };
        }

        let target = self.resource().await.map_err(Failure::of_destination)?;
        if target.found.is_some() {
            return Err(exists());
        }
        target.check_changeable()?;
        // The change itself expects a free path.
        self.conditions(&target)?;
        let change = Change::MakeFolder { attributes: Attributes::default(), to: at(&self.place, IfExists::Fail) };
        match self.operations.edit(&self.user, Edit::of(label, vec![change])).await {
            Ok(_) => Ok(respond::empty(StatusCode::CREATED)),
            Err(EditError::Exists(_)) => Err(exists()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn delete(&self, failed_puts: &FailedPuts) -> Result<Answer> {
        self.place.check_is_within_name()?;
        let resource = self.resource().await?;
        let found = resource.existing()?;
        if found.is_folder() && self.header("depth").is_some_and(|depth| !depth.eq_ignore_ascii_case("infinity")) {
            return Err(Failure::invalid("a folder is deleted only with all that it has, so Depth must be infinity"));
        }
        resource.check_changeable()?;
        let mut changes = self.conditions(&resource)?;
        let is_rclone = self.header("user-agent").is_some_and(|agent| agent.starts_with("rclone"));
        let is_clean_up = failed_puts.take(&self.key())
            || (is_rclone && failed_puts.take_before_start(self.key(), &resource.folder.name));
        if is_clean_up && !found.is_folder() {
            let why = "an upload to this path may have failed, and has left nothing to clean up; to delete the earlier \
                file, repeat this request";
            return Err(Failure::new(StatusCode::CONFLICT, why));
        }
        changes.push(Change::Remove { path: self.place.path.clone(), is_recursive: true, may_be_missing: false });
        self.operations.edit(&self.user, Edit::of(&self.place.name, changes)).await?;
        Ok(respond::empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn transfer(&self, fate: Source) -> Result<Answer> {
        let destination = self.head.headers.get("destination").map(|value| String::from_utf8_lossy(value.as_bytes()));
        let to =
            Place::of_destination(&destination.ok_or_else(|| Failure::invalid("the header Destination is missing"))?)?;
        to.check_is_within_name()?;
        if fate == Source::Goes || self.place.name.is_empty() {
            self.place.check_is_within_name()?;
        }
        let is_same_name = to.name == self.place.name;
        if is_same_name && to.path.starts_with(&self.place.path) && (fate == Source::Goes || to == self.place) {
            return Err(Failure::forbidden("the destination is the source, or lies within it"));
        }
        let if_exists = match self.header("overwrite") {
            None | Some("T" | "t") => IfExists::Replace,
            Some("F" | "f") => IfExists::Fail,
            Some(_) => return Err(Failure::invalid("Overwrite must be T or F")),
        };

        let source = self.resource().await?;
        let found = source.existing()?;
        if fate == Source::Goes {
            source.check_changeable()?;
        }
        let conditions = self.conditions(&source)?;
        let target = Resource::find(self.operations, &self.user, &to).await.map_err(Failure::of_destination)?;
        target.check_changeable()?;
        target.check_parent().await?;
        let mut changes = self.conditions_of_destination(&source, &to, &target)?;
        let (from, destination) = (self.place.path.clone(), at(&to, if_exists));
        changes.push(match fate {
            Source::Stays if found.is_folder() && self.header("depth") == Some("0") => {
                Change::MakeFolder { attributes: found.attributes, to: destination }
            }
            Source::Stays if is_same_name => Change::Copy { from, to: destination },
            Source::Goes if is_same_name => Change::Move { from, to: destination },
            Source::Stays | Source::Goes => {
                Change::Put { target: Target { cid: found.cid, dag_bytes: 0 }, to: destination }
            }
        });
        if is_same_name {
            self.operations.edit(&self.user, Edit::of(&to.name, [conditions, changes].concat())).await?;
            return Ok(created_or_replaced(&target));
        }

        // Two names take two edits. The source goes last, and only if it is still what was copied.
        if fate == Source::Goes {
            self.operations.check_editable(&self.user, &self.place.name).await?;
        }
        self.operations.edit(&self.user, Edit::of(&to.name, changes)).await?;
        if fate == Source::Goes {
            let path = self.place.path.clone();
            let unchanged = Change::Expect { path: path.clone(), cid: Some(found.cid) };
            let changes = vec![unchanged, Change::Remove { path, is_recursive: true, may_be_missing: false }];
            let removed = self.operations.edit(&self.user, Edit::of(&self.place.name, changes)).await;
            removed.map_err(Failure::from).map_err(|Failure { status, message }| {
                Failure::new(status, format!("it was copied, but the source may not have been removed: {message}"))
            })?;
        }
        Ok(created_or_replaced(&target))
    }
}
