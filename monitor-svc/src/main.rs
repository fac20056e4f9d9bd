//! The program `monitor-svc`. Its code is in the library, so that it is compiled only once.

use std::process::ExitCode;

fn main() -> ExitCode {
    monitor_svc::main()
}
