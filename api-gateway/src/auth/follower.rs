//! Receives the users and tokens of the cluster from consensus-svc, as a stream. A change on any peer therefore applies
//! to this gateway at once.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::essential;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::accounts_client::AccountsClient;
use pinfold_proto::consensus::{WatchAccountsCall, WatchAccountsReply};
use pinfold_proto::types;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

use super::directory::Directory;
use super::user::{Login, User};

const WATCH_DEADLINE: Duration = Duration::from_secs(3);
/// Maximum time without contact with the leader. After that, credentials allow only reading, because this gateway may
/// not know that they have been revoked. Together with the time until consensus-svc notices the lost contact, this is
/// below 5 seconds.
const MAX_SILENCE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum time to wait until this gateway receives a change that was made through it.
const UPDATE_DEADLINE: Duration = Duration::from_secs(5);

/// The users and tokens of the cluster, as far as this gateway knows them.
pub struct Accounts {
    /// The users and tokens by name. `None` until consensus-svc has sent them for the first time.
    directory: watch::Sender<Option<Arc<Directory>>>,
    /// When consensus-svc last reported that it is in contact with the leader. `None` until the first report,
    /// because credentials may have been revoked while this peer was down.
    last_contact: Mutex<Option<Instant>>,
}

impl Accounts {
    /// Receives the users and tokens from consensus-svc at `address` until `shutdown`.
    pub fn follow(channels: &Channels, address: &str, shutdown: Shutdown) -> Arc<Accounts> {
        let accounts = Arc::new(Accounts { directory: watch::Sender::new(None), last_contact: Mutex::new(None) });
        let channel = channels.to(ServiceKind::Consensus, &channels.own(), address);
        let follower = accounts.clone();
        let stopped = shutdown.clone();
        let following = async move {
            stopped.race(follower.run(channel)).await;
        };
        tokio::spawn(essential("account follower", following, shutdown));
        accounts
    }

    async fn run(&self, channel: Channel) {
        loop {
            let error = self.watch(channel.clone()).await;
            tracing::debug!(%error, "lost the stream of users and tokens");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Processes the stream until it ends, and returns why it ended.
    async fn watch(&self, channel: Channel) -> Error {
        let mut client = AccountsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let watching = client.watch(WatchAccountsCall {});
        let mut stream = match call("watch the users and tokens", WATCH_DEADLINE, watching).await {
            Ok(stream) => stream,
            Err(error) => return error,
        };
        let mut is_first = true;
        loop {
            match timeout(MAX_SILENCE, stream.message()).await {
                Ok(Ok(Some(reply))) => self.update(reply, is_first),
                Ok(Ok(None)) => return Error::unavailable("consensus-svc ended the stream"),
                Ok(Err(status)) => return explain(status),
                Err(_) => return Error::unavailable("consensus-svc is silent"),
            }
            is_first = false;
        }
    }

    fn update(&self, reply: WatchAccountsReply, is_first: bool) {
        // Whoever sees the new users and tokens also sees that they are current.
        let mut last_contact = self.last_contact.lock();
        match reply.accounts {
            Some(accounts) => self.directory.send_modify(|directory| {
                *directory = Some(Arc::new(Directory::new(accounts, directory.as_deref())));
            }),
            // This peer has joined a cluster, and does not know its users yet. Those of its old cluster no longer count.
            None if is_first => {
                self.directory.send_replace(None);
                *last_contact = None;
            }
            None => {}
        }
        if reply.current {
            *last_contact = Some(Instant::now());
        }
    }

    pub fn current(&self) -> Option<Arc<Directory>> {
        self.directory.borrow().clone()
    }

    /// Whether this peer has recently been in contact with the leader. If not, the gateway may have missed that
    /// credentials were revoked.
    pub fn is_current(&self) -> bool {
        self.last_contact.lock().is_some_and(|contact| contact.elapsed() < MAX_SILENCE)
    }

    /// The users and tokens, for administrators.
    pub fn list(&self) -> Result<types::Accounts> {
        let directory = self.current();
        directory
            .map(|known| known.accounts.clone())
            .ok_or_else(|| Error::unavailable("this peer has not received the list of users yet"))
    }

    /// Waits until the users and tokens are known, but at most for `deadline`.
    pub async fn wait_until_known(&self, deadline: Duration) {
        let mut directory = self.directory.subscribe();
        if timeout(deadline, directory.wait_for(Option::is_some)).await.is_err() {
            tracing::warn!("consensus-svc does not respond: clients cannot log in as users of the cluster yet");
        }
    }

    /// Waits until a change of the users or tokens has reached this gateway. A timeout does not undo the change.
    pub async fn wait_for(&self, revision: u64) {
        let mut directory = self.directory.subscribe();
        let arrived =
            directory.wait_for(|directory| directory.as_ref().is_some_and(|known| known.accounts.revision >= revision));
        if timeout(UPDATE_DEADLINE, arrived).await.is_err() {
            tracing::debug!(revision, "a change of the users or tokens has not arrived yet");
        }
    }

    /// Waits until the credentials of a login are revoked.
    pub async fn revoked(self: Arc<Accounts>, login: Arc<Login>) {
        let mut directory = self.directory.subscribe();
        let is_revoked =
            |directory: &Option<Arc<Directory>>| directory.as_ref().is_some_and(|known| !known.still_allows(&login));
        if directory.wait_for(is_revoked).await.is_err() {
            std::future::pending().await
        }
    }

    /// Fails if the user's credentials have expired since the request began. Streams without an end must check this.
    pub fn check_expiry(&self, user: &User) -> Result<()> {
        let User::Named(login) = user else { return Ok(()) };
        match self.current() {
            Some(directory) if directory.has_expired(login, Timestamp::now().seconds) => {
                Err(Error::new(Code::Unauthenticated, "the credentials have expired"))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Lets tests change the users and tokens directly. The last contact with the leader counts as recent, however slow a
/// test is.
#[cfg(test)]
impl Accounts {
    pub fn unknown() -> Arc<Accounts> {
        let last_contact = Mutex::new(Some(Instant::now() + Duration::from_secs(3600)));
        Arc::new(Accounts { directory: watch::Sender::new(None), last_contact })
    }

    pub fn fixed(accounts: types::Accounts) -> Arc<Accounts> {
        let fixed = Accounts::unknown();
        fixed.replace(accounts);
        fixed
    }

    pub fn replace(&self, accounts: types::Accounts) {
        self.update(WatchAccountsReply { accounts: Some(accounts), current: false }, false);
    }

    pub fn lose_contact(&self) {
        *self.last_contact.lock() = Some(Instant::now() - 2 * MAX_SILENCE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_has_joined_another_cluster_forgets_the_users_and_the_leader_of_the_old_one() {
        let accounts = Accounts::unknown();
        let old = types::Accounts { users: vec![types::User::default()], ..types::Accounts::default() };
        accounts.update(WatchAccountsReply { accounts: Some(old), current: true }, true);
        accounts.update(WatchAccountsReply::default(), false);
        assert!(accounts.current().is_some() && accounts.is_current());

        accounts.update(WatchAccountsReply::default(), true);
        assert!(accounts.current().is_none() && !accounts.is_current());
    }
}
