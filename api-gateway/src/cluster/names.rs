//! Reads and changes names.

use std::time::Duration;

use pinfold_common::model::names::{self, NamesView};
use pinfold_common::model::pin::Privacy;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call, traced};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::consensus::{ChangeNameCall, ReadNamesCall, ReadNamesReply};
use pinfold_proto::types::{Name, Requester};
use tonic::transport::Channel;

use super::Cluster;

/// A read may wait for a change, and a change for an election.
const DEADLINE: Duration = Duration::from_secs(30);

impl Cluster {
    fn names(&self) -> NamesClient<Channel> {
        NamesClient::new(self.own_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn follow_names(&self, shutdown: Shutdown) -> NamesView {
        names::follow(self.own_consensus.clone(), false, shutdown)
    }

    /// Includes all changes made through this gateway.
    pub async fn read_names(&self, request: ReadNamesCall) -> Result<ReadNamesReply> {
        let request = ReadNamesCall { min_index: self.min_index(), ..request };
        call("read the names", DEADLINE, self.names().read(traced(request))).await
    }

    pub async fn name(&self, name: &str, with_keys: bool) -> Result<Name> {
        names::check_name(name)?;
        let request = ReadNamesCall { name: name.to_owned(), with_keys, ..ReadNamesCall::default() };
        self.read_names(request).await?.names.pop().ok_or_else(|| Error::internal("the reply contains no name"))
    }

    /// Like [`Cluster::name`], but with the changes through all gateways.
    pub async fn newest_name(&self, name: &str) -> Result<Name> {
        names::check_name(name)?;
        let request = ReadNamesCall { name: name.to_owned(), is_consistent: true, ..ReadNamesCall::default() };
        self.read_names(request).await?.names.pop().ok_or_else(|| Error::internal("the reply contains no name"))
    }

    /// Returns the name as a change would leave it. `default` is the privacy of a new name.
    pub async fn rehearse_name(&self, requester: Option<Requester>, change: Change, default: Privacy) -> Result<Name> {
        let request =
            ChangeNameCall { requester, change: Some(change), as_read: None, private_by_default: default.is_private() };
        let reply = call("change the name", DEADLINE, self.names().rehearse(traced(request))).await?;
        Ok(reply.name.unwrap_or_default())
    }

    pub async fn change_name(&self, requester: Option<Requester>, change: Change, default: Privacy) -> Result<Name> {
        self.send_change(ChangeNameCall {
            requester,
            change: Some(change),
            as_read: None,
            private_by_default: default.is_private(),
        })
        .await
    }

    /// For jobs. The leader refuses the change if it depends on something that is no longer as in `read`.
    pub async fn change_name_as_read(&self, read: &Name, change: Change) -> Result<()> {
        self.send_change(ChangeNameCall {
            change: Some(change),
            as_read: Some(read.clone()),
            ..ChangeNameCall::default()
        })
        .await
        .map(drop)
    }

    async fn send_change(&self, request: ChangeNameCall) -> Result<Name> {
        let reply = call("change the name", DEADLINE, self.names().change(traced(request))).await?;
        self.note_index(reply.index);
        Ok(reply.name.unwrap_or_default())
    }
}
