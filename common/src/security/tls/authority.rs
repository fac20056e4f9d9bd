//! The certificate authority (CA) of a cluster, which is derived from the cluster secret, and the certificates that it
//! issues.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
};
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Salt};
use rustls_pki_types::CertificateDer;

use super::{ServiceKind, dns_name, tls_error};
use crate::security::identity::{Identity, ed25519_pkcs8};
use crate::security::secret::ClusterSecret;
use crate::{PeerId, Result};

/// Inputs of the key derivation for the CA. Peers with different inputs cannot connect to each other.
const CA_SALT: &[u8] = b"pinfold cluster ca v1";
const CA_INFO: &[u8] = b"ed25519 seed";
const SEED_BYTES: usize = 32;

/// The cluster's CA. The same secret always produces the same key and the same certificate.
pub(super) struct Authority {
    key: KeyPair,
    params: CertificateParams,
}

impl Authority {
    pub(super) fn derive(secret: &ClusterSecret) -> Result<Authority> {
        let mut seed = [0; SEED_BYTES];
        Salt::new(HKDF_SHA256, CA_SALT)
            .extract(secret.as_bytes())
            .expand(&[CA_INFO], HKDF_SHA256)
            .and_then(|derived| derived.fill(&mut seed))
            .map_err(|error| tls_error("derive the cluster's CA", error))?;
        let pkcs8 = ed25519_pkcs8(&seed);
        let key = KeyPair::try_from(pkcs8.secret_der()).map_err(|error| tls_error("derive the cluster's CA", error))?;

        // The fingerprint makes the name unique for each secret, so that a wrong secret causes the error "unknown
        // issuer".
        let fingerprint = hex::encode(&digest(&SHA256, key.public_key_raw()).as_ref()[..16]);
        let mut name = DistinguishedName::new();
        name.push(DnType::CommonName, format!("pinfold cluster {fingerprint}"));
        let mut params = without_expiry();
        params.distinguished_name = name;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.serial_number = Some(SerialNumber::from(1));
        Ok(Authority { key, params })
    }

    pub(super) fn certificate(&self) -> Result<CertificateDer<'static>> {
        let certificate = self.params.self_signed(&self.key);
        Ok(certificate.map_err(|error| tls_error("sign the CA certificate", error))?.der().clone())
    }

    /// Issues the certificate of a service. Its DNS name contains the ID of the peer `named`, but this proves nothing,
    /// because every member can issue certificates. Only the key of `identity` proves which peer this is.
    pub(super) fn issue(
        &self,
        identity: &Identity,
        named: &PeerId,
        service: ServiceKind,
    ) -> Result<CertificateDer<'static>> {
        let failed = |error: rcgen::Error| tls_error("sign the certificate of this service", error);
        let key = LeafKey::of(identity)?;
        let name = dns_name(service, named);
        let mut params = without_expiry();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, service.name());
        for alternative in [name.clone(), super::dns_name_of_any_peer(service)] {
            params.subject_alt_names.push(SanType::DnsName(alternative.try_into().map_err(failed)?));
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let mut serial = digest(&SHA256, name.as_bytes()).as_ref()[..16].to_vec();
        serial[0] = serial[0] & 0x7f | 0x40; // a positive number that always has 16 bytes
        params.serial_number = Some(SerialNumber::from(serial));
        let issuer = Issuer::from_params(&self.params, &self.key);
        Ok(params.signed_by(&key, &issuer).map_err(failed)?.der().clone())
    }
}

/// Certificates do not expire, so that a wrong clock cannot lock a peer out. Removing a peer from the peerset revokes
/// its access.
fn without_expiry() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
    params
}

/// The public key of an identity, in the form that rcgen needs.
struct LeafKey {
    bytes: Vec<u8>,
    algorithm: &'static SignatureAlgorithm,
}

impl LeafKey {
    fn of(identity: &Identity) -> Result<LeafKey> {
        let public = identity.keypair().public();
        if let Ok(key) = public.clone().try_into_ed25519() {
            return Ok(LeafKey { bytes: key.to_bytes().to_vec(), algorithm: &rcgen::PKCS_ED25519 });
        }
        let key = public.try_into_rsa().map_err(|error| tls_error("encode the public key", error))?;
        Ok(LeafKey { bytes: key.encode_pkcs1(), algorithm: &rcgen::PKCS_RSA_SHA256 })
    }
}

impl PublicKeyData for LeafKey {
    fn der_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{FromDer as _, X509Certificate};

    use super::super::peer_of_certificate;
    use super::*;
    use crate::security::identity::tests::rsa_identity;

    /// If this test fails, peers cannot connect to peers of earlier releases.
    #[test]
    fn the_key_derivation_of_the_ca_is_stable() {
        let authority = Authority::derive(&ClusterSecret::from_bytes(&[7; 32]).unwrap()).unwrap();
        assert_eq!(
            hex::encode(authority.key.public_key_raw()),
            "6d42abdb2f9db17a398149ee0ba240eee678250e1a2376b1115b89d6c72ff83f"
        );
    }

    #[test]
    fn a_certificate_identifies_peer_and_service() {
        let authority = Authority::derive(&ClusterSecret::generate()).unwrap();
        for identity in [Identity::generate(), rsa_identity()] {
            let certificate = authority.issue(&identity, &identity.peer_id, ServiceKind::Connector).unwrap();
            assert_eq!(peer_of_certificate(&certificate).unwrap(), identity.peer_id);
            let (_, parsed) = X509Certificate::from_der(&certificate).unwrap();
            let name = dns_name(ServiceKind::Connector, &identity.peer_id);
            let names = parsed.subject_alternative_name().unwrap().unwrap();
            assert_eq!(names.value.general_names.len(), 2);
            assert!(format!("{:?}", names.value.general_names[1]).contains("ipfs-connector.pinfold.internal"));
            assert!(name.split('.').all(|label| label.len() <= 63), "{name}");
            assert!(format!("{:?}", names.value.general_names[0]).contains(&name));
        }
    }
}
