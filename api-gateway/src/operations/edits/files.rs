//! Puts the bytes of a file into a name. A small file travels with its edit, which saves an upload with its record. A
//! larger one is uploaded first, and then linked.

use std::future::ready;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::edit::{self, Change, Destination, EditError, Target};
use ipfs_unixfs::{Attributes, Block, CidFormat, FileBuilder, Profile};
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::types::Name;

use super::{Edit, batch};
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::add::{AddParams, Input, Shape, version};

/// Maximum size of a file that travels with its edit. No chunker of a profile splits it.
const MAX_CARRIED_BYTES: usize = 256 * 1024;

pub struct NewFile {
    pub to: Destination,
    /// What the edit does before it puts the file, such as checking conditions.
    pub before: Vec<Change>,
    pub shape: Shape,
}

impl NewFile {
    /// A file with the options of the name, and exactly these attributes.
    pub fn new(name: &Name, to: Destination, attributes: Attributes) -> Result<NewFile> {
        let shape = Shape { attributes, preserve_mode: false, preserve_mtime: false, ..shape_of(name)? };
        Ok(NewFile { to, before: Vec::new(), shape })
    }
}

/// How files become blocks in this name.
fn shape_of(name: &Name) -> Result<Shape> {
    let known = name.versions.first().and_then(|version| version.shape.as_ref());
    let is_version_0 = batch::format(name, known)?.version == CidFormat::V0.version;
    let profile = if is_version_0 { Profile::V0Of2015 } else { Profile::V1Of2025 };
    Ok(Shape {
        profile,
        chunker: profile.chunker("")?,
        preserve_mode: known.is_some_and(|shape| shape.preserve_mode),
        preserve_mtime: known.is_some_and(|shape| shape.preserve_mtime),
        ..Shape::default()
    })
}

impl Operations {
    /// The options of an upload that an edit will link. It goes to the peers of the name, is private, and ends with the
    /// edit. Fails if the user cannot edit the name.
    pub async fn params_for_edit(&self, user: &User, name: &Name) -> Result<AddParams> {
        self.check_editable(user, &name.name).await?;
        let mut params = version::params(&self.cluster, name).await?;
        params.pin.privacy = Some(Privacy::Private);
        Ok(AddParams {
            shape: shape_of(name)?,
            holder: None,
            no_pin: true,
            is_for_edit: true,
            is_name_checked: true,
            ..params
        })
    }

    /// Nothing changes unless all of `data` arrives. Returns the CID of the file.
    pub async fn put_file(
        &self,
        user: &User,
        name: &Name,
        file: NewFile,
        data: impl Stream<Item = Result<Bytes>> + Unpin,
    ) -> Result<Cid, EditError> {
        user.require_publisher(&name.name)?;
        edit::check_path(&file.to.path)?;
        let mut data = data.fuse();
        let mut memory = self.upload_budget().reservation();
        let mut start = Vec::new();
        while start.len() <= MAX_CARRIED_BYTES
            && let Some(piece) = data.try_next().await?
        {
            memory.resize(2 * (start.len() + piece.len())).await?;
            start.extend_from_slice(&piece);
        }

        let NewFile { to, before: mut changes, shape } = file;
        let (target, blocks) = if start.len() <= MAX_CARRIED_BYTES {
            small_file(&shape, start.into())?
        } else {
            let params = AddParams { shape, ..self.params_for_edit(user, name).await? };
            let data = stream::iter([Ok(memory.for_data(start.into()))]).chain(data);
            (Target { cid: self.upload_file(user, params, data).await?, dag_bytes: 0 }, Vec::new())
        };
        changes.push(Change::Put { target, to });
        self.edit(user, Edit { blocks, ..Edit::of_sent(&name.name, changes) }).await?;
        Ok(target.cid)
    }

    async fn upload_file(
        &self,
        user: &User,
        params: AddParams,
        data: impl Stream<Item = Result<Bytes>> + Unpin,
    ) -> Result<Cid> {
        // The data is borrowed, so this task sends it.
        let mut sender = None;
        let upload = self.start_add(user.clone(), ready(Ok(params)), |inputs| {
            sender = Some(inputs);
            ready(())
        });
        let sender = sender.ok_or_else(|| Error::internal("the upload has no input"))?;
        let sending = async move {
            let begin = stream::iter([Ok(Input::File { path: "".into(), attributes: Attributes::default() })]);
            let mut inputs = begin.chain(data.map_ok(Input::Data)).chain(stream::iter([Ok(Input::EndOfFile)]));
            while let Some(input) = inputs.next().await {
                let has_failed = input.is_err();
                if sender.send(input).await.is_err() || has_failed {
                    return;
                }
            }
        };
        let mut uploading = std::pin::pin!(upload.root());
        tokio::select! {
            root = &mut uploading => root,
            () = sending => uploading.await,
        }
    }
}

fn small_file(shape: &Shape, data: Bytes) -> Result<(Target, Vec<Block>)> {
    let attributes = shape.stored_attributes(Attributes::default());
    let mut builder = FileBuilder::new(shape.cid_format()?, shape.layout, attributes);
    let mut blocks = Vec::new();
    if !data.is_empty() {
        builder.push(data, &mut blocks);
    }
    let node = builder.finish(&mut blocks);
    Ok((Target { cid: node.cid, dag_bytes: node.dag_bytes }, blocks))
}
