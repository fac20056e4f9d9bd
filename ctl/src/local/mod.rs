//! Runs peers on this machine, each as four supervised service processes. Used by `ctl daemon` for one peer, and by
//! `ctl up` and the tests for whole clusters.

pub mod as_kubo;
pub mod cluster;
pub mod frozen;
pub mod kubo;
pub mod network;
pub mod peer;
pub mod ports;
mod readiness;
pub mod service;

use std::path::PathBuf;

use pinfold_common::config::File;
use pinfold_common::program::service::is_refusal;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_proto::WIRE_VERSION;

/// The reason why a local peer or cluster cannot run. The message tells the user what to do.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct LocalError {
    message: String,
    /// Whether a retry is useless until the configuration or the data has changed.
    pub is_refusal: bool,
}

pub type Result<T, E = LocalError> = std::result::Result<T, E>;

impl LocalError {
    pub fn new(message: impl Into<String>) -> LocalError {
        LocalError { message: message.into(), is_refusal: false }
    }
}

impl From<pinfold_common::Error> for LocalError {
    fn from(error: pinfold_common::Error) -> LocalError {
        LocalError { is_refusal: is_refusal(error.code), message: error.message }
    }
}

/// Creates connections to the services of a local peer, with the peer's own certificate.
pub fn channels(file: &File) -> pinfold_common::Result<Channels> {
    let identity = Identity::load(file.folder())?;
    let tls = Tls::of_peer(file.folder(), WIRE_VERSION, &file.secret()?, &identity, ServiceKind::Ctl)?;
    Ok(Channels::new(tls))
}

/// Finds the service programs: in the folder of this executable, in the folder above it (for test executables), or on
/// the PATH.
#[derive(Clone, Debug)]
pub struct Programs {
    folder: Option<PathBuf>,
}

impl Programs {
    pub fn find() -> Programs {
        let own = std::env::current_exe().ok().and_then(|path| path.parent().map(PathBuf::from));
        let candidates = own.iter().flat_map(|folder| [Some(folder.clone()), folder.parent().map(PathBuf::from)]);
        let folder = candidates.flatten().find(|folder| folder.join("consensus-svc").is_file());
        Programs { folder }
    }

    /// Uses the programs in `folder`. Tests use folders with wrappers, for example to start services in a network
    /// namespace.
    pub fn in_folder(folder: PathBuf) -> Programs {
        Programs { folder: Some(folder) }
    }

    /// Returns the folder of the programs, or `None` if they are on the PATH.
    pub fn folder(&self) -> Option<&PathBuf> {
        self.folder.as_ref()
    }

    pub fn path(&self, name: &str) -> Result<PathBuf> {
        if let Some(folder) = &self.folder {
            let path = folder.join(name);
            if path.is_file() {
                return Ok(path);
            }
        }
        on_path(name).ok_or_else(|| {
            LocalError::new(format!(
                "the program {name} is neither in the folder of ctl nor on the PATH: install all five programs with \
                 `cargo install --locked --git <URL of the repository> pinfold --features programs`, or run `make` in a \
                 checkout"
            ))
        })
    }
}

/// Looks up a program on the PATH.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|candidate| candidate.is_file())
}
