//! Handles `PROPFIND`, which lists folders, and `PROPPATCH`.

use axum::body::BodyDataStream;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use ipfs_gateway::http_date;
use pinfold_base::streamed::streamed;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::Name;

use super::Call;
use super::conditions::etag;
use super::dates::{changed_at, modified_at};
use super::locks::SUPPORTED_LOCKS;
use super::place::Place;
use super::respond::{self, Answer, Failure, Result, XML_START};
use super::xml::{self, Element};
use crate::operations::Found;

const START: &str = r#"<d:multistatus xmlns:d="DAV:">"#;
const END: &str = "</d:multistatus>\n";
/// Windows sets properties of this namespace after each upload, and fails if that is refused.
const WINDOWS: &str = "urn:schemas-microsoft-com:";
/// Maximum number of entries in one piece of a response.
const ENTRIES_PER_PIECE: usize = 256;

#[derive(Clone)]
enum Wanted {
    All,
    Names,
    Some(Vec<Element>),
}

/// What is known about one entry.
struct Properties {
    place: Place,
    /// `None` for a folder.
    size_bytes: Option<u64>,
    modified: String,
    etag: Option<String>,
}

impl Properties {
    fn of(place: Place, name: &Name, found: &Found) -> Properties {
        let size_bytes = (!found.is_folder()).then(|| found.size_bytes());
        Properties {
            place,
            size_bytes,
            modified: http_date::format(modified_at(name, found)),
            etag: Some(etag(&found.cid)),
        }
    }

    fn of_name(name: &Name) -> Properties {
        let place = Place { name: name.name.clone(), path: Vec::new() };
        Properties { place, size_bytes: None, modified: http_date::format(changed_at(name)), etag: None }
    }

    /// Pairs of name and XML.
    fn values(&self) -> Vec<(&'static str, String)> {
        let kind = if self.size_bytes.is_none() { "<d:collection/>" } else { "" };
        let mut values = vec![
            ("resourcetype", kind.to_owned()),
            ("getlastmodified", self.modified.clone()),
            ("supportedlock", SUPPORTED_LOCKS.to_owned()),
            ("lockdiscovery", String::new()),
        ];
        values.extend(self.size_bytes.map(|bytes| ("getcontentlength", bytes.to_string())));
        values.extend(self.etag.clone().map(|etag| ("getetag", etag)));
        values
    }

    fn response(&self, wanted: &Wanted) -> String {
        let mut values = self.values();
        let mut missing = String::new();
        match wanted {
            Wanted::All => {}
            Wanted::Names => values.iter_mut().for_each(|(_, value)| value.clear()),
            Wanted::Some(elements) => {
                let is_missing = |element: &&Element| values.iter().all(|(name, _)| !element.is_dav(name));
                missing = elements.iter().filter(is_missing).map(Element::empty).collect();
                values.retain(|(name, _)| elements.iter().any(|element| element.is_dav(name)));
            }
        }
        let found: String = values.iter().map(|(name, value)| format!("<d:{name}>{value}</d:{name}>")).collect();
        response(
            &self.place.href(self.size_bytes.is_none()),
            [(StatusCode::OK, found), (StatusCode::NOT_FOUND, missing)],
        )
    }
}

/// `groups` has the properties with each status.
fn response(href: &str, groups: [(StatusCode, String); 2]) -> String {
    let groups = groups.iter().filter(|(_, properties)| !properties.is_empty()).map(|(status, properties)| {
        format!("<d:propstat><d:prop>{properties}</d:prop><d:status>HTTP/1.1 {status}</d:status></d:propstat>")
    });
    format!("<d:response><d:href>{href}</d:href>{}</d:response>\n", String::from_iter(groups))
}

fn wanted(elements: Vec<Element>) -> Wanted {
    match elements.get(1) {
        Some(choice) if choice.is_dav("propname") => Wanted::Names,
        Some(choice) if choice.is_dav("prop") && elements.len() > 2 => {
            Wanted::Some(elements.into_iter().filter(|element| element.depth == 2).collect())
        }
        Some(_) | None => Wanted::All,
    }
}

type Entries = BoxStream<'static, pinfold_common::Result<Properties>>;

impl Call<'_> {
    pub(super) async fn find_properties(&self, body: &mut BodyDataStream) -> Result<Answer> {
        let wanted = wanted(xml::read(body, "propfind").await?);
        self.check_conditions().await?;
        let (own, entries) = if self.place.name.is_empty() { self.names().await? } else { self.files().await? };
        let entries = match self.header("depth") {
            Some("0") => stream::empty().boxed(),
            Some("1") => entries,
            Some(_) | None if own.size_bytes.is_some() => stream::empty().boxed(),
            Some(_) | None => return Err(Failure::forbidden("a folder is listed only with the header Depth: 0 or 1")),
        };

        let start = format!("{XML_START}\n{START}\n{}", own.response(&wanted));
        let pieces = entries.try_chunks(ENTRIES_PER_PIECE).map_err(|error| error.1);
        let mut pieces =
            pieces.map_ok(move |entries| String::from_iter(entries.iter().map(|entry| entry.response(&wanted))));
        // The first failure can still set the status. A later one breaks the XML.
        let first = start + &pieces.try_next().await?.unwrap_or_default();
        let all = stream::iter([Ok(first)]).chain(pieces).chain(stream::iter([Ok(END.to_owned())]));
        Ok(respond::xml(StatusCode::MULTI_STATUS, streamed(all.map_ok(Bytes::from).boxed(), None)))
    }

    async fn names(&self) -> Result<(Properties, Entries)> {
        let names = self.operations.names(&self.user).await?;
        let modified =
            http_date::format(names.iter().map(changed_at).max().unwrap_or_else(|| Timestamp::now().seconds));
        let own = Properties { place: Place::default(), size_bytes: None, modified, etag: None };
        Ok((own, stream::iter(names).map(|name| Ok(Properties::of_name(&name))).boxed()))
    }

    /// The entries are read only when the stream is.
    async fn files(&self) -> Result<(Properties, Entries)> {
        let resource = self.resource().await?;
        let found = resource.existing()?.clone();
        let (folder, place) = (resource.folder, self.place.clone());
        if place.path.is_empty() && !found.is_folder() {
            let file = Properties::of(place.child(place.name.clone().into()), &folder.name, &found);
            return Ok((Properties::of_name(&folder.name), stream::iter([Ok(file)]).boxed()));
        }

        let own = Properties::of(place.clone(), &folder.name, &found);
        let listing = async move {
            let links = if found.is_folder() { folder.links(&found).await? } else { stream::empty().boxed() };
            let described = folder.describe(links);
            Ok::<_, pinfold_common::Error>(
                described.map_ok(move |(name, entry)| Properties::of(place.child(name), &folder.name, &entry)),
            )
        };
        Ok((own, stream::once(listing).try_flatten().boxed()))
    }

    /// Files have no place for further properties.
    pub(super) async fn patch_properties(&self, body: &mut BodyDataStream) -> Result<Answer> {
        let elements = xml::read(body, "propertyupdate").await?;
        if self.place.name.is_empty() {
            self.place.check_is_within_name()?;
        }
        let resource = self.resource().await?;
        let is_folder = resource.existing()?.is_folder();
        self.operations.check_editable(&self.user, &self.place.name).await?;
        self.conditions(&resource)?;

        let (ignored, refused): (Vec<&Element>, Vec<&Element>) =
            elements.iter().filter(|element| element.depth == 3).partition(|element| element.namespace == WINDOWS);
        let status = if refused.is_empty() { StatusCode::OK } else { StatusCode::FAILED_DEPENDENCY };
        let names = |elements: Vec<&Element>| String::from_iter(elements.into_iter().map(Element::empty));
        let groups = [(StatusCode::FORBIDDEN, names(refused)), (status, names(ignored))];
        let text = format!("{XML_START}\n{START}\n{}{END}", response(&self.place.href(is_folder), groups));
        Ok(respond::xml(StatusCode::MULTI_STATUS, text))
    }
}
