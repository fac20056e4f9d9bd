//! A proof that a node was admitted to the cluster. Other nodes need it if they have not received the log entry about
//! the admission. This module contains only pure functions.
//!
//! The member that admits a node signs a statement. A node that was offline may not know this member either. The proof
//! therefore also contains the statement about this member, the one about the member that admitted it, and so on. The
//! first member that joined while the node was offline was admitted by a member that the node knows, so the chain
//! always reaches a known member.

use pinfold_common::security::identity::{Identity, Signature};
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::storage::{Admission, AdmissionStatement};
use prost::Message as _;

/// Maximum number of statements in a proof. Older ones are dropped. The proof is then not sufficient for a node that
/// was offline while more members than this joined, each admitted by the previous one.
const MAX_STATEMENTS: usize = 32;
const PURPOSE: &str = "admission";

/// What this node knows about the signer of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer {
    /// The signer is a member.
    Member,
    /// The signer was removed, or the node ID belongs to another peer.
    Refused,
    Unknown,
}

/// A member that can admit nodes.
pub struct Admitter<'a> {
    pub identity: &'a Identity,
    pub node_id: u64,
    /// Proof of this member's own admission. Empty for a founder.
    pub proof: &'a [Admission],
}

impl Admitter<'_> {
    /// Creates the proof for a node that this member has admitted.
    pub fn admit(&self, cluster_id: &[u8], node_id: u64, peer_id: &[u8]) -> Result<Vec<Admission>> {
        let statement = AdmissionStatement {
            cluster_id: cluster_id.to_vec(),
            node_id,
            peer_id: peer_id.to_vec(),
            admitted_by: self.node_id,
        };
        let statement = statement.encode_to_vec();
        let Signature { public_key, bytes } = self.identity.sign(PURPOSE, &statement)?;
        let newest = Admission { statement, public_key, signature: bytes };
        Ok(std::iter::once(newest).chain(self.proof.iter().cloned()).take(MAX_STATEMENTS).collect())
    }
}

/// Verifies that the node was admitted. Returns the known member whose signature proves that, directly or through other
/// members.
pub fn verify(
    proof: &[Admission],
    cluster_id: &[u8],
    node_id: u64,
    peer: &PeerId,
    signer_of: impl Fn(u64, &PeerId) -> Signer,
) -> Result<u64> {
    let mut node = node_id;
    let mut peer = *peer;
    let invalid = |why: &str| Error::new(Code::PermissionDenied, format!("proof of admission: {why}"));
    for admission in proof.iter().take(MAX_STATEMENTS) {
        let signature = Signature { public_key: admission.public_key.clone(), bytes: admission.signature.clone() };
        let signer = signature.verify(PURPOSE, &admission.statement)?;
        let statement = AdmissionStatement::decode(admission.statement.as_slice())
            .map_err(|error| invalid(&format!("cannot decode a statement: {error}")))?;
        if statement.cluster_id != cluster_id || statement.node_id != node || statement.peer_id != peer.to_bytes() {
            return Err(invalid("a statement names another node"));
        }
        match signer_of(statement.admitted_by, &signer) {
            Signer::Member => return Ok(statement.admitted_by),
            Signer::Refused => return Err(invalid("a statement was signed by a node that is not a member")),
            Signer::Unknown => (node, peer) = (statement.admitted_by, signer),
        }
    }
    Err(Error::new(
        Code::UnknownMember,
        format!("node {node_id:x} is unknown here, and no known member vouches for its admission"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &[u8] = b"cluster";

    /// Founder 1 admits node 2, which admits node 3.
    struct Chain {
        identities: [Identity; 3],
        second: Vec<Admission>,
        third: Vec<Admission>,
    }

    fn chain() -> Chain {
        let identities: [Identity; 3] = std::array::from_fn(|_| Identity::generate());
        let peer = |node: usize| identities[node - 1].peer_id.to_bytes();
        let founder = Admitter { identity: &identities[0], node_id: 1, proof: &[] };
        let second = founder.admit(CLUSTER, 2, &peer(2)).unwrap();
        let third = Admitter { identity: &identities[1], node_id: 2, proof: &second }.admit(CLUSTER, 3, &peer(3));
        Chain { second, third: third.unwrap(), identities }
    }

    #[test]
    fn a_node_that_was_offline_recognises_later_members() {
        let Chain { identities, second, third } = chain();
        let peer = |node: u64| identities[node as usize - 1].peer_id;
        let knows = |known: u64| {
            move |node: u64, signer: &PeerId| match node {
                node if node == known && *signer == peer(node) => Signer::Member,
                node if node == known => Signer::Refused,
                _ => Signer::Unknown,
            }
        };
        assert_eq!(verify(&second, CLUSTER, 2, &peer(2), knows(1)).unwrap(), 1);
        assert_eq!(
            verify(&third, CLUSTER, 3, &peer(3), knows(1)).unwrap(),
            1,
            "node 1 vouches for node 2, which vouches for node 3"
        );
        assert_eq!(verify(&third, CLUSTER, 3, &peer(3), knows(2)).unwrap(), 2);
        assert_eq!(verify(&third, CLUSTER, 3, &peer(3), knows(9)).unwrap_err().code, Code::UnknownMember);
        assert_eq!(verify(&[], CLUSTER, 3, &peer(3), knows(1)).unwrap_err().code, Code::UnknownMember);

        for (proof, cluster, node, peer) in [
            (&third, CLUSTER, 4, peer(3)),
            (&third, CLUSTER, 3, peer(2)),
            (&third, b"another".as_slice(), 3, peer(3)),
            (&second, CLUSTER, 3, peer(3)),
        ] {
            assert_eq!(verify(proof, cluster, node, &peer, knows(1)).unwrap_err().code, Code::PermissionDenied);
        }
    }

    #[test]
    fn nobody_vouches_for_nodes_after_its_removal_or_in_the_name_of_another() {
        let Chain { identities, third, .. } = chain();
        let third_peer = identities[2].peer_id;
        let removed = |node: u64, _: &PeerId| if node == 2 { Signer::Refused } else { Signer::Member };
        assert_eq!(verify(&third, CLUSTER, 3, &third_peer, removed).unwrap_err().code, Code::PermissionDenied);

        // A stranger claims to be node 1.
        let stranger = Identity::generate();
        let forged = Admitter { identity: &stranger, node_id: 1, proof: &[] };
        let forged = forged.admit(CLUSTER, 3, &third_peer.to_bytes()).unwrap();
        let founder = identities[0].peer_id;
        let signer = |_: u64, signer: &PeerId| if *signer == founder { Signer::Member } else { Signer::Refused };
        assert!(verify(&forged, CLUSTER, 3, &third_peer, signer).is_err());
    }

    #[test]
    fn a_proof_has_a_maximum_length() {
        let mut proof = Vec::new();
        for node in 1..=2 * MAX_STATEMENTS as u64 {
            let identity = Identity::generate();
            proof =
                Admitter { identity: &identity, node_id: node, proof: &proof }.admit(CLUSTER, node + 1, b"").unwrap();
        }
        assert_eq!(proof.len(), MAX_STATEMENTS);
    }
}
