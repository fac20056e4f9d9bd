//! The program `ctl`: parses the arguments and runs one command. If it is started through a link named
//! `ipfs-cluster-ctl` or `ipfs-cluster-service`, it behaves like that program.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::commands::{self, Cli, original};

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    match original::Program::of(arguments.first()) {
        Some(original::Program::Service) => original::run_service(&arguments),
        Some(original::Program::Ctl) => block_on(original::run_ctl(&arguments)),
        None => match Cli::parse_arguments(arguments) {
            Ok(cli) => {
                commands::prepare_process(&cli);
                block_on(commands::run(cli))
            }
            Err(error) => {
                let _ = error.print();
                ExitCode::from(if error.use_stderr() { 1 } else { 0 })
            }
        },
    }
}

/// Runs a command that returns an exit code.
fn block_on(command: impl Future<Output = u8>) -> ExitCode {
    match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => {
            let code = runtime.block_on(command);
            runtime.shutdown_timeout(std::time::Duration::from_secs(1));
            ExitCode::from(code)
        }
        Err(error) => {
            eprintln!("error starting the runtime: {error}");
            ExitCode::from(1)
        }
    }
}
