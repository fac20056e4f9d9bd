//! Invitations to a cluster: one line of text with everything that a new peer needs to join.
//!
//! The text is the message `pinfold.types.v1.Invitation` in base64, with a checksum against copying errors. With the
//! peer IDs in it, the new peer can verify that it contacts members of the right cluster.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use multiaddr::Multiaddr;
use pinfold_proto::types::{self, KeyValue};
use prost::Message as _;
use ring::digest::{SHA256, digest};

use crate::security::secret::ClusterSecret;
use crate::{Error, PeerId, Result, address};

/// Environment variable with the invitation of a new peer.
pub const INVITATION_VARIABLE: &str = "PINFOLD_INVITATION";
const PREFIX: &str = "pinfold-invite-";
const CHECKSUM_BYTES: usize = 4;

/// What a new peer needs to join a cluster. `Debug` does not reveal the secret.
#[derive(Clone, Debug, PartialEq)]
pub struct Invitation {
    pub secret: ClusterSecret,
    /// Addresses of consensus services, each with the ID of its peer.
    pub members: Vec<Multiaddr>,
    /// Settings that must be equal on all peers.
    pub settings: Vec<KeyValue>,
    pub replacement: Option<types::Replacement>,
    /// The [short IDs](short_id) of the members that are neither in `members` nor replaced.
    pub other_members: Vec<u32>,
}

/// The end of a peer ID. It keeps the invitation of a large cluster short.
pub fn short_id(peer: &PeerId) -> u32 {
    peer.to_bytes().last_chunk().copied().map_or(0, u32::from_be_bytes)
}

impl Invitation {
    /// Whether this peer is a member that the new one does not replace.
    pub fn has_staying_member(&self, peer: &PeerId) -> bool {
        let is_listed = self.members.iter().any(|member| address::peer_of(member) == Some(*peer));
        is_listed || self.other_members.contains(&short_id(peer))
    }
}

impl TryFrom<types::Invitation> for Invitation {
    type Error = Error;

    fn try_from(message: types::Invitation) -> Result<Invitation> {
        let types::Invitation { secret, members, settings, replacement, other_members } = message;
        let invalid = |what: &str| Error::invalid(format!("invitation: {what}"));
        let parse = |bytes: Vec<u8>| {
            let member = Multiaddr::try_from(bytes).map_err(|_| invalid("a member has no valid address"))?;
            address::host_port(&member)?;
            address::peer_of(&member).ok_or_else(|| invalid("a member has no peer ID"))?;
            Ok(member)
        };
        let members: Vec<Multiaddr> = members.into_iter().map(parse).collect::<Result<_>>()?;
        if members.is_empty() {
            return Err(invalid("names no member of the cluster"));
        }
        let secret = ClusterSecret::from_bytes(&secret).map_err(|error| error.context("invitation"))?;
        Ok(Invitation { secret, members, settings, replacement, other_members })
    }
}

/// Formats the invitation as text. Show this text only to operators, because it contains the cluster secret.
impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = types::Invitation {
            secret: self.secret.as_bytes().to_vec(),
            members: self.members.iter().map(Multiaddr::to_vec).collect(),
            settings: self.settings.clone(),
            replacement: self.replacement.clone(),
            other_members: self.other_members.clone(),
        };
        let mut bytes = message.encode_to_vec();
        bytes.extend(checksum(&bytes));
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl std::str::FromStr for Invitation {
    type Err = Error;

    /// Parses an invitation, or a whole command that contains one. Errors never repeat the text, because it contains
    /// the cluster secret.
    fn from_str(text: &str) -> Result<Invitation> {
        let encoded = text.split_whitespace().find_map(|word| word.strip_prefix(PREFIX));
        let encoded = encoded.ok_or_else(|| {
            Error::invalid(format!(
                "this is not an invitation; `ctl peers invite` prints one, which begins with {PREFIX}"
            ))
        })?;
        let damaged =
            || Error::invalid("the invitation is damaged; copy the whole command that `ctl peers invite` prints");
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| damaged())?;
        let (message, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(damaged)?;
        if *sum != checksum(message) {
            return Err(damaged());
        }
        types::Invitation::decode(message).map_err(|_| damaged())?.try_into()
    }
}

fn checksum(message: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = digest(&SHA256, message);
    std::array::from_fn(|at| hash.as_ref()[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: &str = "/ip4/10.0.0.1/tcp/9096/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";

    fn invitation() -> Invitation {
        let settings = vec![KeyValue { key: "cluster.replication_factor_min".to_owned(), value: "2".to_owned() }];
        let replacement = Some(types::Replacement { node_id: 7, ..types::Replacement::default() });
        let members = vec![MEMBER.parse().unwrap()];
        Invitation { secret: ClusterSecret::generate(), members, settings, replacement, other_members: vec![9] }
    }

    #[test]
    fn an_invitation_is_read_back_also_from_its_command() {
        let invitation = invitation();
        let text = invitation.to_string();
        assert_eq!(text.parse::<Invitation>(), Ok(invitation.clone()));
        assert_eq!(format!("ctl join --ipfs embedded {text}\n").parse::<Invitation>(), Ok(invitation));
    }

    #[test]
    fn a_damaged_invitation_is_refused_without_repeating_it() {
        let text = invitation().to_string();
        let swapped = text.replace(&text[40..42], "!!");
        for wrong in ["", "nonsense", PREFIX, &text[..text.len() - 1], &text[1..], &format!("{text}A"), &swapped] {
            let error = wrong.parse::<Invitation>().unwrap_err();
            assert!(error.message.contains("ctl peers invite") && !error.message.contains(&text[20..30]), "{error}");
        }
    }

    #[test]
    fn an_invitation_needs_a_secret_and_members_with_peer_ids() {
        let message = |secret: usize, members: &[&str]| types::Invitation {
            secret: vec![1; secret],
            members: members.iter().map(|text| text.parse::<Multiaddr>().unwrap().to_vec()).collect(),
            ..types::Invitation::default()
        };
        assert!(Invitation::try_from(message(32, &[MEMBER])).is_ok());
        for wrong in [message(0, &[MEMBER]), message(32, &[]), message(32, &["/ip4/10.0.0.1/tcp/9096"])] {
            assert!(Invitation::try_from(wrong).is_err());
        }
    }
}
