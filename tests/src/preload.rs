//! Services that run with a small library in place of some functions of the C library.

use std::path::Path;
use std::process::Command;

use crate::cluster::programs;
use crate::process::{run, wrap};

/// Compiles `code`, and fills `folder` with wrappers that start the services with it. `variable` is an assignment for
/// their environment, which the shell expands.
pub fn into_services(folder: &Path, code: &str, variable: &str) {
    let source = folder.join("preload.c");
    let library = folder.join("preload.so");
    std::fs::write(&source, code).expect("the folder is writable");
    run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]));

    let prefix = format!("exec env {variable} LD_PRELOAD={}", library.display());
    for name in ["consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"] {
        let program = programs().path(name).expect("the service is built");
        wrap(folder, &program, &prefix).expect("the folder is writable");
    }
}
