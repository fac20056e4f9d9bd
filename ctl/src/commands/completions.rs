//! `ctl completions` and `ctl man-pages`: generate shell completions and man pages from the definition of the command
//! line.

use std::path::Path;

use clap_complete::Shell;

use crate::client::{Failure, Outcome};
use crate::commands::program::Cli;
use crate::output;

pub fn print(shell: Shell) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::definition(), "ctl", &mut script);
    output::print(&String::from_utf8_lossy(&script))
}

pub fn write_man_pages(folder: &Path) -> Outcome {
    let written = std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::definition(), folder));
    written.map_err(|error| Failure::local(format!("writing man pages to {}", folder.display()), error))
}
