//! `ctl migrate`: converts an IPFS Cluster peer to Pinfold, or back.
//!
//! The command first prepares the files of Pinfold in a separate folder. Then it moves the files of IPFS Cluster to a
//! subfolder, and the new files into their place. If it is interrupted, the next run completes the exchange. The old
//! files stay unchanged, so that `--undo` can restore them.

pub mod arguments;
mod back;
mod exchange;
mod new_peer;
mod original;
mod pinset;
mod report;
mod settings;

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_common::files::create_private_folder;
use pinfold_common::model::factors::Factors;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, address};

use self::exchange::{Exchange, WORK, hand_over};
use self::original::Original;
use self::pinset::Summary;
use self::report::Report;
use self::settings::Converted;
use crate::cli::Global;
use crate::client::{Failure, Outcome};
use crate::commands::config;
use crate::commands::migrate::arguments::Migrate;
use crate::local::Programs;
use crate::output::{self, count};

/// Subfolder to which the files of IPFS Cluster are moved, if Pinfold uses the same folder.
const KEPT: &str = "ipfs-cluster";
/// Subfolder to which `--undo` moves the files of Pinfold.
const LEFT: &str = "pinfold";
const PINSET: &str = "pinset.jsonl";
/// The folder that Pinfold's systemd units use.
const SYSTEMD_FOLDER: &str = "/var/lib/pinfold";

pub async fn run(global: &Global, arguments: &Migrate) -> Outcome {
    let folder = config::own_folder(global)?;
    let folder = std::path::absolute(&folder).map_err(|error| Failure::local("reading --config", error))?;
    if arguments.undo {
        return back::run(&folder, global, arguments);
    }
    if arguments.dry_run && exchange::is_interrupted(&folder) {
        return Err(Failure::local("migrating", "a migration was interrupted; to complete it, omit --dry-run"));
    }
    if !arguments.dry_run && exchange::resume(&folder)?.is_some() {
        output::note("completed an interrupted migration");
        return print_next_steps(&folder, global, arguments);
    }
    if folder.join(KEPT).join(FILE_NAME).exists() {
        output::note(format_args!("{} has been migrated already", folder.display()));
        return print_next_steps(&folder, global, arguments);
    }
    let from = arguments.from.clone().unwrap_or_else(|| folder.clone());
    let from = from.canonicalize().map_err(|error| Failure::local(format!("opening {}", from.display()), error))?;
    let is_in_place = folder.canonicalize().is_ok_and(|folder| folder == from);
    if !is_in_place && folder.join(FILE_NAME).exists() {
        let folder = folder.display();
        let message =
            format!("{folder} has a configuration already; choose another folder for this peer with --config");
        return Err(Failure::local("migrating", message));
    }
    let original = Original::open(&from)?;
    if arguments.dry_run {
        return dry_run(&original, arguments).await;
    }
    let work = folder.join(WORK);
    let failed = |error: io::Error| Failure::local(format!("preparing {}", work.display()), error);
    create_private_folder(&work).map_err(failed)?;
    let prepared = prepare(&original, &work, arguments).await;
    let (summary, description) = prepared.inspect_err(|_| {
        // Ignore errors: if the folder remains, the next run removes it.
        let _ = std::fs::remove_dir_all(&work);
    })?;
    output::print(&description)?;
    let new = Path::new(WORK).join("peer");
    let exchange = match is_in_place {
        true => Exchange::of_all(&folder, &[KEPT, LEFT], KEPT, new)?,
        false => Exchange { old: Vec::new(), aside: KEPT.into(), new },
    };
    exchange.run(&folder)?;
    output::print(&format!("\nMigrated {} to {}.\n", count(summary.pins, "pin"), folder.display()))?;
    print_next_steps(&folder, global, arguments)
}

/// Creates the new peer in `work`, with its pinset. Returns a description for the operator.
async fn prepare(original: &Original, work: &Path, arguments: &Migrate) -> Outcome<(Summary, String)> {
    let failed = |error: io::Error| Failure::local(format!("preparing {}", work.display()), error);
    let peer = work.join("peer");
    let export = work.join(PINSET);
    let (file, converted) = new_peer::write(original, &peer, arguments).await?;
    let mut copy = BufWriter::new(std::fs::File::create(&export).map_err(failed)?);
    let summary = read_pinset(original, &file, &mut copy, arguments)?;
    let export = export.display().to_string();
    if arguments.join.is_none() {
        run_service(ServiceKind::Consensus, &peer, &["state", "import", "--force", "--await-holders", &export])?;
    }
    run_service(ServiceKind::Connector, &peer, &["take-over", &export])?;
    hand_over(&peer, work.parent().unwrap_or(work)).map_err(failed)?;
    let description = describe(original, &file, &summary, &converted)?;
    Ok((summary, description))
}

async fn dry_run(original: &Original, arguments: &Migrate) -> Outcome {
    let folder = tempfile::tempdir().map_err(|error| Failure::local("creating a temporary folder", error))?;
    let (file, converted) = new_peer::write(original, folder.path(), arguments).await?;
    let summary = read_pinset(original, &file, &mut io::sink(), arguments)?;
    output::print(&describe(original, &file, &summary, &converted)?)?;
    output::print("\nNothing was changed. To migrate, run the command again without --dry-run.\n")
}

fn describe(original: &Original, file: &File, summary: &Summary, converted: &Converted) -> Outcome<String> {
    let failed = |error: Error| Failure::local("reading the configuration", error);
    let name = file.peername().map_err(failed)?;
    let ports: Result<Vec<String>, Error> =
        [ServiceKind::Monitor, ServiceKind::Connector].into_iter().map(|service| file.announce(service)).collect();
    let report = Report {
        peer: format!("{name} ({}) in {}", original.identity.peer_id, original.folder.display()),
        consensus: original.consensus,
        summary,
        converted,
        ports: ports.map_err(failed)?,
        ignored: file.ignored().iter().map(|ignored| format!("{}: {}", ignored.name, ignored.why)).collect(),
    };
    Ok(report.text())
}

fn read_pinset(original: &Original, file: &File, copy: &mut impl Write, arguments: &Migrate) -> Outcome<Summary> {
    let defaults = Factors::configured(file).map_err(|error| Failure::local("reading the configuration", error))?;
    let mut read = |export: &mut dyn Read| {
        let own = &original.identity.peer_id;
        pinset::copy(BufReader::new(export), copy, own, &arguments.never_expire, defaults)
    };
    match &arguments.pinset {
        None => original.export(read),
        Some(path) => {
            let file = std::fs::File::open(path);
            read(&mut file.map_err(|error| Failure::local(format!("opening {}", path.display()), error))?)
        }
    }
}

/// Runs a subcommand of a service program. Only the service itself may open its databases.
fn run_service(service: ServiceKind, folder: &Path, arguments: &[&str]) -> Outcome {
    let action = format!("running {service} {}", arguments.join(" "));
    let program = Programs::find().path(service.name()).map_err(|error| Failure::local(&action, error))?;
    let mut command = Command::new(program);
    command.arg("--config").arg(folder).args(arguments).stdin(Stdio::null());
    let result = command.output().map_err(|error| Failure::local(&action, error))?;
    if result.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&result.stderr);
    Err(Failure::local(action, errors.trim().lines().last().unwrap_or("no error message")))
}

/// Returns the beginning of the command for the other peers. It names the same folders as this one.
fn command(folder: &Path, global: &Global, arguments: &Migrate) -> String {
    let config = global.config.as_ref().map(|_| format!(" --config {}", folder.display())).unwrap_or_default();
    let from = arguments.from.as_ref().map(|from| format!(" --from {}", from.display())).unwrap_or_default();
    format!("ctl{config} migrate{from}")
}

/// Prints what the operator must do after a migration.
fn print_next_steps(folder: &Path, global: &Global, arguments: &Migrate) -> Outcome {
    let args = Args { folder: Some(folder.to_owned()), ..Args::default() };
    let failed = |error: Error| Failure::local("reading the configuration", error);
    let file = File::load(&args).map_err(failed)?;
    let ctl = match global.config {
        Some(_) => format!("ctl --config {}", folder.display()),
        None => "ctl".to_owned(),
    };
    let start = match folder == Path::new(SYSTEMD_FOLDER) {
        true => "systemctl enable --now pinfold".to_owned(),
        false => format!("{ctl} daemon"),
    };
    let mut text = format!(
        "\nNext steps:\n- Make sure that IPFS Cluster does not start again, for example after a reboot.\n\
         - Start this peer: {start}\n"
    );
    if arguments.join.is_none() {
        let peer = Identity::load(folder).map_err(failed)?.peer_id;
        let own = address::multiaddr_of(&file.announce(ServiceKind::Consensus).map_err(failed)?).map_err(failed)?;
        let command = command(folder, global, arguments);
        text.push_str(&format!("- On each of the other peers: {command} --join {own}/p2p/{peer}\n"));
    }
    let kept = folder.join(KEPT);
    if kept.exists() {
        let kept = kept.display();
        text.push_str(&format!(
            "\nThe files of IPFS Cluster are in {kept}. To return to IPFS Cluster: {ctl} migrate --undo\n"
        ));
    }
    output::print(&text)
}
