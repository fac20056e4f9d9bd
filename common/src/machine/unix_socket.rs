//! Unix sockets in a peer's folder, however long its path is.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

/// The caller must hold the lock of the socket's folder, because this replaces the socket of an earlier process.
pub fn bind(path: &Path) -> io::Result<UnixListener> {
    let (_open, short) = short_path(path)?;
    match std::fs::remove_file(&short) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => UnixListener::bind(short),
    }
}

pub async fn connect(path: &Path) -> io::Result<UnixStream> {
    let (_open, short) = short_path(path)?;
    UnixStream::connect(short).await
}

/// The path of a socket has at most 107 bytes. This one is valid while the returned folder is open.
fn short_path(path: &Path) -> io::Result<(std::fs::File, PathBuf)> {
    let (folder, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let folder = std::fs::File::open(folder)?;
    let short = Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(name);
    Ok((folder, short))
}
