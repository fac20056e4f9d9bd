//! Connects to the peer on this machine through the socket in its folder, which needs neither TLS nor a password.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hyper_util::rt::TokioIo;
use pinfold_common::admin_socket;
use pinfold_common::config::{Args, PEER_OF_UP, in_effect};
use tonic::transport::{Channel, Endpoint, Uri};

use crate::cli::{DEFAULT_HOST, Global};

/// A peer whose socket may serve in place of the default address.
pub struct LocalPeer {
    folder: PathBuf,
    /// If not, another peer may listen at the default address, and that one is meant.
    pub is_certain: bool,
}

impl LocalPeer {
    /// Empty if the options name an address, or say how to use TLS.
    pub fn candidates(global: &Global) -> Vec<LocalPeer> {
        if global.host != [DEFAULT_HOST] || global.uses_tls() {
            return Vec::new();
        }
        if let Some(folder) = &global.config {
            return vec![LocalPeer { folder: folder.clone(), is_certain: true }];
        }
        // Anybody may have created this folder, and would get the credentials.
        let is_own =
            |folder: &PathBuf| folder.metadata().is_ok_and(|it| it.uid() == rustix::process::geteuid().as_raw());
        let of_up = Some(PathBuf::from(PEER_OF_UP)).filter(is_own);
        let folders = Args::default().or_installed().folder().into_iter().chain(of_up);
        let running = folders.filter(|folder| admin_socket::path(folder).exists());
        running.map(|folder| LocalPeer { is_certain: has_default_port(&folder), folder }).collect()
    }

    /// `None` if the peer is stopped, or belongs to somebody else.
    pub async fn connect(&self, endpoint: Endpoint) -> Option<Channel> {
        let folder = self.folder.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let folder = folder.clone();
            async move { admin_socket::connect(&folder).await.map(TokioIo::new) }
        });
        endpoint.connect_with_connector(connector).await.ok()
    }
}

fn has_default_port(folder: &Path) -> bool {
    let listening = in_effect::load(folder).remove("api.restapi.http_listen_multiaddress");
    listening.is_some_and(|setting| setting.value.to_string().contains("/tcp/9094\""))
}
