//! Which IP addresses the node may dial. This module does no I/O.

use std::net::IpAddr;

use pinfold_base::address::is_public;

/// Which addresses somebody may make this node dial. Link-local addresses are never among them, because cloud
/// providers hand out credentials there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    OnlyPublic,
    /// Also those of private networks and of this machine.
    AlsoPrivate,
}

impl Trust {
    pub fn permits(self, ip: IpAddr) -> bool {
        is_public(ip) || (self == Trust::AlsoPrivate && is_private(ip))
    }
}

fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_carrier_nat = matches!(ip.octets(), [100, 64..=127, ..]);
            // Some VPNs and clouds use these reserved ranges.
            let is_reserved = matches!(ip.octets(), [198, 18 | 19, ..] | [240..=254, ..]);
            ip.is_private() || ip.is_loopback() || is_carrier_nat || is_reserved
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: Q6
    #[test]
    fn private_addresses_need_trust_and_link_local_ones_are_never_dialed() {
        let permitted =
            |ip: &str| [Trust::OnlyPublic, Trust::AlsoPrivate].map(|trust| trust.permits(ip.parse().unwrap()));
        for ip in ["11.0.0.1", "2a00::1"] {
            assert_eq!(permitted(ip), [true, true], "{ip}");
        }
        for ip in
            ["192.168.1.2", "10.0.0.1", "100.64.0.1", "198.18.0.1", "127.0.0.1", "::1", "fd00::1", "::ffff:10.0.0.1"]
        {
            assert_eq!(permitted(ip), [false, true], "{ip}");
        }
        for ip in ["169.254.1.1", "::ffff:169.254.1.1", "64:ff9b::a9fe:101", "fe80::1", "0.0.0.0", "::", "224.0.0.1"] {
            assert_eq!(permitted(ip), [false, false], "{ip}");
        }
    }
}
