//! The program `api-gateway`. Its code is in the library, so that it is compiled only once.

use std::process::ExitCode;

// Unlike glibc's allocator, jemalloc returns the memory of finished uploads to the system.
use pinfold_allocator as _;

fn main() -> ExitCode {
    api_gateway::main()
}
