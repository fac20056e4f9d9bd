//! The Unix socket in a peer's folder, through which root and the user of the peer reach the API as administrators.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

/// The folder of the gateway, which only its owner can enter.
const FOLDER: &str = "gateway";
const NAME: &str = "admin.sock";

pub fn path(peer_folder: &Path) -> PathBuf {
    peer_folder.join(FOLDER).join(NAME)
}

/// The caller must hold the lock of the gateway's folder, because this replaces the socket of an earlier process.
pub fn bind(peer_folder: &Path) -> io::Result<UnixListener> {
    let (_open, short) = short_path(peer_folder)?;
    match std::fs::remove_file(&short) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => UnixListener::bind(short),
    }
}

pub async fn connect(peer_folder: &Path) -> io::Result<UnixStream> {
    let (_open, short) = short_path(peer_folder)?;
    UnixStream::connect(short).await
}

/// The path of a socket has at most 107 bytes. This one is valid while the returned folder is open.
fn short_path(peer_folder: &Path) -> io::Result<(std::fs::File, PathBuf)> {
    let folder = std::fs::File::open(peer_folder.join(FOLDER))?;
    let short = PathBuf::from(format!("/proc/self/fd/{}/{NAME}", folder.as_raw_fd()));
    Ok((folder, short))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_works_in_a_deep_folder_and_after_a_crash() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("deep".repeat(40));
        std::fs::create_dir_all(folder.join(FOLDER)).unwrap();
        drop(bind(&folder).unwrap());
        assert!(path(&folder).exists() && connect(&folder).await.is_err());

        let listener = bind(&folder).unwrap();
        let (connected, accepted) = tokio::join!(connect(&folder), listener.accept());
        assert!(connected.is_ok() && accepted.is_ok());
    }
}
