//! The program `monitor-svc`.

use std::process::ExitCode;

use clap::Parser;
use pinfold_common::VERSION;
use pinfold_common::config::Args;
use pinfold_common::program::service;
use pinfold_common::security::tls::ServiceKind;

use crate::{Config, Listeners, run};

/// Collects metrics, detects failed peers and allocates pins. One of the four services of a Pinfold peer
#[derive(Parser)]
#[command(name = "monitor-svc", version = VERSION)]
struct Cli {
    #[command(flatten)]
    args: Args,
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    service::main(
        ServiceKind::Monitor,
        &Cli::parse().args,
        |file, identity| Config::with_identity(file, identity).map(drop),
        |file| {
            service::serve(ServiceKind::Monitor, &file.clone(), |shutdown| async move {
                let config = Config::from_file(&file)?;
                let listeners = Listeners::bind(ServiceKind::Monitor, &file).await?;
                tracing::info!(version = VERSION, peer = %config.tls.own(), "starting");
                run(config, listeners, shutdown).await
            })
        },
    )
}
