//! The pages on which people work with the files of a name: [`listing`] shows a folder, [`entry`] one file or folder with its
//! history, and [`changes`] turns their forms into edits.

mod address;
mod changes;
mod entry;
mod icons;
mod listing;

use std::time::Duration;

use ipfs_unixfs::edit::{EditError, Path};
use maud::{Html, html};
use pinfold_common::model::names::check_published;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;

pub use self::address::{folder_page, version_page};
pub use self::changes::{change, create, upload};
pub use self::icons::folder_icon;
use super::Web;
use super::controls::{hidden, token};
use super::layout::{Content, Pace, Section};
use super::paths::{parse_path, path_value};
use super::privacy;
use super::publishing::page_of;
use super::routes::ROOT;
use super::text::{sentence, time};
use super::visitor::Visitor;
use crate::operations::{Folder, Found};

const DEADLINE: Duration = Duration::from_secs(15);

/// A path within a name, as one visitor sees it.
struct Opened<'a> {
    visitor: &'a Visitor,
    folder: Folder,
    path: Path,
    found: Found,
    /// The number of an earlier version. `None` for the current one.
    version: Option<u64>,
    /// Whether the visitor owns the name, or is an administrator.
    is_own: bool,
    /// Why such a visitor cannot change files now.
    obstacle: Option<Error>,
}

impl<'a> Opened<'a> {
    async fn read(web: &Web, visitor: &'a Visitor, label: &str, query: &Query<'_>) -> Result<Opened<'a>> {
        let mut folder = web.operations.folder(&visitor.user, label).await?;
        let current = folder.name.versions.first().map_or(0, |version| version.number);
        let version = Some(query.count("version")?).filter(|number| ![0, current].contains(number));
        if let Some(number) = version {
            folder = folder.at_version(number)?;
        }
        let path = parse_path(query.get("path"));
        let found = folder.find(&path).await?.ok_or_else(|| EditError::Missing(path.clone()))?;

        let is_own = visitor.may(Permission::Admin) || visitor.user.name() == folder.name.owner;
        let obstacle = match is_own {
            true => web.operations.check_editable(&visitor.user, label).await.err(),
            false => None,
        };
        Ok(Opened { visitor, folder, path, found, version, is_own, obstacle })
    }

    fn label(&self) -> &str {
        &self.folder.name.name
    }

    fn title(&self) -> String {
        self.path.last().map_or_else(|| self.label().to_owned(), |last| String::from_utf8_lossy(last).into_owned())
    }

    fn may_edit(&self) -> bool {
        self.is_own && self.obstacle.is_none()
    }

    /// Links name the current version.
    fn may_link(&self) -> bool {
        let has_version = !self.folder.name.versions.is_empty();
        self.is_own && self.visitor.may(Permission::Pin) && self.version.is_none() && has_version
    }

    /// The page of a folder in the version that is shown.
    fn page(&self, path: &[bytes::Bytes]) -> String {
        self.version.map_or_else(|| folder_page(self.label(), path), |number| version_page(self.label(), path, number))
    }

    fn heading(&self) -> Html {
        let name = &self.folder.name;
        let shown = self.version.and_then(|number| name.versions.iter().find(|version| version.number == number));
        // A reader need not be told that it cannot write.
        let obstacle = self.obstacle.as_ref().filter(|error| error.code != Code::PermissionDenied);
        html! {
            nav.crumbs aria-label="Folder" {
                a href={ (ROOT) "names" } { "Names" }
                @for depth in 0..self.path.len() {
                    " / "
                    a href=(self.page(&self.path[..depth])) {
                        @if depth == 0 { (self.label()) } @else { (String::from_utf8_lossy(&self.path[depth - 1])) }
                    }
                }
            }
            h1 { (self.title()) (privacy::lock(name.private)) }
            @if let Some(version) = shown {
                p.notice {
                    "This is version " (version.number) ", from " (time(version.time.unwrap_or_default().into(), Timestamp::now()))
                    ". " a href=(folder_page(self.label(), &[])) { "Show the current files" }
                }
            }
            @if let Some(error) = obstacle.filter(|_| check_published(name).is_ok()) {
                p.notice { "The files cannot be changed now. " (sentence(&error.message)) }
            }
        }
    }

    /// The address and the hidden fields of a form that changes entries of `folder`.
    fn form(&self, folder: &[bytes::Bytes]) -> (String, Html) {
        let fields = html! { (token(self.visitor)) (hidden("path", &path_value(folder))) };
        (format!("{}/files", page_of(self.label())), fields)
    }
}

async fn in_time(rendering: impl Future<Output = Result<(String, Html)>>) -> Result<Content> {
    let too_slow = |_| Error::unavailable("the folder could not be read in time; try again, or use `ctl ls`");
    let (title, markup) = tokio::time::timeout(DEADLINE, Box::pin(rendering)).await.map_err(too_slow)??;
    Ok(Content { title, section: Section::Names, pace: Pace::Never, markup })
}

pub async fn show(web: &Web, visitor: &Visitor, label: &str, query: &Query<'_>) -> Result<Content> {
    in_time(async {
        let opened = Opened::read(web, visitor, label, query).await?;
        let markup = if opened.found.is_folder() {
            listing::render(&opened, query).await?
        } else {
            entry::render(&opened).await?
        };
        Ok((opened.title(), markup))
    })
    .await
}

pub async fn show_entry(web: &Web, visitor: &Visitor, label: &str, query: &Query<'_>) -> Result<Content> {
    in_time(async {
        let opened = Opened::read(web, visitor, label, query).await?;
        Ok((opened.title(), entry::render(&opened).await?))
    })
    .await
}
