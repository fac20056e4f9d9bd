//! Turns the forms of a folder into edits. Each form is one edit.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::Request;
use ipfs_unixfs::Attributes;
use ipfs_unixfs::edit::{Change, Destination, EditError, IfExists, Path, Target, check_path};
use pinfold_common::model::names::is_tree;
use pinfold_common::query::Query;
use pinfold_common::{Error, Result};

use super::address::folder_page;
use crate::api::web::Web;
use crate::api::web::add::receive;
use crate::api::web::paths::parse_path;
use crate::api::web::respond::{Answer, redirect};
use crate::api::web::visitor::Visitor;
use crate::operations::Edit;

fn to(path: Path, if_exists: IfExists) -> Destination {
    Destination { path, if_exists, makes_parents: true, name_within: None }
}

fn child(folder: &[Bytes], name: &Bytes) -> Path {
    [folder, std::slice::from_ref(name)].concat()
}

fn back_to(name: &str, folder: &[Bytes], notice: &str) -> Answer {
    redirect(&format!("{}&done={notice}", folder_page(name, folder)))
}

/// Makes a name.
pub async fn create(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    let label = form.get("folder").trim();
    // The name must not be taken for a new and private one.
    if is_tree(label) || web.operations.name(&visitor.user, label).await.is_ok() {
        return Err(Error::rejected(format!("the name {label} is taken; choose another one")));
    }
    web.operations.edit(&visitor.user, Edit::creating(label)).await?;
    Ok(back_to(label, &[], "folder-made"))
}

/// The files arrive as one folder, which joins the one that is shown.
pub async fn upload(web: &Arc<Web>, visitor: &Visitor, label: &str, head: &Request<()>, body: Body) -> Result<Answer> {
    let folder = parse_path(Query::parse(head.uri().query()).get("path"));
    check_path(&folder)?;
    let name = web.operations.name(&visitor.user, label).await?;
    let (operations, user) = (web.operations.clone(), visitor.user.clone());
    let params = move |_| async move {
        let mut params = operations.params_for_edit(&user, &name).await?;
        params.shape.wrap_with_directory = true;
        Ok(params)
    };
    let cid = receive(web, visitor, head.headers(), body, params)?.root().await?;
    let change = Change::Put { target: Target { cid, dag_bytes: 0 }, to: to(folder.clone(), IfExists::Merge) };
    web.operations.edit(&visitor.user, Edit::of_sent(label, vec![change])).await?;
    Ok(back_to(label, &folder, "files-added"))
}

pub async fn change(web: &Web, visitor: &Visitor, label: &str, form: &Query<'_>) -> Result<Answer> {
    let folder = parse_path(form.get("path"));
    let entries: Vec<Bytes> =
        form.pairs().filter(|(key, _)| *key == "entry").flat_map(|(_, name)| parse_path(name)).collect();
    let new_name = Bytes::copy_from_slice(form.get("new").trim().as_bytes());
    let moved = |name: &Bytes, path: Path| {
        let from = child(&folder, name);
        (from != path).then(|| Change::Move { from, to: to(path, IfExists::Fail) })
    };
    let mut shown = folder.clone();
    let (changes, notice): (Vec<Change>, &str) = match (form.get("action"), &entries[..]) {
        ("mkdir", _) => {
            let to = to(child(&folder, &new_name), IfExists::Fail);
            (vec![Change::MakeFolder { attributes: Attributes::default(), to }], "folder-made")
        }
        (_, []) => return Err(Error::invalid("select the files or folders first")),
        ("rename", [name]) => (Vec::from_iter(moved(name, child(&folder, &new_name))), "renamed"),
        ("move", _) => {
            shown = destination(&folder, form.get("to"))?;
            (entries.iter().filter_map(|name| moved(name, child(&shown, name))).collect(), "files-moved")
        }
        ("delete", _) => {
            let remove = |name| Change::Remove { path: child(&folder, name), is_recursive: true, may_be_missing: true };
            (entries.iter().map(remove).collect(), "files-deleted")
        }
        ("restore", _) => {
            let earlier = web.operations.folder(&visitor.user, label).await?.at_version(form.count("version")?)?;
            let mut changes = Vec::new();
            for path in entries.iter().map(|name| child(&folder, name)) {
                let cid = earlier.find(&path).await?.ok_or_else(|| EditError::Missing(path.clone()))?.cid;
                changes.push(Change::Put { target: Target { cid, dag_bytes: 0 }, to: to(path, IfExists::Merge) });
            }
            (changes, "brought-back")
        }
        _ => return Err(Error::invalid("action: not one of the choices")),
    };
    web.operations.edit(&visitor.user, Edit::of(label, changes)).await?;
    Ok(back_to(label, &shown, notice))
}

/// A path with a slash at its start begins at the top of the name, and any other one in the folder that is shown.
fn destination(folder: &[Bytes], text: &str) -> Result<Path> {
    match text.trim() {
        "" => Err(Error::invalid("enter the folder to move to; / is the top")),
        text if text.starts_with('/') => Ok(parse_path(text)),
        text => Ok([folder, &parse_path(text)].concat()),
    }
}
