//! `ctl migrate --undo`: returns a peer to IPFS Cluster, with the current pinset.

use std::path::Path;

use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_common::files::{create_private_folder, lock_folder};
use pinfold_common::security::tls::ServiceKind;
use serde_json::Value;

use super::exchange::{self, Exchange, WORK, hand_over};
use super::original::{self, Original};
use super::{KEPT, LEFT, PINSET, command, run_service};
use crate::cli::Global;
use crate::client::{Failure, Outcome};
use crate::commands::migrate::arguments::Migrate;
use crate::output;

/// Folders that a peer locks while it is running.
const LOCKED: [&str; 2] = ["raft", "tracker"];

pub fn run(folder: &Path, global: &Global, arguments: &Migrate) -> Outcome {
    let command = command(folder, global, arguments);
    if let Some(exchange) = exchange::resume(folder)?
        && exchange.new == Path::new(KEPT)
    {
        output::note("completed an interrupted `ctl migrate --undo`");
        return print_next_steps(folder, None, &command, arguments);
    }
    let kept = folder.join(KEPT);
    let is_in_place = kept.join(FILE_NAME).exists();
    let from = match (is_in_place, &arguments.from) {
        (true, _) => kept,
        (false, Some(from)) if folder.join(FILE_NAME).exists() => from.clone(),
        (false, _) => {
            let message = format!(
                "{} has no files of IPFS Cluster. Specify the folder of Pinfold with --config, and that of IPFS \
                 Cluster with --from",
                folder.display()
            );
            return Err(Failure::local("returning to IPFS Cluster", message));
        }
    };
    let original = Original::open(&from)?;
    if !original::is_installed() {
        let message = "the program `ipfs-cluster-service` is not on the PATH, or is only a link to `ctl`";
        return Err(Failure::local("returning to IPFS Cluster", message));
    }
    let host = host(folder)?;
    for name in LOCKED.map(|name| folder.join(name)).iter().filter(|path| path.exists()) {
        lock_folder(name)
            .map_err(|error| Failure::local("returning to IPFS Cluster: the peer must be stopped", error))?;
    }
    match &arguments.join {
        None => give_back_pinset(folder, &original)?,
        // This peer will receive the pinset from the peers that it joins.
        Some(_) => original.change_state(&["state", "cleanup", "--force"])?,
    }
    hand_over(&from, &from).map_err(|error| Failure::local(format!("changing {}", from.display()), error))?;
    if is_in_place {
        let left = free_name(folder);
        Exchange::of_all(folder, &[KEPT, LEFT], &left, KEPT)?.run(folder)?;
        output::print(&format!("The files of Pinfold are in {}.\n", folder.join(left).display()))?;
    }
    let from = if is_in_place { folder } else { &from };
    print_next_steps(from, address(&original, &host).as_deref(), &command, arguments)
}

fn give_back_pinset(folder: &Path, original: &Original) -> Outcome {
    let work = folder.join(WORK);
    let failed = |error: std::io::Error| Failure::local(format!("preparing {}", work.display()), error);
    create_private_folder(&work).map_err(failed)?;
    let file = work.join(PINSET).display().to_string();
    run_service(ServiceKind::Consensus, folder, &["state", "export", "--file", &file])?;
    // Empty the peerstore. Otherwise, `state import` would make all peers in it voters, and this peer alone would have
    // no majority.
    std::fs::write(original.folder.join("peerstore"), "").map_err(failed)?;
    original.change_state(&["state", "import", "--force", &file])?;
    std::fs::remove_dir_all(&work).map_err(failed)
}

/// Returns an unused name for the folder that will contain the files of Pinfold.
fn free_name(folder: &Path) -> String {
    let names = std::iter::once(LEFT.to_owned()).chain((1..).map(|number| format!("{LEFT}.{number}")));
    names.into_iter().find(|name| !folder.join(name).exists()).unwrap_or_else(|| LEFT.to_owned())
}

/// Returns the host name or IP address at which other peers reach this one.
fn host(folder: &Path) -> Outcome<String> {
    let args = Args { folder: Some(folder.to_owned()), ..Args::default() };
    let announced = File::load(&args).and_then(|file| file.announce(ServiceKind::Consensus));
    let announced = announced.map_err(|error| Failure::local("reading the configuration", error))?;
    Ok(announced.rsplit_once(':').map_or(announced.clone(), |(host, _)| host.to_owned()))
}

/// Returns the multiaddress at which other peers of IPFS Cluster reach this peer. `None` if it does not listen on TCP.
fn address(original: &Original, host: &str) -> Option<String> {
    let listen = original.settings.pointer("/cluster/listen_multiaddress")?;
    let addresses = match listen {
        Value::Array(list) => list.iter().filter_map(Value::as_str).collect(),
        Value::String(address) => vec![address.as_str()],
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => Vec::new(),
    };
    let port = addresses.into_iter().find_map(|address| address.split("/tcp/").nth(1)?.split('/').next())?;
    let address = pinfold_common::address::multiaddr_of(&format!("{host}:{port}")).ok()?;
    Some(format!("{address}/p2p/{}", original.identity.peer_id))
}

fn print_next_steps(folder: &Path, own: Option<&str>, command: &str, arguments: &Migrate) -> Outcome {
    let start = format!("- Start this peer: ipfs-cluster-service --config {} daemon", folder.display());
    let steps = match &arguments.join {
        None => {
            let own = own.unwrap_or("<address of this peer>");
            format!("{start}\n- On each of the other peers: {command} --undo --join {own}\n")
        }
        Some(member) => format!("{start} --bootstrap {member}\n"),
    };
    output::print(&format!("\nNext steps:\n{steps}"))
}
