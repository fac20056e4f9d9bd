//! Reports that a test, or a part of it, cannot run on this machine.

use std::fs::File;
use std::io::Write as _;

/// Environment variable with the path of the file in which the runner expects what a test lacks, one item per line.
const SKIPPED: &str = "PINFOLD_SKIPPED";

/// Marks the running test as skipped. `missing` is a program or a permission.
///
/// Without the runner, the test fails instead, because Cargo would count it as passed.
pub fn lacks(missing: &str) {
    let Some(path) = std::env::var_os(SKIPPED) else {
        panic!("this test needs {missing}; `make test-full` skips the tests that cannot run on this machine");
    };
    let file = File::options().create(true).append(true).open(&path);
    let written = file.and_then(|mut file| writeln!(file, "{missing}"));
    written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}
