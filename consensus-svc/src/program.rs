//! The `consensus-svc` program: serves a peer, or runs a command on the state of a stopped one.

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use pinfold_common::VERSION;
use pinfold_common::arguments::without_empty_variables;
use pinfold_common::config::Args;
use pinfold_common::machine::installation;
use pinfold_common::program::{service, used_disk};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::ServiceKind;

use crate::config::Config;
use crate::error::Error;
use crate::offline::{StateCommand, UserCommand};
use crate::{Listeners, offline, run};

/// Keeps the pinset and the membership of a Pinfold cluster. Without a command, runs the service.
#[derive(Parser)]
#[command(name = "consensus-svc", version)]
struct Cli {
    #[command(subcommand)]
    command: Option<Offline>,
    #[command(flatten)]
    args: Args,
    /// Cluster members to join: multiaddresses that end in /p2p/<peer ID>, separated by commas
    #[arg(short = 'j', long, env = "PINFOLD_BOOTSTRAP", value_name = "ADDRESSES")]
    bootstrap: Vec<String>,
}

#[derive(Subcommand)]
enum Offline {
    /// Inspect or change the state of this peer while it is stopped
    #[command(subcommand)]
    State(StateCommand),
    /// Restore access to the API while this peer is stopped
    #[command(subcommand)]
    User(UserCommand),
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let matches = without_empty_variables(Cli::command()).get_matches();
    let Cli { command, args, bootstrap } = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match command {
        Some(Offline::State(mut command)) => {
            service::command(ServiceKind::Consensus, &args.clone().or_installed(), |file| {
                if let Some((force, found)) = command.force().zip(args.installed()) {
                    installation::announce_found(&found)?;
                    *force = false;
                }
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let runtime = runtime.map_err(|error| Error::Io(format!("start the runtime: {error}")))?;
                runtime.block_on(offline::run(&file, command))
            })
        }
        Some(Offline::User(command)) => service::command(ServiceKind::Consensus, &args.or_installed(), |file| {
            offline::run_user_command(&file, command)
        }),
        None => run_service(&args, bootstrap),
    }
}

fn run_service(args: &Args, bootstrap: Vec<String>) -> ExitCode {
    let joined = bootstrap.clone();
    let check = |file: &_, identity: &Identity| Config::with_identity(file, &joined, identity.clone()).map(drop);
    service::main(ServiceKind::Consensus, args, check, |file| {
        service::serve(ServiceKind::Consensus, &file.clone(), |shutdown| async move {
            let config = Config::from_file(&file, &bootstrap)?;
            used_disk::prevent_founding_at_start(&file)?;
            let listeners = Listeners::bind(ServiceKind::Consensus, &file).await?;
            tracing::info!(version = VERSION, peer = %config.identity.peer_id, "starting");
            run(config, listeners, shutdown).await
        })
    })
}
