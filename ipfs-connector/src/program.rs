//! Entry point of the service `ipfs-connector`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use pinfold_common::config::Args;
use pinfold_common::model::factors::Factors;
use pinfold_common::pace::BACKGROUND_NICENESS;
use pinfold_common::program::{service, used_disk};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, VERSION};

use crate::{Config, Listeners, run, take_over};

/// Manages the pins of this peer's IPFS node. One of the four services of a Pinfold peer. Without a command, runs the
/// service
#[derive(Parser)]
#[command(name = "ipfs-connector", version = VERSION)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    args: Args,
}

#[derive(Subcommand)]
enum Command {
    /// Mark the pins that IPFS Cluster created on this peer's IPFS node, so that Pinfold may unpin them. `ctl migrate`
    /// runs this command before the first start of a peer
    TakeOver {
        /// Pinset, as written by `ipfs-cluster-service state export`
        export: PathBuf,
    },
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    // Threads inherit the priority, so set it before any thread starts. A failure does no harm.
    let _ = rustix::process::nice(BACKGROUND_NICENESS);
    let check = |file: &_, identity: &_| {
        let warnings = Config::with_identity(file, identity)?.check_sources()?;
        warnings.iter().for_each(|warning| eprintln!("{}{warning}", service::WARNING));
        Ok(())
    };
    service::main(ServiceKind::Connector, &cli.args, check, |file| match cli.command {
        Some(Command::TakeOver { export }) => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| Error::internal(format!("start the runtime: {error}")))?;
            let config = Config::from_file(&file)?;
            let defaults = Factors::configured(&file)?;
            let pins = runtime.block_on(take_over::run(&config, &export, defaults))?;
            eprintln!("took over {pins} pins on this peer's IPFS node");
            Ok(())
        }
        None => service::serve(ServiceKind::Connector, &file.clone(), |shutdown| async move {
            let config = Config::from_file(&file)?;
            used_disk::prevent_founding_at_start(&file)?;
            let listeners = Listeners::bind(ServiceKind::Connector, &file).await?;
            tracing::info!(version = VERSION, peer = %config.tls.own(), "starting");
            run(config, listeners, shutdown).await
        }),
    })
}
