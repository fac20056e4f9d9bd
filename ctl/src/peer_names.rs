//! The names of peers: on the command line, and in the output.

use pinfold_common::ids::{parse_peer_id, peer_from_bytes, shorten};
use pinfold_common::{Error, PeerId};
use pinfold_proto::api::MembersRequest;

use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, Style};

/// A peer as the user has named it.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerArg {
    Id(PeerId),
    /// A name, or the beginning of a name or an ID.
    Text(String),
}

impl std::str::FromStr for PeerArg {
    type Err = String;

    fn from_str(text: &str) -> Result<PeerArg, String> {
        match text.trim() {
            "" => Err("a peer needs a name or an ID".to_owned()),
            text => Ok(parse_peer_id(text).map_or_else(|_| PeerArg::Text(text.to_owned()), PeerArg::Id)),
        }
    }
}

impl PeerArg {
    pub async fn id(&self, client: &Client) -> Outcome<PeerId> {
        match self {
            PeerArg::Id(id) => Ok(*id),
            PeerArg::Text(text) => {
                let found = match Members::ask(client).await {
                    Err(Failure::Api(error)) if error.code == pinfold_common::Code::PermissionDenied => {
                        let advice = "tenants name a peer by its whole ID, as `ctl --enc json status <cid>` shows it";
                        return Err(Failure::local("finding the peer", advice));
                    }
                    members => members?.find(text),
                };
                found.map_err(|error| Failure::local("finding the peer", error))
            }
        }
    }

    /// Returns the binary ID of an optional peer. Empty if there is none.
    pub async fn bytes(peer: Option<&PeerArg>, client: &Client) -> Outcome<Vec<u8>> {
        match peer {
            Some(peer) => Ok(peer.id(client).await?.to_bytes()),
            None => Ok(Vec::new()),
        }
    }
}

/// Replaces the IDs of members in an error for people with their names.
pub async fn in_failure(global: &Global, failure: Failure) -> Failure {
    let Failure::Api(mut error) = failure else { return failure };
    let is_for_people = global.encoding() == Encoding::Text && !output::is_original();
    // A second connection would ask for the password again.
    let asks_for_password = global.basic_auth.as_deref().is_some_and(|pair| !pair.contains(':'));
    let has_id = error.message.split(|letter: char| !letter.is_alphanumeric()).any(|word| parse_peer_id(word).is_ok());
    if is_for_people
        && has_id
        && !asks_for_password
        && let Ok(client) = global.connect().await
    {
        let members = Members::for_messages(&client).await;
        for (id, _) in &members.0 {
            // In an address or a command, the ID must stay.
            error.message = error.message.replace(&format!(" {id}: "), &format!(" {}: ", members.label(id)));
        }
    }
    Failure::Api(error)
}

/// The members of the cluster with their names.
#[derive(Default)]
pub struct Members(Vec<(PeerId, String)>);

impl Members {
    async fn ask(client: &Client) -> Outcome<Members> {
        let members = client.cluster().members(MembersRequest {}).await?.into_inner().members;
        let members = members.into_iter().map(|member| Ok((peer_from_bytes(&member.peer_id)?, member.peername)));
        members.collect::<Outcome<_>>().map(Members)
    }

    /// The names for messages to people. If they are not available, the messages have IDs.
    pub async fn for_messages(client: &Client) -> Members {
        Members::ask(client).await.unwrap_or_default()
    }

    /// The names for results. Only the output for terminals has them, because scripts read IDs in all other formats.
    pub async fn for_results(client: &Client) -> Members {
        if output::style() == Style::Tables { Members::for_messages(client).await } else { Members::default() }
    }

    /// Returns the name of a peer, or its ID if no name identifies it.
    pub fn label(&self, peer: &PeerId) -> String {
        let name = self.0.iter().find(|(id, _)| id == peer).map(|(_, name)| name.as_str()).unwrap_or_default();
        let is_unique = !name.is_empty() && self.0.iter().filter(|(_, other)| other == name).count() == 1;
        if is_unique { output::one_line(name) } else { peer.to_string() }
    }

    fn find(&self, text: &str) -> Result<PeerId, Error> {
        let lower_case = text.to_lowercase();
        let is_named = |(_, name): &&(PeerId, String)| name == text;
        let begins = |(id, name): &&(PeerId, String)| {
            name.to_lowercase().starts_with(&lower_case) || id.to_string().starts_with(text)
        };
        let mut found: Vec<_> = self.0.iter().filter(is_named).collect();
        if found.is_empty() {
            found = self.0.iter().filter(begins).collect();
        }
        let list =
            |peers: &[&(PeerId, String)]| peers.iter().map(|(id, _)| self.label(id)).collect::<Vec<_>>().join(", ");
        let text = shorten(text);
        match found.as_slice() {
            [(id, _)] => Ok(*id),
            [] => Err(Error::invalid(format!(
                "no peer is called {text:?}; the peers are {}",
                list(&self.0.iter().collect::<Vec<_>>())
            ))),
            several => Err(Error::invalid(format!("{text:?} can be any of {}", list(several)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_found_by_its_name_or_a_unique_beginning() {
        let members = Members(
            ["peer1", "peer10", "Attic", "twin", "twin"].map(|name| (PeerId::random(), name.to_owned())).into(),
        );
        let id = |at: usize| members.0[at].0;
        assert_eq!(members.find("peer1"), Ok(id(0)));
        assert_eq!(members.find("att"), Ok(id(2)));
        assert_eq!(members.find(&id(3).to_string()[..20]), Ok(id(3)));
        assert_eq!(members.find("peer").unwrap_err().message, "\"peer\" can be any of peer1, peer10");
        assert!(members.find("twin").unwrap_err().message.ends_with(&format!("{}, {}", id(3), id(4))));
        assert!(members.find("cellar").unwrap_err().message.contains("peer1, peer10, Attic"));
    }
}
