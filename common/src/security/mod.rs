//! Who is who: the identity of a peer, the cluster secret, TLS, invitations, passwords and certificates.

pub mod acme;
pub mod identity;
pub mod invitation;
pub mod password;
pub mod secret;
pub mod tls;
