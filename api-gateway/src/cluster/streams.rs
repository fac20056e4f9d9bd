//! gRPC clients for lists, downloads and other streams that are passed on to clients of the public APIs.
//!
//! These streams have connections of their own. If many clients read slowly, the data that they have not read uses up
//! the flow-control window of the connection, and nothing else can be received on it.

use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::connector::outside_client::OutsideClient;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::state_client::StateClient;
use tonic::transport::Channel;

use super::Cluster;

pub struct Streams<'a>(pub(super) &'a Cluster);

impl Streams<'_> {
    pub fn pins(&self) -> PinsClient<Channel> {
        PinsClient::new(self.own_consensus()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn state(&self) -> StateClient<Channel> {
        StateClient::new(self.own_consensus()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn node(&self) -> NodeClient<Channel> {
        let connector = self.0.own_connector(&self.0.stream_channels);
        NodeClient::new(connector).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn outside(&self) -> OutsideClient<Channel> {
        let connector = self.0.own_connector(&self.0.stream_channels);
        OutsideClient::new(connector).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn tracker(&self, peer: &PeerInfo) -> TrackerClient<Channel> {
        TrackerClient::new(self.connector(peer)).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn holdings(&self, peer: &PeerInfo) -> HoldingsClient<Channel> {
        HoldingsClient::new(self.connector(peer)).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    fn own_consensus(&self) -> Channel {
        let Cluster { stream_channels, own, services, .. } = self.0;
        stream_channels.to(ServiceKind::Consensus, own, &services.consensus)
    }

    fn connector(&self, peer: &PeerInfo) -> Channel {
        self.0.connector(&self.0.stream_channels, peer)
    }
}
