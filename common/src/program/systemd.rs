//! Tells systemd about the state of this process. Does nothing if the process was not started by systemd.

use std::time::Duration;

use sd_notify::NotifyState;

/// Environment variables with which systemd asks a process for messages about its state. Child processes must not
/// inherit these variables, because systemd accepts messages only from the main process of a unit.
pub const VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];
/// Maximum interval between messages to the watchdog.
const MAX_WATCHDOG_INTERVAL: Duration = Duration::from_secs(10);

/// Whether systemd expects messages from this process.
pub fn is_listening() -> bool {
    std::env::var_os(VARIABLES[0]).is_some()
}

/// Reports that this process has started. `systemctl start` waits for this.
pub fn ready(status: &str) {
    send(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Sets the text that `systemctl status` shows.
pub fn status(text: &str) {
    send(&[NotifyState::Status(text)]);
}

/// Reports regularly that the runtime still runs tasks. If the reports stop, the watchdog restarts the process. Returns
/// only if the unit has no watchdog.
pub async fn feed_watchdog() {
    let Some(deadline) = sd_notify::watchdog_enabled() else { return };
    let interval = (deadline / 4).min(MAX_WATCHDOG_INTERVAL);
    loop {
        send(&[NotifyState::Watchdog]);
        tokio::time::sleep(interval).await;
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "cannot send a message to systemd");
    }
}
