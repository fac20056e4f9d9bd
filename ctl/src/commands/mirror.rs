//! `ctl mirror <link>`: runs a public peer of its own that keeps a part of another cluster's list.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use pinfold_common::config::{FILE_NAME, Overrides, update};
use pinfold_common::model::names::{parse_followed, text};
use pinfold_common::model::phrases::reachability;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::{IdRequest, NameRequest, SummaryRequest};
use pinfold_proto::types::{ConfigureName, Following, Slice};
use serde_json::json;

use super::name::settings::seconds;
use super::{init, up};
use crate::cli::{self, Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::local::cluster::{Cluster, Ipfs, Options, PortPlan};
use crate::local::frozen::restart_frozen;
use crate::local::network::Network;
use crate::local::service::MessageHandler;
use crate::local::{LocalError, Programs};
use crate::output::{self, number_text, size_text};
use crate::progress;

/// What the peer calls the list.
const NAME: &str = "mirror";
const MIN_SPACE_BYTES: u64 = 10_000_000;
/// A list may take a quarter of the space, so that two versions of it leave enough for pins.
const LIST_SPACE_DIVISOR: u64 = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub struct Mirror {
    /// The link that `ctl share` has printed
    pub link: String,
    /// Disk space to give, such as 200GB
    #[arg(long, value_name = "SIZE", value_parser = cli::size)]
    pub space: u64,
    /// Take this slice of the list first, such as 2/3. Three mirrors with 1/3, 2/3 and 3/3 then have all of it together
    #[arg(long, value_name = "N/COUNT", value_parser = slice)]
    pub slice: Option<Slice>,
    /// Folder for the mirror's data. Use the same folder again to continue
    #[arg(long, default_value = "pinfold-mirror")]
    pub folder: PathBuf,
    /// Time between two looks for a new list [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub interval: Option<u32>,
    /// Number to add to all default ports of a new mirror, if another peer runs on this machine
    #[arg(long, default_value_t = 0, value_name = "OFFSET")]
    pub port_offset: u16,
    /// Set a value in service.json, such as ipfs.embedded.upload_limit=2MB; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

fn slice(text: &str) -> Result<Slice, String> {
    let numbers = text.split_once('/').and_then(|(number, count)| number.parse().ok().zip(count.parse().ok()));
    match numbers {
        Some((number, count)) if (1..=count).contains(&number) => Ok(Slice { number, count }),
        Some(_) | None => Err("write which of how many slices this mirror takes, such as 2/3".to_owned()),
    }
}

pub async fn run(global: &Global, arguments: Mirror) -> Outcome {
    let failed = |error: LocalError| Failure::local("starting the mirror", error);
    let path = parse_followed(&arguments.link).map_err(|error| Failure::local("reading the link", error))?;
    if arguments.space < MIN_SPACE_BYTES {
        return Err(Failure::local(
            "reading --space",
            format_args!("a mirror needs at least {}", size_text(MIN_SPACE_BYTES)),
        ));
    }

    let shutdown = Shutdown::new();
    up::stop_on_signals(&shutdown).map_err(|error| Failure::local("watching signals", error))?;
    let folder = std::path::absolute(&arguments.folder).map_err(|error| Failure::local("reading --folder", error))?;
    let settings = settings(&arguments, &folder, &path)?;
    let options = Options {
        as_kubo: false,
        folder,
        peers: 1,
        ipfs: Ipfs::EmbeddedOnline(Network::Public),
        replication: Some(1),
        ports: PortPlan::Offset(arguments.port_offset),
        programs: Programs::find(),
        settings,
    };
    let on_message: MessageHandler = Arc::new(|service, message| output::note(format_args!("{service}: {message}")));
    let cluster = Cluster::start(options, on_message.clone()).await.map_err(failed)?;

    let work = async {
        cluster.wait_ready(up::READY_DEADLINE, |_, _| {}).await.map_err(failed)?;
        let peer = &cluster.peers[0];
        let client = Global { host: vec![peer.api.clone()], ..global.clone() }.connect().await?;
        follow_list(&client, &arguments, path).await?;
        let page = peer.url();
        let api = &peer.api;
        output::print(&format!(
            "This mirror stores up to {} in {}, and offers it to everybody on IPFS.\nWeb page: {page}ui/names/{NAME}\n\
             For other commands: export PINFOLD_HOST={api}\nCtrl-C stops the mirror.\n",
            size_text(arguments.space),
            cluster.options.folder.display()
        ))?;
        tokio::select! {
            outcome = watch(&client) => outcome,
            never = restart_frozen(peer, &on_message) => match never {},
        }
    };
    let outcome = shutdown.race(work).await.unwrap_or(Ok(()));
    cluster.stop().await;
    outcome
}

async fn follow_list(client: &Client, arguments: &Mirror, path: String) -> Outcome {
    let following = Following {
        path,
        max_size_bytes: arguments.space / LIST_SPACE_DIVISOR,
        interval_seconds: arguments.interval.unwrap_or(0),
        ..Following::default()
    };
    let request = ConfigureName {
        name: NAME.to_owned(),
        following: Some(following),
        mirror_space_bytes: Some(arguments.space),
        mirror_slice: arguments.slice,
        ..ConfigureName::default()
    };
    client.names().configure(request).await?;
    Ok(())
}

/// Returns the settings of the peer, and gives them to the one that the folder has already.
fn settings(arguments: &Mirror, folder: &Path, link: &str) -> Outcome<Overrides> {
    let failed = |error: &dyn std::fmt::Display| Failure::local(format!("using {}", folder.display()), error);
    let mut settings: Overrides = vec![
        ("cluster.peername", json!(NAME)),
        ("ipfs.embedded.storage_max_bytes", json!(arguments.space)),
        // The mirror itself leaves a reserve.
        ("informer.disk.watermark", json!(1.0)),
        ("cluster.monitor_ping_interval", json!("15s")),
        ("pin_tracker.stateless.first_retry_delay", json!("5s")),
    ];
    for text in &arguments.set {
        settings.push(init::setting(text)?);
    }

    let peer = folder.join("peer0");
    let link_file = folder.join("link");
    if !peer.join(FILE_NAME).exists() {
        // An existing mirror keeps what it has, and `--set` takes precedence.
        settings.insert(0, ("ipfs.embedded.use_upnp", json!(true)));
        std::fs::create_dir_all(folder).map_err(|error| failed(&error))?;
        std::fs::write(link_file, link).map_err(|error| failed(&error))?;
    } else if std::fs::read_to_string(link_file).is_ok_and(|known| known.trim() == link) {
        update(&peer, settings.clone()).map_err(|error| failed(&error))?;
    } else {
        return Err(failed(
            &"it belongs to another mirror or cluster; choose another --folder, and --port-offset to run both",
        ));
    }
    Ok(settings)
}

/// Shows the progress, and prints each status line when it first appears.
async fn watch(client: &Client) -> Outcome {
    let bar = progress::pins(Encoding::Text, Some(0));
    let mut previous = Vec::new();
    loop {
        // The supervisor reports a service that has failed.
        if let Ok(lines) = status_lines(client, &bar).await {
            for line in &lines {
                if !previous.contains(line) {
                    bar.suspend(|| output::note(line));
                }
            }
            previous = lines;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Updates the progress bar, and describes the state of the mirror.
async fn status_lines(client: &Client, bar: &ProgressBar) -> Outcome<Vec<String>> {
    let name = client.names().get(NameRequest { name: NAME.to_owned() }).await?.into_inner();
    let mut lines = text::warnings(&name);
    let following = name.following.clone().unwrap_or_default();
    if !following.problem.is_empty() {
        lines.push(format!("no new list: {}; the mirror keeps what it has, and tries again", following.problem));
    }
    let peer = client.cluster().id(IdRequest {}).await?.into_inner();
    if let Some(ipfs) = &peer.ipfs {
        lines.push(reachability(ipfs).to_owned());
    }
    let Some(part) = name.mirroring.and_then(|mirroring| mirroring.part) else {
        let activity = if name.pending.is_some() { "fetching the list" } else { "looking for the list" };
        lines.push(activity.to_owned());
        return Ok(lines);
    };

    let summary = client.cluster().summary(SummaryRequest {}).await?.into_inner();
    let complete = part.pins.saturating_sub(summary.under_replicated);
    bar.set_length(part.pins);
    bar.set_position(complete);
    bar.set_message(format!("list checked {}", text::ago(following.checked, Timestamp::now())));
    lines.push(text::part(&part));
    if summary.pins_error.is_empty() && part.unread_folders == 0 && (complete == part.pins || bar.is_hidden()) {
        lines.push(format!("fetched {} of {}", number_text(complete), output::count(part.pins, "pin")));
    }
    Ok(lines)
}
