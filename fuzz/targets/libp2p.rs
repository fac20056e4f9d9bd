//! Decodes what other IPFS nodes send over libp2p, and the key of a private swarm. The first byte selects the parser.

#![no_main]

use bytes::Bytes;
use ipfs_network::routers::gateway_url;
use ipfs_network::swarm::{Contact, Route, Trust, identify, ip_of, punch, reach, relay};
use ipfs_network::{SwarmKey, bitswap, dht};
use pinfold_fuzz::fuzz_target;
use prost::Message as _;

fn check(contact: &Contact) {
    for address in &contact.addresses {
        assert!(Route::of(address).is_some());
        assert!(ip_of(address).is_none_or(pinfold_common::address::is_public), "{address}");
    }
    contact.web.iter().for_each(|address| drop(gateway_url(&address.to_string())));
}

fuzz_target!(|data: &[u8]| {
    let Some((choice, data)) = data.split_first() else { return };
    let bytes = Bytes::copy_from_slice(data);
    match choice {
        b'b' => {
            let message = bitswap::message::Message::decode(bytes);
            message.blocks.iter().for_each(|block| _ = block.hash());
            let mut encoded = Bytes::from(message.clone().encode());
            assert_eq!(prost::decode_length_delimiter(&mut encoded).ok(), Some(encoded.len()));
            assert_eq!(bitswap::message::Message::decode(encoded), message);
        }
        b'd' => {
            let reply = dht::message::Reply::decode(bytes, Trust::OnlyPublic);
            reply.closer.iter().chain(&reply.providers).for_each(check);
        }
        b'i' => {
            let Ok(introduction) = identify::Introduction::decode(bytes) else { return };
            drop(introduction.clone().observed());
            introduction.addresses().for_each(|address| drop(Route::of(&address)));
        }
        b'r' => drop((relay::Hop::decode(bytes.clone()), relay::Stop::decode(bytes))),
        b'p' => {
            let Ok(message) = punch::Message::decode(bytes) else { return };
            for socket in message.sockets(Trust::OnlyPublic) {
                assert!(pinfold_common::address::is_public(socket.ip()), "{socket}");
            }
        }
        b'n' => drop(reach::Message::decode(bytes)),
        b'a' => {
            let addresses: Vec<_> =
                String::from_utf8_lossy(data).lines().filter_map(|line| line.parse().ok()).collect();
            Contact::group(&addresses, Trust::OnlyPublic).iter().for_each(check);
        }
        _ => _ = SwarmKey::from_file(data),
    }
});
