//! Arguments that are a CID, or a name that stands for one.
//!
//! Text that parses as a CID is a CID. Otherwise, commands that read try the caller's published names, the caller's pins,
//! and then the names of other users. Commands that change something take only the caller's pins.

use pinfold_common::content_address::to_cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::check_name;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code};
use pinfold_proto::api::NamedReply;
use pinfold_proto::api::{NameRequest, NamedRequest};
use pinfold_proto::types::{Name, NameVersion, Pin};

use crate::cli::ContentPath;
use crate::client::{Client, Failure, Outcome};
use crate::output;

/// Maximum number of the parts of a path that are tried as the name of a pin.
const MAX_NAME_PARTS: usize = 8;
const MAX_LISTED_PINS: usize = 10;
/// Usual CIDs are longer than this, and usual names are shorter.
const MIN_CID_LENGTH: usize = 40;

/// Text that is no CID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unresolved {
    text: String,
    why_no_cid: String,
}

/// A CID, or the name of a pin.
#[derive(Clone, Debug)]
pub enum PinArg {
    Cid(Cid),
    Name(Unresolved),
}

/// A path below a CID or a name.
#[derive(Clone, Debug)]
pub enum ContentArg {
    Path(ContentPath),
    Name(Unresolved),
}

/// What an argument has turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    Cid,
    OwnName,
    OwnPin,
    ForeignName,
}

/// A version of a published name.
struct Published {
    cid: Outcome<Cid>,
    /// `None` unless the name belongs to another user, and no version was asked for.
    foreign_owner: Option<String>,
}

/// One of the caller's pins.
pub struct OwnPin {
    pub cid: Cid,
    /// The caller. `None` without authentication.
    pub owner: Option<String>,
}

fn resembles_cid(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    first.len() >= MIN_CID_LENGTH || first.starts_with("Qm") || first.starts_with("baf")
}

/// An address of content is never a name.
fn unresolved(text: &str, why_no_cid: String) -> Result<Unresolved, String> {
    let is_address =
        text.is_empty() || text.starts_with("/ipfs/") || text.starts_with("/ipns/") || text.contains("://");
    if is_address { Err(why_no_cid) } else { Ok(Unresolved { text: text.to_owned(), why_no_cid }) }
}

impl std::str::FromStr for PinArg {
    type Err = String;

    fn from_str(text: &str) -> Result<PinArg, String> {
        to_cid(text).map(PinArg::Cid).or_else(|error| unresolved(text, error.message).map(PinArg::Name))
    }
}

impl std::str::FromStr for ContentArg {
    type Err = String;

    fn from_str(text: &str) -> Result<ContentArg, String> {
        text.parse().map(ContentArg::Path).or_else(|why| unresolved(text, why).map(ContentArg::Name))
    }
}

impl PinArg {
    /// The CID, if the user has typed one.
    pub fn typed(&self) -> Option<Cid> {
        match self {
            PinArg::Cid(cid) => Some(*cid),
            PinArg::Name(_) => None,
        }
    }

    pub async fn to_read(&self, client: &Client) -> Outcome<Cid> {
        match self {
            PinArg::Cid(cid) => Ok(*cid),
            PinArg::Name(name) => {
                let published = match published(client, &name.text).await? {
                    Some(Published { cid, foreign_owner: None }) => return cid,
                    other => other,
                };
                match own_pin(client, &name.text).await? {
                    Some(pin) => {
                        note_hidden_name(&name.text, published);
                        Ok(pin.cid)
                    }
                    None => published.ok_or_else(|| name.not_found())?.cid,
                }
            }
        }
    }

    /// A CID has no owner.
    pub async fn to_change(&self, client: &Client) -> Outcome<OwnPin> {
        match self {
            PinArg::Cid(cid) => Ok(OwnPin { cid: *cid, owner: None }),
            PinArg::Name(name) => own_pin(client, &name.text).await?.ok_or_else(|| name.not_owned()),
        }
    }
}

impl ContentArg {
    /// Returns `None` if there is no such name.
    pub async fn find(&self, client: &Client) -> Outcome<Option<(ContentPath, Meaning)>> {
        let name = match self {
            ContentArg::Path(path) => return Ok(Some((path.clone(), Meaning::Cid))),
            ContentArg::Name(name) => name,
        };
        let first_part = self.first_part().unwrap_or_default();
        let published = match published(client, first_part).await? {
            Some(Published { cid, foreign_owner: None }) => return Ok(Some((self.below(cid?, 1), Meaning::OwnName))),
            other => other,
        };

        let mut found: Option<(String, ContentPath)> = None;
        for (position, label) in self.beginnings().into_iter().enumerate() {
            let Some(OwnPin { cid: root, .. }) = own_pin(client, &label).await? else { continue };
            if let Some((other, _)) = found.replace((label.clone(), self.below(root, position + 1))) {
                return Err(name.failure(format!("it may begin with your pin {other:?} or with {label:?}; use a CID")));
            }
        }
        match (found, published) {
            (Some((_, found)), published) => {
                note_hidden_name(first_part, published);
                Ok(Some((found, Meaning::OwnPin)))
            }
            (None, Some(published)) => Ok(Some((self.below(published.cid?, 1), Meaning::ForeignName))),
            (None, None) => Ok(None),
        }
    }

    pub async fn resolve(&self, client: &Client) -> Outcome<ContentPath> {
        Ok(self.resolve_with_meaning(client).await?.0)
    }

    pub async fn resolve_with_meaning(&self, client: &Client) -> Outcome<(ContentPath, Meaning)> {
        match self {
            ContentArg::Path(path) => Ok((path.clone(), Meaning::Cid)),
            ContentArg::Name(name) => self.find(client).await?.ok_or_else(|| name.not_found()),
        }
    }

    /// The path, if the user has typed a CID.
    pub fn typed(&self) -> Option<&ContentPath> {
        match self {
            ContentArg::Path(path) => Some(path),
            ContentArg::Name(_) => None,
        }
    }

    fn parts(&self) -> Vec<&str> {
        let ContentArg::Name(name) = self else { return Vec::new() };
        name.text.split('/').collect()
    }

    /// The first part, the first two parts and so on, because the name of a pin may contain slashes too.
    pub fn beginnings(&self) -> Vec<String> {
        let parts = self.parts();
        (1..=parts.len().min(MAX_NAME_PARTS)).map(|count| parts[..count].join("/")).collect()
    }

    /// The path if so many parts of the text stand for `root`.
    pub fn below(&self, root: Cid, name_parts: usize) -> ContentPath {
        let segments = self.parts().into_iter().skip(name_parts).filter(|part| !part.is_empty());
        ContentPath { root, segments: segments.map(str::to_owned).collect() }
    }

    /// The text before the first slash, unless it is a CID.
    pub fn first_part(&self) -> Option<&str> {
        let ContentArg::Name(name) = self else { return None };
        name.text.split('/').next()
    }

    /// The name by which a whole file or folder was asked for.
    pub fn name(&self) -> Option<&str> {
        let ContentArg::Name(name) = self else { return None };
        name.text.rsplit('/').find(|part| !part.is_empty())
    }
}

impl Unresolved {
    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn failure(&self, why: String) -> Failure {
        Failure::local(format!("looking up {:?}", self.text), why)
    }

    fn not_found(&self) -> Failure {
        self.failure(format!(
            "no published name and none of your pins has this name (`ctl name ls` and `ctl pin ls` list them), and {}",
            self.no_cid()
        ))
    }

    fn not_owned(&self) -> Failure {
        self.failure(format!("none of your pins has this name (`ctl pin ls` lists them), and {}", self.no_cid()))
    }

    /// The reason helps only with text that was meant as a CID.
    fn no_cid(&self) -> String {
        if resembles_cid(&self.text) { format!("it is no CID: {}", self.why_no_cid) } else { "it is no CID".to_owned() }
    }
}

fn note_hidden_name(name: &str, published: Option<Published>) {
    if let Some(owner) = published.and_then(|published| published.foreign_owner) {
        output::note(format_args!(
            "using your pin {name}; for the name that {owner} has published, write {name}@<version> (see `ctl name history {name}`)"
        ));
    }
}

/// Splits `<name>@<version>`. Other text has no version.
pub fn split_version(text: &str) -> (&str, Option<u64>) {
    let numbered = text.rsplit_once('@').and_then(|(label, number)| Some((label, Some(number.parse::<u64>().ok()?))));
    numbered.unwrap_or((text, None))
}

/// The version with this number, or else the current one.
pub fn version_of(name: &Name, number: Option<u64>) -> Option<&NameVersion> {
    match number {
        None => name.versions.first(),
        Some(number) => name.versions.iter().chain(&name.pending).find(|version| version.number == number),
    }
}

/// `text` is a name, or `<name>@<version>`.
async fn published(client: &Client, text: &str) -> Outcome<Option<Published>> {
    let (label, number) = split_version(text);
    if check_name(label).is_err() {
        return Ok(None);
    }
    let name = match client.names().get(NameRequest { name: label.to_owned() }).await.map_err(Failure::from) {
        Ok(name) => name.into_inner(),
        Err(Failure::Api(error)) if error.code == Code::NotFound => return Ok(None),
        Err(failure) => return Err(failure),
    };

    let why = format!("the name has no such version; see `ctl name history {label}`");
    let version = version_of(&name, number).ok_or_else(|| Failure::local(format!("looking up {text:?}"), why));
    let cid = version.and_then(|version| Ok(cid_from_bytes(&version.cid)?));
    Ok(Some(Published { cid, foreign_owner: (name.is_foreign && number.is_none()).then_some(name.owner) }))
}

/// Returns the caller's pin with this name. Fails if there are several.
pub async fn own_pin(client: &Client, name: &str) -> Outcome<Option<OwnPin>> {
    let NamedReply { pins, user } = match client.pins().named(NamedRequest { name: name.to_owned() }).await {
        // No pin has a name that is empty or too long.
        Err(status) if status.code() == tonic::Code::InvalidArgument => return Ok(None),
        reply => reply?.into_inner(),
    };
    match &pins[..] {
        [] => Ok(None),
        [pin] => Ok(Some(OwnPin { cid: cid_from_bytes(&pin.cid)?, owner: Some(user).filter(|user| !user.is_empty()) })),
        several => {
            let lines: Vec<String> = several.iter().take(MAX_LISTED_PINS).map(line).collect::<Outcome<_>>()?;
            let why = format!("several of your pins have this name; use a CID, such as:\n{}", lines.join("\n"));
            Err(Failure::local(format!("looking up {name:?}"), why))
        }
    }
}

fn line(pin: &Pin) -> Outcome<String> {
    Ok(format!("  {}  {}", cid_from_bytes(&pin.cid)?, Timestamp::from(pin.timestamp.unwrap_or_default())))
}
