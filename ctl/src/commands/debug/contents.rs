//! Collects the files of a debug bundle. Each part has a deadline. If a part fails, the others are still collected.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use pinfold_common::config::keys::{Key, Use};
use pinfold_common::config::{Args, FILE_NAME, File, without_secrets};
use pinfold_common::files::read_end;
use pinfold_common::model::peerset::{PeerInfo, PeerSet};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{VERSION, ids};
use pinfold_proto::WIRE_VERSION;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::{StatusCall, StatusReply};
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::monitor::{Verdict, VerdictsCall};
use pinfold_proto::process::MetricsCall;
use pinfold_proto::process::process_client::ProcessClient;
use serde_json::{Value, json};
use tokio::process::Command;
use tonic::transport::Channel;

use super::Item;
use crate::commands::{config, doctor};
use crate::local::peer::SERVICES;
use crate::local::{self, Programs};
use crate::output;

/// Maximum number of bytes to include from the end of each log file.
const MAX_LOG_BYTES: u64 = 5_000_000;
/// Maximum number of log files.
const MAX_LOGS: usize = 12;
/// Maximum number of lines from the journal.
const MAX_JOURNAL_LINES: &str = "50000";
const COMMAND_DEADLINE: Duration = Duration::from_secs(20);
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum time to examine the cluster.
const DOCTOR_DEADLINE: Duration = Duration::from_secs(60);

pub async fn collect(args: &Args, folder: &Path) -> Vec<Item> {
    let (versions, doctor, services, system, journal) =
        tokio::join!(versions(), examination(args), services(args), system(folder), journal());
    let mut items = vec![versions, system];
    items.extend(doctor);
    items.extend(configuration(args, folder));
    items.extend(services);
    items.extend(logs(args, folder));
    items.push(journal);
    items
}

/// The versions of all programs.
async fn versions() -> Item {
    let programs = Programs::find();
    let mut text = format!("ctl {VERSION}, wire version {WIRE_VERSION}\n");
    for service in SERVICES {
        let version = match programs.path(service.name()) {
            Ok(program) => run(Command::new(program).arg("--version")).await,
            Err(error) => Err(error.to_string()),
        };
        let _ = writeln!(text, "{}", version.unwrap_or_else(|error| format!("{service}: {error}")).trim());
    }
    Item::new("versions.txt", Ok::<_, String>(text))
}

async fn examination(args: &Args) -> [Item; 2] {
    let report = match tokio::time::timeout(DOCTOR_DEADLINE, doctor::examine(args)).await {
        Ok(report) => report.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no result within {DOCTOR_DEADLINE:?}")),
    };
    let json = report.as_ref().map(|report| pretty(&doctor::json(report))).map_err(String::clone);
    [Item::new("doctor.txt", report.map(|report| doctor::text(&report))), Item::new("doctor.json", json)]
}

fn configuration(args: &Args, folder: &Path) -> [Item; 2] {
    let file = std::fs::read(folder.join(FILE_NAME)).and_then(|bytes| without_secrets(&bytes));
    let settings = File::load_valid_part(args).and_then(|(file, problems)| {
        let shown = Key::all().filter(|key| matches!(key.usage, Use::Shown | Use::Hidden));
        let settings = shown.map(|key| config::show::json(&file, key)).collect::<pinfold_common::Result<Vec<_>>>()?;
        let problems: Vec<String> = problems.into_iter().map(|problem| problem.message).collect();
        Ok(pretty(&json!({"settings": settings, "problems": problems})))
    });
    let file = file.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    [Item::new("configuration/service.json", file), Item::new("configuration/settings.json", settings)]
}

/// The state of the cluster and the metrics, as the services of this peer report them.
async fn services(args: &Args) -> Vec<Item> {
    match connect(args) {
        Ok((file, channels)) => {
            let (status, monitor) = tokio::join!(status(&file, &channels), verdicts(&file, &channels));
            let mut items = vec![Item::new("status/consensus.json", status), Item::new("status/monitor.json", monitor)];
            for service in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector] {
                let metrics = metrics(&file, &channels, service).await;
                items.push(Item::new(format!("metrics/{service}.txt"), metrics));
            }
            items
        }
        Err(error) => vec![Item::new("status/consensus.json", Err(error))],
    }
}

fn connect(args: &Args) -> pinfold_common::Result<(File, Channels)> {
    let (file, _) = File::load_valid_part(args)?;
    let channels = local::channels(&file)?;
    Ok((file, channels))
}

fn channel(file: &File, channels: &Channels, service: ServiceKind) -> pinfold_common::Result<Channel> {
    Ok(channels.to(service, &channels.own(), &file.local(service)?))
}

async fn status(file: &File, channels: &Channels) -> pinfold_common::Result<String> {
    let mut client = PeersClient::new(channel(file, channels, ServiceKind::Consensus)?);
    client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
    let status = call("read the status", ANSWER_DEADLINE, client.status(StatusCall {})).await?;
    let role = status.role().as_str_name();
    let StatusReply { node_id, lineage, leader, term, last_log_index, applied_index, pins, .. } = status;
    let peerset = PeerSet::try_from(status.peerset.unwrap_or_default())?;
    let peer = |peer: &PeerInfo| {
        json!({
            "id": peer.peer_id.to_string(),
            "node_id": peer.node_id,
            "name": peer.name,
            "state": format!("{:?}", peer.state),
            "voter": peer.voter,
            "version": peer.version,
            "wire_version": peer.wire_version,
            "consensus": peer.addresses.consensus,
            "monitor": peer.addresses.monitor,
            "connector": peer.addresses.connector,
            "gateway": peer.addresses.gateway,
        })
    };
    Ok(pretty(&json!({
        "peer": channels.own().to_string(),
        "node_id": node_id,
        "lineage": lineage,
        "role": role,
        "leader": ids::peer_from_bytes(&leader).map(|leader| leader.to_string()).unwrap_or_default(),
        "term": term,
        "last_log_index": last_log_index,
        "applied_index": applied_index,
        "pins": pins,
        "ready": status.ready,
        "not_ready_reason": status.not_ready_reason,
        "peers": peerset.peers.iter().map(peer).collect::<Vec<_>>(),
        "removed": peerset.removed.iter().map(peer).collect::<Vec<_>>(),
    })))
}

async fn verdicts(file: &File, channels: &Channels) -> pinfold_common::Result<String> {
    let mut client = MonitorClient::new(channel(file, channels, ServiceKind::Monitor)?);
    client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
    let reply = call("read the health of the peers", ANSWER_DEADLINE, client.verdicts(VerdictsCall {})).await?;
    let verdict = |verdict: &Verdict| {
        let ipfs = verdict.ipfs.clone().unwrap_or_default();
        json!({
            "name": verdict.peername,
            "state": verdict.state().as_str_name(),
            "ping_age_ms": verdict.ping_age_ms,
            "contact_age_ms": verdict.contact_age_ms,
            "degraded": verdict.degraded,
            "ipfs_down": verdict.ipfs_down,
            "ipfs_agent": ipfs.agent,
            "ipfs_error": ipfs.error,
            "ipfs_notice": ipfs.notice,
        })
    };
    Ok(pretty(&json!({
        "warming_up": reply.warming_up,
        "unreachable": reply.unreachable,
        "peers": reply.verdicts.iter().map(verdict).collect::<Vec<_>>(),
    })))
}

async fn metrics(file: &File, channels: &Channels, service: ServiceKind) -> pinfold_common::Result<String> {
    let mut client = ProcessClient::new(channel(file, channels, service)?).max_decoding_message_size(MAX_MESSAGE_BYTES);
    Ok(call("read the metrics", ANSWER_DEADLINE, client.metrics(MetricsCall {})).await?.text)
}

/// The last part of each recent log file.
fn logs(args: &Args, folder: &Path) -> Vec<Item> {
    let missing = |reason: String| vec![Item::new("logs", Err(reason))];
    let folder = match File::load_valid_part(args).and_then(|(file, _)| file.string("logging.folder")) {
        Ok(name) if name.is_empty() => return missing("without logging.folder, there are no log files".to_owned()),
        Ok(name) => folder.join(name),
        Err(error) => return missing(error.to_string()),
    };
    let entries = match std::fs::read_dir(&folder) {
        Ok(entries) => entries,
        Err(error) => return missing(format!("{}: {error}", folder.display())),
    };
    let mut files: Vec<_> = entries
        .flatten()
        .filter(|entry| is_log_of_peer(&entry.file_name().to_string_lossy()))
        .filter_map(|entry| entry.metadata().ok().filter(std::fs::Metadata::is_file).map(|found| (found, entry)))
        .filter_map(|(metadata, entry)| Some((metadata.modified().ok()?, entry)))
        .collect();
    files.sort_by_key(|(modified, _)| std::cmp::Reverse(*modified));
    let logs = files.into_iter().take(MAX_LOGS).map(|(_, entry)| {
        let text = read_end(&entry.path(), MAX_LOG_BYTES).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Item::new(format!("logs/{}", entry.file_name().to_string_lossy()), text)
    });
    logs.collect()
}

/// Whether this is a log file of one of the peer's programs. The folder can also contain logs of other programs.
fn is_log_of_peer(file: &str) -> bool {
    let programs = SERVICES.map(ServiceKind::name).into_iter().chain(["kubo"]);
    programs.filter_map(|program| file.strip_prefix(program)).any(|rest| rest.starts_with(".log"))
}

/// The systemd journal of Pinfold's units.
async fn journal() -> Item {
    let mut command = Command::new("journalctl");
    command.args(["--no-pager", "--quiet", "--output=short-iso", "--lines", MAX_JOURNAL_LINES, "--unit", "pinfold*"]);
    let journal = run(&mut command).await.and_then(|text| match text.is_empty() {
        true => Err("the journal has no entries of units named pinfold*".to_owned()),
        false => Ok(text),
    });
    Item::new("logs/journal.txt", journal)
}

/// Information about the machine, and the sizes of the peer's files.
async fn system(folder: &Path) -> Item {
    let mut text = String::new();
    let uname = rustix::system::uname();
    let name = uname.sysname().to_string_lossy();
    let release = uname.release().to_string_lossy();
    let _ = writeln!(text, "{name} {release} {}", uname.machine().to_string_lossy());
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    let _ = writeln!(text, "{}", output::count(processors, "processor"));
    for path in ["/etc/os-release", "/proc/loadavg", "/proc/meminfo", "/proc/self/limits", "/proc/self/cgroup"] {
        let found = std::fs::read_to_string(path).unwrap_or_else(|error| error.to_string());
        let _ = writeln!(text, "\n{path}:\n{}", found.trim());
    }
    for (program, arguments) in [("df", &["-h", "-T"][..]), ("timedatectl", &["status"]), ("ls", &["-lA"])] {
        let mut command = Command::new(program);
        command.args(arguments);
        if program != "timedatectl" {
            command.arg(folder);
        }
        let found = run(&mut command).await.unwrap_or_else(|error| error);
        let _ = writeln!(text, "\n{program} {}:\n{}", arguments.join(" "), found.trim());
    }
    Item::new("system.txt", Ok::<_, String>(text))
}

/// Runs a command and returns its standard output.
async fn run(command: &mut Command) -> Result<String, String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let ended = tokio::time::timeout(COMMAND_DEADLINE, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = ended
        .map_err(|_| format!("{program}: no result within {COMMAND_DEADLINE:?}"))?
        .map_err(|error| format!("{program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}
