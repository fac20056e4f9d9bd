//! The program `api-gateway`.

use std::process::ExitCode;

use clap::Parser;
use pinfold_common::VERSION;
use pinfold_common::config::Args;
use pinfold_common::program::service;
use pinfold_common::security::tls::ServiceKind;

use crate::{Config, Listeners, run};

/// Serves the REST and gRPC APIs of a Pinfold peer
#[derive(Parser)]
#[command(name = "api-gateway", version = VERSION)]
struct Cli {
    #[command(flatten)]
    args: Args,
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    service::main(
        ServiceKind::Gateway,
        &Cli::parse().args,
        |file, identity| Config::with_identity(file, identity)?.check_files(),
        |file| {
            service::serve(ServiceKind::Gateway, &file.clone(), |shutdown| async move {
                let config = Config::from_file(&file)?;
                let listeners = Listeners::bind(&config, &file).await?;
                tracing::info!(version = VERSION, peer = %config.tls.own(), "starting");
                run(config, listeners, shutdown).await
            })
        },
    )
}
