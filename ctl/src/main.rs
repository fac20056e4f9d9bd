//! The program `ctl`. Its code is in the library, so that it is compiled only once.

use std::process::ExitCode;

fn main() -> ExitCode {
    ctl::main()
}
