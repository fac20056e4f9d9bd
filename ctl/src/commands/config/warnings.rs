//! Warns of values that are valid, but have no effect, or keep this peer from working in its cluster.

use std::net::{SocketAddr, UdpSocket};

use pinfold_common::address::{host_port, is_loopback};
use pinfold_common::config::{FILE_NAME, File, Origin, in_effect};
use pinfold_common::machine::installation::{VARIABLES_FILE, is_installed};
use pinfold_common::model::metric::{NUMPIN, PINQUEUE, TAG_PREFIX};
use pinfold_common::model::peerset::{PeerSet, load_peerset};
use pinfold_common::model::phrases::count;
use pinfold_common::model::zone::TAGS_KEY;
use pinfold_common::security::identity::Identity;

use super::FACTORS;
use crate::data_folder::MIN_CAPACITY_BYTES;

const ALLOCATE_BY: &str = "allocator.balanced.allocate_by";
const METRIC_TYPE: &str = "informer.disk.metric_type";
/// With a lower watermark, a peer is full almost at once.
const MIN_WATERMARK: f64 = 0.01;

/// `file` is the configuration with the new values of `keys`.
pub fn about(file: &File, keys: &[&str]) -> Vec<String> {
    let peerset = load_peerset(&file.folder().join("gateway").join("peerset.pb")).ok().flatten().unwrap_or_default();
    let started = in_effect::load(file.folder());
    let mut warnings = Vec::new();
    for key in keys {
        let earlier = started.get(*key).and_then(in_effect::Setting::variable);
        match (file.origin(key), earlier) {
            (Origin::Variable(variable), _) => warnings.push(format!(
                "{variable} in {VARIABLES_FILE} overrides {FILE_NAME}. The new value has no effect until you remove that line."
            )),
            (Origin::Default | Origin::File, Some(variable)) if !is_installed(file.folder()) => warnings.push(format!(
                "The peer was started with the variable {variable}, which overrides {FILE_NAME}. Restart it without that."
            )),
            (Origin::Default | Origin::File, _) => {}
        }
        warnings.extend(unworkable(file, key, &peerset));
        warnings
            .extend(obstacle_to_storing(file, key).map(|why| format!("This peer can store nothing, because {why}.")));
    }
    warnings.dedup();
    warnings
}

fn obstacle_to_storing(file: &File, key: &str) -> Option<String> {
    match key {
        ALLOCATE_BY | METRIC_TYPE | TAGS_KEY => {
            let tags = file.map(TAGS_KEY).ok()?;
            let published: Vec<String> = [file.string(METRIC_TYPE).ok()?, PINQUEUE.to_owned(), NUMPIN.to_owned()]
                .into_iter()
                .chain(tags.keys().map(|tag| format!("{TAG_PREFIX}{tag}")))
                .collect();
            let unknown = file.strings(ALLOCATE_BY).ok()?.into_iter().find(|metric| !published.contains(metric))?;
            Some(format!("{ALLOCATE_BY} names the metric {unknown}, but it publishes only {}", published.join(", ")))
        }
        "ipfs.embedded.storage_max_bytes" => {
            let bytes = file.value(key).ok()?.as_u64().filter(|bytes| (1..MIN_CAPACITY_BYTES).contains(bytes))?;
            Some(format!("its limit is {bytes} bytes; add a unit, as in 2TB"))
        }
        "informer.disk.watermark" => {
            let share = file.value(key).ok()?.as_f64().filter(|share| *share < MIN_WATERMARK)?;
            Some(format!("it counts as full from the fraction {share} of its space on"))
        }
        _ => None,
    }
}

fn unworkable(file: &File, key: &str, peerset: &PeerSet) -> Option<String> {
    let own = Identity::load(file.folder()).ok()?.peer_id;
    let first_address = || host_port(file.multiaddrs(key).ok()?.first()?).ok();
    if key == FACTORS[0] {
        let storing = peerset.storing().count();
        let is_too_high = storing > 0 && usize::try_from(file.int(key).ok()?).ok()? > storing;
        is_too_high.then(|| format!("Only {} can store content, so new pins will be refused.", count(storing, "peer")))
    } else if key == "cluster.witness" {
        let has_changed = peerset.get(&own)?.witness != file.bool(key).ok()?;
        has_changed.then(|| "A member cannot change this role, so the peer will refuse to start.".to_owned())
    } else if key.ends_with("listen_multiaddress") {
        let ip = first_address()?.parse::<SocketAddr>().ok()?.ip();
        let is_foreign =
            UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable);
        is_foreign.then(|| format!("This machine does not have the address {ip}, so the peer cannot listen there."))
    } else if key.ends_with(".announce_multiaddress") && !key.starts_with("ipfs.") {
        let has_remote_member =
            peerset.peers.iter().any(|peer| peer.peer_id != own && !is_loopback(&peer.addresses.consensus));
        (has_remote_member && is_loopback(&first_address()?))
            .then(|| "The other peers cannot reach a loopback address.".to_owned())
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_with_which_the_peer_can_store_nothing_gets_a_warning() {
        for (key, good, bad) in [
            (ALLOCATE_BY, json!(["tag:group", "numpin"]), json!(["freespac"])),
            (ALLOCATE_BY, json!([]), json!(["tag:room"])),
            (METRIC_TYPE, json!("freespace"), json!("reposize")),
            ("ipfs.embedded.storage_max_bytes", json!("500GB"), json!("500")),
            ("informer.disk.watermark", json!(0.5), json!(0.001)),
        ] {
            let warnings = |value| about(&File::defaults().with(key, value), &[key]).len();
            assert_eq!((warnings(good), warnings(bad)), (0, 1), "{key}");
        }
    }
}
