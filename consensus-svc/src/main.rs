//! The program `consensus-svc`. Its code is in the library, so that it is compiled only once.

use std::process::ExitCode;

// With many concurrent clients, the service handles about 10% more requests with jemalloc than with glibc's allocator.
use pinfold_allocator as _;

fn main() -> ExitCode {
    consensus_svc::main()
}
