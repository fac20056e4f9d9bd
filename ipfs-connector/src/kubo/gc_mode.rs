//! Detects whether a Kubo daemon runs automatic garbage collection. The RPC does not report this setting, so this
//! module reads the daemon's command line from a profiling page (`/debug/pprof/cmdline`). If a proxy blocks the page,
//! the result is `Unknown`.

use std::time::Duration;

use pinfold_common::query::parse_bool;

use super::rpc::Rpc;
use crate::node::GcMode;

/// Path of the page that contains the arguments of the daemon, separated by NUL bytes.
const COMMAND_LINE: &str = "/debug/pprof/cmdline";
const DEADLINE: Duration = Duration::from_secs(2);
/// Maximum length of a command line in bytes. A longer response does not come from Kubo.
const MAX_BYTES: usize = 64 * 1024;
/// A boolean option of `ipfs daemon`: alone, or followed by `=` and a value that Go's `strconv.ParseBool` accepts.
const OPTION: &str = "--enable-gc";

pub async fn ask(rpc: &Rpc) -> GcMode {
    match rpc.page(COMMAND_LINE, MAX_BYTES, DEADLINE).await {
        Ok(page) => of_command_line(&page),
        Err(error) => {
            tracing::debug!(%error, "cannot read the command line of the IPFS node");
            GcMode::Unknown
        }
    }
}

/// The arguments must never be logged, because they may contain secrets.
fn of_command_line(page: &[u8]) -> GcMode {
    let Ok(page) = std::str::from_utf8(page) else { return GcMode::Unknown };
    let arguments: Vec<&str> = page.split('\0').skip(1).take_while(|argument| *argument != "--").collect();
    // The page probably comes from a proxy, not from a Kubo daemon.
    if !arguments.contains(&"daemon") {
        return GcMode::Unknown;
    }
    let mut values = arguments.iter().filter_map(|argument| match argument.strip_prefix(OPTION)? {
        "" => Some(Some(true)),
        value => value.strip_prefix('=').map(parse_bool),
    });
    match values.next_back() {
        None | Some(Some(false)) => GcMode::OnRequest,
        Some(Some(true)) => GcMode::Automatic,
        Some(None) => GcMode::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_is_parsed_as_kubo_does() {
        for (arguments, expected) in [
            (&["ipfs", "daemon"][..], GcMode::OnRequest),
            (&["/usr/bin/ipfs", "daemon", "--migrate=true", "--agent-version-suffix=x"], GcMode::OnRequest),
            (&["ipfs", "daemon", "--enable-gc"], GcMode::Automatic),
            (&["ipfs", "daemon", "--enable-gc=true", "--routing", "none"], GcMode::Automatic),
            (&["ipfs", "--enable-gc", "daemon"], GcMode::Automatic),
            (&["ipfs", "daemon", "--enable-gc=0"], GcMode::OnRequest),
            (&["ipfs", "daemon", "--enable-gc=perhaps"], GcMode::Unknown),
            (&["ipfs", "daemon", "--enable-gc-later"], GcMode::OnRequest),
            (&["ipfs", "daemon", "--", "--enable-gc"], GcMode::OnRequest),
            (&["other", "--enable-gc"], GcMode::Unknown),
            (&["<html>daemon --enable-gc</html>"], GcMode::Unknown),
            (&[""], GcMode::Unknown),
        ] {
            assert_eq!(of_command_line(arguments.join("\0").as_bytes()), expected, "{arguments:?}");
        }
        assert_eq!(of_command_line(b"ipfs\0daemon\0\xff"), GcMode::Unknown);
    }
}
