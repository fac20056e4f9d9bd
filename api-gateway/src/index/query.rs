//! The conditions of a search. Pure functions.
//!
//! [`Query::matches`] decides whether a pin is a result. The database only finds candidates. It finds them by *terms*,
//! which are hashes of metadata entries, owners and statuses, and by three-letter parts of their names.

use std::collections::BTreeSet;

use pinfold_common::model::names::payer;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::pin::{MAX_NAME_BYTES, check_metadata};
use pinfold_common::model::pin::{known_size, label};
use pinfold_common::model::privacy::{has_private_request, is_private};
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::model::viewer::Viewer;
use pinfold_common::{Error, Result};
use pinfold_proto::api::search_request::Order;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::IndexedPin;
use pinfold_proto::storage::indexed_pin::Membership;
use pinfold_proto::types::{KeyValue, Labels, Pin};

use super::entry::{self, peer_of, status_of, user_of};

/// Marks the beginning and the end of a name, so that both can be searched for. The beginning has two marks, because
/// the database finds only texts of at least three letters.
const START: &str = "\u{2}\u{2}";
const END: &str = "\u{3}";
/// Number of letters in the name parts that the database indexes.
const PART: usize = 3;
/// Maximum number of name parts in one search. More parts would hardly reduce the number of candidates.
const MAX_PARTS: usize = 12;
/// Maximum number of metadata entries in one search. Each adds a condition to the SQL statement.
const MAX_METADATA: usize = 100;
/// The statuses that replicas can have.
const REPORTED: [TrackerStatus; 10] = [
    TrackerStatus::ClusterError,
    TrackerStatus::PinError,
    TrackerStatus::UnpinError,
    TrackerStatus::Pinned,
    TrackerStatus::Pinning,
    TrackerStatus::Unpinning,
    TrackerStatus::PinQueued,
    TrackerStatus::UnpinQueued,
    TrackerStatus::Sharded,
    TrackerStatus::UnexpectedlyUnpinned,
];

/// IDs of peers.
pub type Peers = BTreeSet<PeerBytes>;

/// A pin without a name matches by the name of its uploaded file.
#[derive(Clone, Debug, PartialEq)]
pub enum NameMatch {
    Whole(String),
    Beginning(String),
    /// The name contains this text, ignoring case.
    Part(String),
}

impl NameMatch {
    /// Creates the conditions for the name of a pin. An empty text adds no condition.
    pub fn all(whole: String, beginning: String, part: String) -> Vec<NameMatch> {
        let all = [NameMatch::Whole(whole), NameMatch::Beginning(beginning), NameMatch::Part(part)];
        all.into_iter().filter(|name| !name.text().is_empty()).collect()
    }

    fn text(&self) -> &str {
        let (NameMatch::Whole(text) | NameMatch::Beginning(text) | NameMatch::Part(text)) = self;
        text
    }
}

/// Selects pins that meet all conditions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Query {
    pub names: Vec<NameMatch>,
    pub metadata: Vec<KeyValue>,
    /// The pin has one of these statuses on `peer` or, if `peer` is `None`, on any peer.
    pub statuses: Filter,
    /// The pin has a copy on this peer, or needs one.
    pub peer: Option<PeerBytes>,
    /// Selects only pins with these CIDs.
    pub cids: Option<BTreeSet<CidBytes>>,
    /// Earliest and latest time at which a user last changed the pin, in Unix seconds.
    pub since: Option<i64>,
    pub until: Option<i64>,
    pub owner: Option<String>,
    /// Pins of unknown size match neither limit.
    pub min_bytes: Option<u64>,
    pub max_bytes: Option<u64>,
    pub privacy: Option<Privacy>,
    /// Selects only pins with a private request, even if they are public.
    pub has_private_request: bool,
    /// Selects only pins with a private request whose complete copies may all be on these peers.
    pub private_only_on: Option<Peers>,
    pub order: Order,
    /// Whose labels apply, unless `owner` is set. A tenant finds only its own pins.
    pub viewer: Viewer,
}

impl Query {
    /// Fails if the conditions are so long that the search would be expensive.
    pub fn check(&self) -> Result<()> {
        if self.metadata.len() > MAX_METADATA {
            let count = self.metadata.len();
            return Err(Error::invalid(format!("metadata: {count} entries, at most {MAX_METADATA} allowed")));
        }
        check_metadata(self.metadata.iter().map(|entry| (entry.key.as_str(), entry.value.as_str())))?;
        match self.names.iter().map(|name| name.text().len()).find(|bytes| *bytes > MAX_NAME_BYTES) {
            Some(bytes) => Err(Error::invalid(format!("name: {bytes} bytes, at most {MAX_NAME_BYTES} allowed"))),
            None => Ok(()),
        }
    }

    /// Whether the query selects a pin. All copies on `unreachable` peers have the status `cluster_error`.
    pub fn matches(&self, entry: &IndexedPin, unreachable: &Peers) -> bool {
        let is_listed = match entry.membership() {
            Membership::Pinned => true,
            // As in `GET /pins`, pins that are being removed match only if the query selects a status.
            Membership::Unpinned => self.statuses != Filter::ALL,
            Membership::Unconfirmed => false,
        };
        if !is_listed || self.owner.as_ref().is_some_and(|owner| !has_owner(entry, owner, &self.viewer)) {
            return false;
        }
        let viewer = self.labelling();
        let Some(pin) = entry.pin.as_ref().and_then(|pin| viewer.sees(pin)) else { return false };
        let changed_at = pin.timestamp.map_or(0, |time| time.seconds);
        self.since.is_none_or(|since| changed_at >= since)
            && self.until.is_none_or(|until| changed_at <= until)
            && self.names.iter().all(|wanted| wanted.matches(label(&pin)))
            && self.min_bytes.is_none_or(|min| known_size(&pin).is_some_and(|size| size >= min))
            && self.max_bytes.is_none_or(|max| known_size(&pin).is_some_and(|size| size <= max))
            && self.metadata.iter().all(|wanted| metadata(&pin).contains(wanted))
            && self.privacy.is_none_or(|wanted| wanted.is_private() == is_private(&pin))
            && (!self.has_private_request || has_private_request(&pin))
            && self.private_only_on.as_ref().is_none_or(|peers| is_private_only_on(entry, peers))
            && self.matches_replicas(entry, unreachable)
            && self.cids.as_ref().is_none_or(|cids| cids.contains(pin.cid()))
    }

    /// Whether a pin of the pinset matches, without regard to its copies.
    pub fn matches_pin(&self, pin: &Pin) -> bool {
        // Most pins have another name, and need no entry to find that out.
        let has_name = |shown: &Pin| self.names.iter().all(|wanted| wanted.matches(label(shown)));
        self.labelling().sees(pin).is_some_and(|shown| has_name(&shown))
            && self.matches(&entry::put(None, pin.clone(), &[]), &Peers::new())
    }

    /// The viewer whose labels are searched and shown.
    pub fn labelling(&self) -> Viewer {
        match (&self.viewer, &self.owner) {
            (Viewer::Anonymous | Viewer::User(_), Some(owner)) => Viewer::User(owner.clone()),
            (viewer, _) => viewer.clone(),
        }
    }

    fn matches_replicas(&self, entry: &IndexedPin, unreachable: &Peers) -> bool {
        if self.peer.is_none() && self.statuses == Filter::ALL {
            return true;
        }
        entry.replicas.iter().any(|replica| {
            let peer = peer_of(replica);
            let status = if unreachable.contains(peer) { TrackerStatus::ClusterError } else { status_of(replica) };
            self.peer.as_ref().is_none_or(|wanted| wanted == peer) && self.statuses.matches(status)
        })
    }

    /// Returns the full-text query that finds all matching names, or `None` if the texts are too short for one.
    pub fn name_expression(&self) -> Option<String> {
        let parts: Vec<String> = self.names.iter().flat_map(NameMatch::parts).collect();
        (!parts.is_empty()).then(|| parts.join(" "))
    }

    /// Returns groups of terms. Each matching pin has at least one term of each group.
    pub fn terms(&self, unreachable: &Peers) -> Vec<Vec<i64>> {
        let mut groups: Vec<Vec<i64>> = self.metadata.iter().map(|entry| vec![metadata_term(entry)]).collect();
        if let Some(owner) = &self.owner {
            groups.push(vec![owner_term(owner)]);
        }
        if self.privacy == Some(Privacy::Private) || self.has_private_request {
            groups.push(vec![private_term()]);
        }
        if let Some(peers) = &self.private_only_on {
            let terms_of_first = |first| (1..=peers.len()).map(move |count| private_holders_term(first, count));
            groups.push(peers.iter().flat_map(terms_of_first).collect());
        }
        let wanted: Vec<TrackerStatus> = REPORTED.into_iter().filter(|status| self.statuses.matches(*status)).collect();
        match &self.peer {
            Some(peer) if unreachable.contains(peer) => groups.push(terms_of_peer(peer)),
            Some(peer) => groups.push(wanted.iter().map(|status| peer_term(peer, *status)).collect()),
            None if self.statuses == Filter::ALL => {}
            None => {
                let mut group: Vec<i64> = wanted.iter().map(|status| status_term(*status)).collect();
                if self.statuses.matches(TrackerStatus::ClusterError) {
                    group.extend(unreachable.iter().flat_map(terms_of_peer));
                }
                groups.push(group);
            }
        }
        groups
    }
}

impl NameMatch {
    fn matches(&self, name: &str) -> bool {
        match self {
            NameMatch::Whole(text) => name == text,
            NameMatch::Beginning(text) => name.starts_with(text.as_str()),
            NameMatch::Part(text) => name.to_lowercase().contains(&text.to_lowercase()),
        }
    }

    /// Returns the parts of a name that the full-text index can search for, in the index's syntax.
    fn parts(&self) -> Vec<String> {
        let text = match self {
            NameMatch::Whole(text) => format!("{START}{text}{END}"),
            NameMatch::Beginning(text) => format!("{START}{text}"),
            NameMatch::Part(text) => text.clone(),
        };
        let letters: Vec<char> = searchable(&text).chars().collect();
        let Some(last) = letters.len().checked_sub(PART) else { return Vec::new() };
        let starts = (0..last).step_by(PART).take(MAX_PARTS - 1).chain([last]);
        starts
            .map(|at| format!("\"{}\"", letters[at..at + PART].iter().collect::<String>().replace('"', "\"\"")))
            .collect()
    }
}

/// Returns the text that the full-text index stores for the names of all requests. Empty if they have none.
pub fn indexed_name(entry: &IndexedPin) -> String {
    let own_name =
        |labels: &'_ Labels| if labels.name.is_empty() { labels.file_name.clone() } else { labels.name.clone() };
    let of_pin = entry.pin.iter().map(|pin| label(pin).to_owned());
    let names: BTreeSet<String> =
        of_pin.chain(own_labels(entry).map(own_name)).filter(|name| !name.is_empty()).collect();
    names.iter().map(|name| searchable(&format!("{START}{name}{END}"))).collect()
}

/// The labels of the requests, as far as they differ from those of the pin.
fn own_labels(entry: &IndexedPin) -> impl Iterator<Item = &Labels> {
    entry.pin.iter().flat_map(|pin| &pin.owner_options).filter_map(|request| request.labels.as_ref())
}

fn metadata(pin: &Pin) -> &[KeyValue] {
    pin.options.as_ref().map_or(&[], |options| &options.metadata)
}

fn has_owner(entry: &IndexedPin, owner: &str, viewer: &Viewer) -> bool {
    let is_owner = user_of(entry, owner).is_some() || owners(entry).iter().any(|own| payer(own) == owner);
    is_owner && viewer.tenant().is_none_or(|tenant| tenant == owner)
}

/// Groups of peers without which nobody may know what a pin with a private request contains. That is the group with complete
/// copies. If none is known, each holder may be the only one with some of the blocks.
fn private_holders(entry: &IndexedPin) -> Vec<Vec<&PeerBytes>> {
    let Some(pin) = entry.pin.as_ref().filter(|pin| has_private_request(pin)) else { return Vec::new() };
    if entry.replicas.is_empty() {
        // Only the pinset has been read.
        return vec![pin.allocations().iter().collect()];
    }

    let holders: Vec<&PeerBytes> = match pin.allocations() {
        [] => entry.replicas.iter().map(peer_of).collect(),
        allocations => allocations.iter().chain(pin.leaving()).collect(),
    };
    let pinned = entry.replicas.iter().filter(|replica| status_of(replica) == TrackerStatus::Pinned);
    let complete: Vec<&PeerBytes> = pinned.map(peer_of).filter(|peer| holders.contains(peer)).collect();
    if complete.is_empty() { holders.into_iter().map(|holder| vec![holder]).collect() } else { vec![complete] }
}

fn is_private_only_on(entry: &IndexedPin, peers: &Peers) -> bool {
    private_holders(entry).iter().any(|group| !group.is_empty() && group.iter().all(|holder| peers.contains(*holder)))
}

/// Replaces NUL characters, because SQLite's text functions ignore everything after them.
fn searchable(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// All terms of an entry.
pub fn terms_of(entry: &IndexedPin) -> BTreeSet<i64> {
    let statuses = entry.replicas.iter().flat_map(|replica| {
        let status = status_of(replica);
        [status_term(status), peer_term(peer_of(replica), status)]
    });
    let users = owners(entry).iter().map(|owner| payer(owner)).chain(entry.users.iter().map(|own| own.user.as_str()));
    let entries = entry.pin.iter().flat_map(metadata).chain(own_labels(entry).flat_map(|labels| &labels.metadata));
    let private = entry.pin.iter().any(has_private_request).then(private_term);
    let groups = private_holders(entry);
    let of_holders = groups.iter().filter_map(|group| Some(private_holders_term(group.first()?, group.len())));
    entries.map(metadata_term).chain(statuses).chain(users.map(owner_term)).chain(private).chain(of_holders).collect()
}

/// The sort key of a pin whose size is not known.
pub const UNKNOWN_SIZE: i64 = -1;

/// The values by which searches can sort.
pub struct SortKeys {
    pub size: i64,
    /// The first owner.
    pub owner: String,
}

pub fn sort_keys(entry: &IndexedPin) -> SortKeys {
    SortKeys {
        size: size(entry).map_or(UNKNOWN_SIZE, size_key),
        owner: owners(entry).first().cloned().unwrap_or_default(),
    }
}

/// Converts a size to the signed integer that the database sorts by.
pub fn size_key(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

fn size(entry: &IndexedPin) -> Option<u64> {
    entry.pin.as_ref().and_then(known_size)
}

fn owners(entry: &IndexedPin) -> &[String] {
    entry.pin.as_ref().map_or(&[], |pin| &pin.owners)
}

fn private_term() -> i64 {
    term(&[b"private"])
}

fn private_holders_term(first: &PeerBytes, count: usize) -> i64 {
    term(&[b"private", first, &(count as u64).to_be_bytes()])
}

fn owner_term(owner: &str) -> i64 {
    term(&[b"owner", owner.as_bytes()])
}

/// All terms that a replica on this peer can have.
pub fn terms_of_peer(peer: &PeerBytes) -> Vec<i64> {
    REPORTED.map(|status| peer_term(peer, status)).to_vec()
}

fn metadata_term(entry: &KeyValue) -> i64 {
    term(&[b"metadata", entry.key.as_bytes(), entry.value.as_bytes()])
}

fn status_term(status: TrackerStatus) -> i64 {
    term(&[b"status", &status.bit().to_be_bytes()])
}

fn peer_term(peer: &PeerBytes, status: TrackerStatus) -> i64 {
    term(&[b"peer", peer, &status.bit().to_be_bytes()])
}

/// The first eight bytes of a SHA-256 hash over the parts and their lengths.
fn term(parts: &[&[u8]]) -> i64 {
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finish().as_ref().first_chunk::<8>().map_or(0, |bytes| i64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use pinfold_proto::storage::IndexedReplica;
    use pinfold_proto::types::{PinInfo, PinOptions, Time};

    use super::*;

    fn entry(name: &str, statuses: &[(&[u8], TrackerStatus)]) -> IndexedPin {
        let metadata = vec![KeyValue { key: "team".to_owned(), value: "web".to_owned() }];
        let options = PinOptions { name: name.to_owned(), metadata, ..PinOptions::default() };
        let timestamp = Some(Time { seconds: 100, nanos: 0 });
        let replicas = statuses.iter().map(|(peer, status)| {
            let info = PinInfo { peer: peer.to_vec(), status: status.to_proto().into(), ..PinInfo::default() };
            IndexedReplica { info: Some(info), ..IndexedReplica::default() }
        });
        IndexedPin {
            pin: Some(Pin { options: Some(options), timestamp, ..Pin::default() }),
            membership: Membership::Pinned.into(),
            replicas: replicas.collect(),
            ..IndexedPin::default()
        }
    }

    fn named(name: NameMatch) -> Query {
        Query { names: vec![name], ..Query::default() }
    }

    #[test]
    fn names_match_as_a_whole_at_the_beginning_or_in_any_case() {
        let entry = entry("Backup \"Ä\"", &[]);
        for (text, whole, beginning, part) in [
            ("Backup \"Ä\"", true, true, true),
            ("Back", false, true, true),
            ("back", false, false, true),
            ("\"ä", false, false, true),
            ("up x", false, false, false),
        ] {
            let found = |query: Query| query.matches(&entry, &Peers::new());
            assert_eq!(found(named(NameMatch::Whole(text.to_owned()))), whole, "{text}");
            assert_eq!(found(named(NameMatch::Beginning(text.to_owned()))), beginning, "{text}");
            assert_eq!(found(named(NameMatch::Part(text.to_owned()))), part, "{text}");
        }
        assert_eq!(named(NameMatch::Part("ab".to_owned())).name_expression(), None);
        assert_eq!(named(NameMatch::Part("a\"bcd".to_owned())).name_expression().unwrap(), "\"a\"\"b\" \"bcd\"");
        assert_eq!(named(NameMatch::Beginning("a".to_owned())).name_expression().unwrap(), "\"\u{2}\u{2}a\"");
        let long = named(NameMatch::Whole("x".repeat(1000))).name_expression().unwrap();
        assert_eq!(long.split(' ').count(), MAX_PARTS);
    }

    /// If a group had no term of a matching pin, the database would not find the pin.
    #[test]
    fn each_matching_pin_has_a_term_of_every_group() {
        use TrackerStatus::{PinError, Pinned};
        let entry = entry("x", &[(b"a", Pinned), (b"b", PinError)]);
        let terms = terms_of(&entry);
        let unreachable = Peers::from([b"b".to_vec().into()]);
        let team = |value: &str| vec![KeyValue { key: "team".to_owned(), value: value.to_owned() }];
        let on =
            |peer: &[u8], status: u32| Query { peer: Some(peer.into()), statuses: Filter(status), ..Query::default() };
        for (query, reachable, with_failure) in [
            (Query { statuses: Filter(PinError.bit()), ..Query::default() }, true, false),
            (Query { statuses: Filter(TrackerStatus::ClusterError.bit()), ..Query::default() }, false, true),
            (on(b"a", Pinned.bit()), true, true),
            (on(b"a", PinError.bit()), false, false),
            (on(b"b", 0), true, true),
            (on(b"b", PinError.bit()), true, false),
            (on(b"b", TrackerStatus::ClusterError.bit()), false, true),
            (on(b"c", 0), false, false),
            (Query { metadata: team("web"), ..Query::default() }, true, true),
            (Query { metadata: team("api"), ..Query::default() }, false, false),
            (Query { since: Some(100), until: Some(100), ..Query::default() }, true, true),
            (Query { since: Some(101), ..Query::default() }, false, false),
        ] {
            for (peers, expected) in [(&Peers::new(), reachable), (&unreachable, with_failure)] {
                assert_eq!(query.matches(&entry, peers), expected, "{query:?} {peers:?}");
                let has_terms = query.terms(peers).iter().all(|group| group.iter().any(|term| terms.contains(term)));
                assert!(has_terms || !expected, "{query:?} {peers:?}");
            }
        }
    }

    /// A cluster may have millions of private pins, which a search for the unreachable ones must not read.
    #[test]
    fn private_pins_with_more_holders_than_silent_peers_are_no_candidates() {
        for (holders, silent, is_candidate, is_match) in [
            ("a", "a", true, true),
            ("ba", "abc", true, true),
            ("ac", "ab", true, false),
            ("ab", "a", false, false),
            ("b", "a", false, false),
            ("", "a", false, false),
        ] {
            let mut entry = entry("x", &[]);
            let pin = entry.pin.as_mut().unwrap();
            pin.allocations = holders.bytes().map(|peer| vec![peer]).collect();
            pin.options.as_mut().unwrap().private = Some(true);
            let silent: Peers = silent.bytes().map(|peer| vec![peer].into()).collect();
            let query = Query { private_only_on: Some(silent), ..Query::default() };

            let terms = terms_of(&entry);
            let has_terms =
                query.terms(&Peers::new()).iter().all(|group| group.iter().any(|term| terms.contains(term)));
            assert_eq!((has_terms, query.matches(&entry, &Peers::new())), (is_candidate, is_match), "{holders}");
        }
    }

    #[test]
    fn a_holder_without_a_complete_copy_cannot_tell_what_a_private_pin_contains() {
        use TrackerStatus::{PinError, Pinned, Pinning};

        for (allocations, leaving, statuses, is_hidden) in [
            ("b", "a", [Pinned, PinError], true),
            ("b", "a", [Pinned, Pinned], false),
            ("ab", "", [Pinned, Pinning], true),
            ("ab", "", [Pinning, Pinned], false),
            ("ab", "", [PinError, Pinning], true),
            ("a", "", [Pinned, Pinned], true),
            ("", "", [Pinned, Pinning], true),
            ("", "", [Pinned, Pinned], false),
        ] {
            let mut entry = entry("x", &[(b"a", statuses[0]), (b"b", statuses[1])]);
            let pin = entry.pin.as_mut().unwrap();
            pin.allocations = allocations.bytes().map(|peer| vec![peer]).collect();
            pin.leaving = leaving.bytes().map(|peer| vec![peer]).collect();
            pin.options.as_mut().unwrap().private = Some(true);
            let query = Query { private_only_on: Some(Peers::from([b"a".to_vec().into()])), ..Query::default() };

            let terms = terms_of(&entry);
            let has_terms =
                query.terms(&Peers::new()).iter().all(|group| group.iter().any(|term| terms.contains(term)));
            let is_found = has_terms && query.matches(&entry, &Peers::new());
            assert_eq!(is_found, is_hidden, "{allocations:?} {leaving:?} {statuses:?}");
        }
    }

    #[test]
    fn conditions_have_a_limited_size() {
        let entries = |count: usize| Query { metadata: vec![KeyValue::default(); count], ..Query::default() };
        assert!(entries(MAX_METADATA).check().is_ok() && entries(MAX_METADATA + 1).check().is_err());
        let long = KeyValue { key: "k".to_owned(), value: "v".repeat(1 << 20) };
        assert!(Query { metadata: vec![long], ..Query::default() }.check().is_err());
        let part = |bytes: usize| named(NameMatch::Part("x".repeat(bytes)));
        assert!(part(MAX_NAME_BYTES).check().is_ok() && part(MAX_NAME_BYTES + 1).check().is_err());
    }

    #[test]
    fn unpins_are_found_only_by_their_status() {
        let mut entry = entry("x", &[(b"a", TrackerStatus::UnpinError)]);
        entry.membership = Membership::Unpinned.into();
        assert!(!Query::default().matches(&entry, &Peers::new()));
        let failed = Query { statuses: Filter(TrackerStatus::UnpinError.bit()), ..Query::default() };
        assert!(failed.matches(&entry, &Peers::new()));
        entry.membership = Membership::Unconfirmed.into();
        assert!(!failed.matches(&entry, &Peers::new()));
    }
}
