//! `ctl files put`: uploads content without a pin, so that an edit can link it.

use std::path::{Path, PathBuf};

use pinfold_client::Edit;
use pinfold_client::upload::{Input, Selection, Upload};

use pinfold_proto::api::file_change::{Change, Put};

use super::Place;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::{output, progress};

#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Files or folders; - for standard input
    #[arg(required = true, value_name = "FILE")]
    sources: Vec<PathBuf>,
    /// A name with a path. If that is a folder or ends with a slash, the files go into it
    #[arg(value_name = "NAME/PATH")]
    target: Place,
    /// Also upload folders. Their files join those of an existing folder
    #[arg(short, long)]
    recursive: bool,
    /// Include files whose names begin with a dot
    #[arg(short = 'H', long)]
    hidden: bool,
    /// Leave out the files that match this rule, as in .gitignore; repeatable
    #[arg(long, value_name = "RULE")]
    ignore: Vec<String>,
    /// Put files into a public name even if their CIDs are private elsewhere
    #[arg(long)]
    public: bool,
}

/// Returns the edit that puts the uploaded content in its place.
pub async fn upload(client: &Client, encoding: Encoding, arguments: &Arguments) -> Outcome<Edit> {
    let Arguments { sources, target, .. } = arguments;
    let inputs: Vec<Input> = sources.iter().map(|path| input(path, arguments.recursive)).collect::<Outcome<_>>()?;
    let mut to = target.for_entry(inputs[0].name(), inputs.len())?;
    let mut options = client.options_for_edit(&target.name).await?;
    // Several files go as one folder, which joins the target.
    if inputs.len() > 1 {
        if inputs.iter().any(|input| input.name().is_empty()) {
            return Err(Failure::local("reading the files", "standard input must be the only source"));
        }
        options.wrap_with_directory = true;
        to.path = target.path.clone().into_bytes();
    }

    let selection = Selection { hidden: arguments.hidden, ignore: arguments.ignore.clone(), ..Selection::default() };
    let upload = Upload::new(inputs, &selection, options)?;
    let bar = progress::bytes(encoding, upload.total_bytes());
    let added = upload.with_progress(progress::shown_in(&bar)).run(&mut client.clone()).await;
    bar.finish_and_clear();
    let added = added?;
    if let Some(text) = added.summary.text().filter(|_| encoding == Encoding::Text) {
        output::note(text);
    }
    let edit = Edit::of(&target.name).with(Change::Put(Put { cid: added.root.to_bytes(), to: Some(to) }));
    Ok(if arguments.public { edit.in_public() } else { edit })
}

fn input(path: &Path, is_recursive: bool) -> Outcome<Input> {
    if path == Path::new("-") {
        return Ok(Input::Stdin { name: String::new() });
    }
    if path.is_dir() && !is_recursive {
        return Err(Failure::local(format!("reading {}", path.display()), "this is a folder; add -r"));
    }
    Input::path(path)
}
