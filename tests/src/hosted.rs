//! Peers that run on the hosts of a [`Wan`](crate::wan::Wan), and that this process starts and uses like those on
//! loopback.

use std::path::Path;

use ctl::local::Programs;
use ctl::local::cluster::addresses;
use ctl::local::peer::SERVICES;
use ctl::local::ports::Ports;
use pinfold_common::config::{FILE_NAME, Overrides};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::wrap;
use crate::wan::Host;

/// The link to the network namespace, in the folder of a peer.
const NAMESPACE_LINK: &str = "network-namespace";

/// Wrappers that start each service on the host of its peer. They must live as long as the cluster.
pub struct HostedPrograms(TempDir);

impl HostedPrograms {
    pub fn wrap(programs: &Programs) -> HostedPrograms {
        let folder = tempfile::tempdir().expect("a temporary folder");
        // The services are started with `--config <folder>`, so the folder is the second argument.
        let prefix = format!("exec nsenter --net=\"$2/{NAMESPACE_LINK}\"");
        for service in SERVICES {
            let program = programs.path(service.name()).expect("the service is built");
            wrap(folder.path(), &program, &prefix).expect("the folder is writable");
        }
        HostedPrograms(folder)
    }

    pub fn programs(&self) -> Programs {
        Programs::in_folder(self.0.path().to_owned())
    }
}

/// Makes [`HostedPrograms`] run the peer in `folder` on this host.
pub fn place(folder: &Path, host: &Host) {
    std::os::unix::fs::symlink(host.namespace_file(), folder.join(NAMESPACE_LINK)).expect("the folder is writable");
}

/// Moves a stopped peer to another host, and changes the listen addresses that name the old host.
pub fn relocate(folder: &Path, old: &Host, new: &Host) -> std::io::Result<()> {
    std::fs::remove_file(folder.join(NAMESPACE_LINK))?;
    place(folder, new);
    let path = folder.join(FILE_NAME);
    let settings = std::fs::read_to_string(&path)?;
    std::fs::write(path, settings.replace(&format!("/{}/", old.address), &format!("/{}/", new.address)))
}

/// The settings with which a peer listens on the address of its host.
pub fn settings(host: &Host, ports: &Ports) -> Overrides {
    let on_host = |loopback: &Value| json!(loopback.as_str().map(|text| on_host(text, host)));
    let mut settings: Overrides = addresses(ports).iter().map(|(key, value)| (*key, on_host(value))).collect();
    settings.extend([
        ("ipfs.embedded.listen_multiaddress", json!([swarm_address(host, ports)])),
        ("api.allow_insecure_listen", json!(true)),
    ]);
    settings
}

/// The multiaddress on which the IPFS node of a host listens.
pub fn swarm_address(host: &Host, ports: &Ports) -> String {
    format!("/ip4/{}/tcp/{}", host.address, ports.kubo_swarm)
}

fn on_host(loopback: &str, host: &Host) -> String {
    loopback.replace("127.0.0.1", &host.address.to_string())
}
