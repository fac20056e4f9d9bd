//! `ctl debug bundle`: writes an archive with the information that a maintainer needs to diagnose a problem.
//!
//! The archive contains no secrets: [`Secrets`] removes them from every file. Information from services that are not
//! running is left out. Each part has a limited size and must be collected within a limited time.

mod contents;
mod secrets;

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use pinfold_common::files::PRIVATE;
use pinfold_common::time::Timestamp;
use serde_json::json;

use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::commands::config;
use crate::output;
use secrets::Secrets;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Debug {
    /// Write an archive with versions, settings, logs, metrics and the findings of `ctl doctor`, without secrets.
    ///
    /// Also works while the peer is stopped. Prints a list of the files in the archive.
    Bundle(Bundle),
}

#[derive(Clone, Debug, clap::Args)]
pub struct Bundle {
    /// File to write [default: pinfold-debug-<time>.tar.gz in the current folder]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// A file of the archive, or the reason why it is missing.
pub struct Item {
    name: String,
    content: Result<String, String>,
}

impl Item {
    fn new(name: impl Into<String>, content: Result<String, impl ToString>) -> Item {
        Item { name: name.into(), content: content.map_err(|error| error.to_string()) }
    }
}

pub async fn bundle(global: &Global, arguments: Bundle) -> Outcome {
    let args = config::args(global);
    let folder = config::folder(global)?;
    if !folder.is_dir() {
        let message = format!("{} does not exist; specify the folder of the peer with --config", folder.display());
        return Err(Failure::local("collecting debug information", message));
    }
    let created = Timestamp::now().truncated().to_string().replace(':', "-");
    let name = format!("pinfold-debug-{created}");
    let path = arguments.output.unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    let secrets = Secrets::of_peer(&folder, global);
    let mut items = contents::collect(&args, &folder).await;
    for item in &mut items {
        match &mut item.content {
            Ok(text) | Err(text) => *text = secrets.hide(text),
        }
    }
    items.insert(0, Item::new("README.txt", Ok::<_, String>(table_of_contents(&items))));
    write(&path, &name, &items).map_err(|error| Failure::local(format!("writing {}", path.display()), error))?;
    show(global.encoding(), &path, &items)
}

fn table_of_contents(items: &[Item]) -> String {
    let mut text = "Debug information of a Pinfold peer, collected by `ctl debug bundle`.\n\n\
                    Secrets, passwords, tokens and private keys were removed. The files contain names and addresses of \
                    peers, names of users, and CIDs.\n\n"
        .to_owned();
    for item in items {
        text.push_str(&match &item.content {
            Ok(content) => format!("{:<34} {}\n", item.name, output::size_text(content.len() as u64)),
            Err(reason) => format!("{:<34} missing: {}\n", item.name, output::one_line(reason)),
        });
    }
    text
}

/// Writes a compressed archive that only its owner can read. An existing file is not replaced.
fn write(path: &Path, folder: &str, items: &[Item]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path)?;
    let written = write_items(&file, folder, items).and_then(|()| file.sync_all());
    if written.is_err() {
        // Report only the first error.
        let _ = std::fs::remove_file(path);
    }
    written
}

fn write_items(file: &File, folder: &str, items: &[Item]) -> io::Result<()> {
    let modified = u64::try_from(Timestamp::now().seconds).unwrap_or(0);
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for item in items {
        let Ok(content) = &item.content else { continue };
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(PRIVATE);
        header.set_mtime(modified);
        archive.append_data(&mut header, format!("{folder}/{}", item.name), content.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()
}

fn show(encoding: Encoding, path: &Path, items: &[Item]) -> Outcome {
    if encoding == Encoding::Json {
        let files: Vec<_> = items
            .iter()
            .map(|item| match &item.content {
                Ok(content) => json!({"name": item.name, "size_bytes": content.len()}),
                Err(reason) => json!({"name": item.name, "missing": reason}),
            })
            .collect();
        return output::print_json(&json!({"path": path, "files": files}));
    }
    if let Some(Item { content: Ok(text), .. }) = items.first() {
        output::print(text)?;
    }
    output::print(&format!("\nWritten to {}. Look at the files before you publish them.\n", path.display()))
}
