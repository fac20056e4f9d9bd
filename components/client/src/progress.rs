//! How long operations tell their caller what they are doing.

/// What an upload is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// It sends the blocks that the peers lack, and has sent this many bytes.
    SendingBlocks(u64),
    /// It sends whole files, and has read this many bytes.
    SendingFiles(u64),
    /// It tries to connect again.
    Interrupted,
}

/// Receives the progress of an upload or a download. Each method does nothing by default, and `()` ignores everything.
pub trait Progress: Send + Sync {
    /// Whether somebody sees the progress. If not, the peer is not asked to report any.
    fn is_watched(&self) -> bool {
        false
    }

    /// This many bytes are done in all. The number may go back after an outage.
    fn set_position(&self, _bytes: u64) {}

    /// This many further bytes are done.
    fn advance(&self, _bytes: u64) {}

    fn set_activity(&self, _activity: Activity) {}

    /// Something was skipped, or could not be done, and the operation goes on.
    fn warn(&self, _message: &str) {}
}

impl Progress for () {}
