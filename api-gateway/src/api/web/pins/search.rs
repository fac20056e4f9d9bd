//! Parses what users enter to find pins: words of the name, a CID, or metadata such as `team=web`. Quotes keep words
//! together, as in `team="web design"`. Pure functions.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pinfold_common::content_address::to_cid;
use pinfold_common::ids::parse_peer_id;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::query::Query;
use pinfold_common::size::parse_size;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::api::search_request::Order;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::KeyValue;

use crate::api::web::choices::{PRIVACY_FIELD, parse_privacy};
use crate::operations::{NameMatch, SearchQuery, Shortage};

/// Statuses of copies that a peer is fetching, or will fetch.
pub const UNFINISHED: Filter =
    Filter(TrackerStatus::PinQueued.bit() | TrackerStatus::Pinning.bit() | TrackerStatus::UnexpectedlyUnpinned.bit());
/// Statuses of copies whose last attempt has failed.
pub const FAILED: Filter = Filter(TrackerStatus::PinError.bit());
const REMOVING: Filter =
    Filter(TrackerStatus::UnpinQueued.bit() | TrackerStatus::Unpinning.bit() | TrackerStatus::UnpinError.bit());
/// Maximum number of words in a search.
const MAX_WORDS: usize = 20;

/// Selects pins by the state of their copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Show {
    #[default]
    All,
    Unfinished,
    Failed,
    /// Pins with fewer copies than their minimum.
    Few,
    /// Pins whose copies are all damaged, or on peers that do not respond.
    Lost,
    /// Pins whose content has never arrived.
    Unavailable,
    /// Pins with a copy on a peer that does not respond. They may have enough other copies.
    Unreachable,
    Removing,
}

impl Show {
    pub const ALL: [Show; 8] = [
        Show::All,
        Show::Unfinished,
        Show::Failed,
        Show::Few,
        Show::Lost,
        Show::Unavailable,
        Show::Unreachable,
        Show::Removing,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Show::All => "",
            Show::Unfinished => "unfinished",
            Show::Failed => "failed",
            Show::Few => "few",
            Show::Lost => "lost",
            Show::Unavailable => "unavailable",
            Show::Unreachable => "unreachable",
            Show::Removing => "removing",
        }
    }

    pub const fn text(self) -> &'static str {
        match self {
            Show::All => "all",
            Show::Unfinished => "being copied",
            Show::Failed => "could not be copied yet",
            Show::Few => "with too few copies",
            Show::Lost => "lost",
            Show::Unavailable => "never available",
            Show::Unreachable => "with an unreachable copy",
            Show::Removing => "being removed",
        }
    }

    const fn statuses(self) -> Filter {
        match self {
            Show::All | Show::Few | Show::Lost | Show::Unavailable => Filter::ALL,
            Show::Unfinished => UNFINISHED,
            Show::Failed => FAILED,
            Show::Unreachable => Filter(TrackerStatus::ClusterError.bit()),
            Show::Removing => REMOVING,
        }
    }

    /// The shortage of copies that the selected pins have. `None` if pins are selected by the status of their copies.
    pub const fn shortage(self) -> Option<Shortage> {
        match self {
            Show::Few => Some(Shortage::TooFewCopies),
            Show::Lost => Some(Shortage::Lost),
            Show::Unavailable => Some(Shortage::Unavailable),
            Show::All | Show::Unfinished | Show::Failed | Show::Unreachable | Show::Removing => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Search {
    pub text: String,
    pub show: Show,
    pub peer: Option<PeerId>,
    /// Excludes pins that a user has changed after this Unix time.
    pub until: Option<i64>,
    pub owner: String,
    /// The minimum size, as the visitor has written it.
    pub larger: String,
    pub privacy: Option<Privacy>,
    pub order: Order,
}

/// The orders of the list, with their names in addresses and for people.
pub const ORDERS: [(Order, &str, &str); 3] =
    [(Order::Newest, "", "newest"), (Order::Largest, "size", "largest"), (Order::Owner, "owner", "owner")];

impl Search {
    pub fn parse(query: &Query<'_>) -> Result<Search> {
        let show = Show::ALL.into_iter().find(|show| show.name() == query.get("show"));
        let peer = match query.get("peer") {
            "" => None,
            text => Some(parse_peer_id(text).map_err(|error| error.context("peer"))?),
        };
        let until = match query.get("until") {
            "" => None,
            text => Some(text.parse().map_err(|_| Error::invalid("until: expected a number of seconds"))?),
        };
        let show = show.ok_or_else(|| Error::invalid("show: not one of the choices"))?;
        let text = query.get("q").trim().to_owned();
        if words(&text).len() > MAX_WORDS {
            return Err(Error::invalid(format!("a search can have at most {MAX_WORDS} words")));
        }
        let owner = query.get("owner").trim().to_owned();
        let larger = query.get("larger").trim().to_owned();
        if !larger.is_empty() {
            parse_size(&larger)?;
        }
        let order = ORDERS.into_iter().find(|(_, name, _)| *name == query.get("sort"));
        let (order, ..) = order.ok_or_else(|| Error::invalid("sort: not one of the choices"))?;
        let privacy = parse_privacy(query.get(PRIVACY_FIELD))?;
        Ok(Search { text, show, peer, until, owner, larger, privacy, order })
    }

    /// The CID, if the text is one.
    pub fn cid(&self) -> Option<Cid> {
        to_cid(&self.text).ok()
    }

    pub fn order_name(&self) -> &'static str {
        ORDERS.into_iter().find(|(order, ..)| *order == self.order).map_or("", |(_, name, _)| name)
    }

    pub fn is_everything(&self) -> bool {
        words(&self.text).is_empty()
            && self.show == Show::All
            && self.peer.is_none()
            && self.owner.is_empty()
            && self.larger.is_empty()
            && self.privacy.is_none()
    }

    /// The conditions of this search, except for [`Show::shortage`].
    pub fn query(&self) -> SearchQuery {
        let (entries, names): (Vec<String>, Vec<String>) =
            words(&self.text).into_iter().partition(|word| is_metadata(word));
        let entries = entries.iter().filter_map(|word| word.split_once('='));
        SearchQuery {
            names: names.into_iter().map(NameMatch::Part).collect(),
            metadata: entries.map(|(key, value)| KeyValue { key: key.to_owned(), value: value.to_owned() }).collect(),
            statuses: self.show.statuses(),
            peer: self.peer.map(PeerBytes::from),
            cids: None,
            viewer: Default::default(),
            since: None,
            until: self.until,
            owner: Some(self.owner.clone()).filter(|owner| !owner.is_empty()),
            min_bytes: parse_size(&self.larger).ok(),
            max_bytes: None,
            privacy: self.privacy,
            has_private_request: false,
            private_only_on: None,
            order: self.order,
        }
    }

    /// The parameters of this search, as fields of a form.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let peer = self.peer.map(|peer| peer.to_string()).unwrap_or_default();
        let until = self.until.map(|until| until.to_string()).unwrap_or_default();
        let all = [
            ("q", self.text.clone()),
            ("show", self.show.name().to_owned()),
            ("peer", peer),
            ("until", until),
            ("owner", self.owner.clone()),
            ("larger", self.larger.clone()),
            (PRIVACY_FIELD, self.privacy.map_or("", Privacy::name).to_owned()),
            ("sort", self.order_name().to_owned()),
        ];
        all.into_iter().filter(|(_, value)| !value.is_empty()).collect()
    }

    /// The parameters of this search, as the query string of a URL.
    pub fn address(&self) -> String {
        let fields = self.fields().into_iter();
        let pairs = fields.map(|(name, value)| format!("{name}={}", utf8_percent_encode(&value, NON_ALPHANUMERIC)));
        pairs.collect::<Vec<_>>().join("&")
    }
}

/// Splits a text at all spaces that are not between double quotes, and removes the quotes.
fn words(text: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut is_quoted = false;
    for letter in text.chars() {
        if letter == '"' {
            is_quoted = !is_quoted;
        } else if letter.is_whitespace() && !is_quoted {
            words.push(String::new());
        } else if let Some(word) = words.last_mut() {
            word.push(letter);
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Whether a word is a metadata entry. Keys cannot be empty.
fn is_metadata(word: &str) -> bool {
    word.find('=').is_some_and(|at| at > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Search {
        Search::parse(&Query::parse(Some(text))).unwrap()
    }

    #[test]
    fn words_with_an_equals_sign_search_metadata_and_all_others_the_name() {
        let search = parse("q=+summer+team%3Dweb++photos+&show=failed&until=5");
        let query = search.query();
        assert_eq!(query.names, ["summer", "photos"].map(|word| NameMatch::Part(word.to_owned())));
        assert_eq!(query.metadata, [KeyValue { key: "team".to_owned(), value: "web".to_owned() }]);
        assert!(query.statuses.matches(TrackerStatus::PinError) && !query.statuses.matches(TrackerStatus::Pinned));
        assert_eq!(query.until, Some(5));
        assert_eq!(parse(&search.address()), search);
        assert!(parse("").is_everything() && !search.is_everything());
    }

    #[test]
    fn quotes_keep_words_together() {
        let query = parse("q=team%3D%22web+design%22+%22summer+photos%22+%22still+open").query();
        assert_eq!(query.names, ["summer photos", "still open"].map(|text| NameMatch::Part(text.to_owned())));
        assert_eq!(query.metadata, [KeyValue { key: "team".to_owned(), value: "web design".to_owned() }]);
        assert!(parse("q=%22%22").is_everything());
    }

    #[test]
    fn cids_are_recognised_also_in_links() {
        for text in ["bafkqaaa", "/ipfs/bafkqaaa", "ipfs://bafkqaaa/"] {
            assert!(Search { text: text.to_owned(), ..Search::default() }.cid().is_some(), "{text}");
        }
        assert!(parse("q=photos").cid().is_none());
        for wrong in ["show=nope", "peer=nope", "until=soon", &format!("q={}", "a+".repeat(MAX_WORDS + 1))] {
            assert!(Search::parse(&Query::parse(Some(wrong))).is_err(), "{wrong}");
        }
    }
}
