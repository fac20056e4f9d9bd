//! The program `ipfs-connector`. Its code is in the library, so that it is compiled only once.

use std::process::ExitCode;

// Use jemalloc. glibc's allocator returns each large allocation to the system when it is freed, which makes reading
// files slower.
use pinfold_allocator as _;

fn main() -> ExitCode {
    ipfs_connector::main()
}
