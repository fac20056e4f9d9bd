//! `ctl files`: changes single files of the folder to which a name points.

mod log;
mod put;

use std::collections::HashSet;

use pinfold_client::Edit;
use pinfold_client::download::{ClusterBlocks, resolve};
use pinfold_common::Code;
use pinfold_common::model::names::{check_name, text};
use pinfold_proto::api::file_change::{Change, Destination, IfExists, Put, Remove, Transfer};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::named::ContentArg;
use crate::output;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Files {
    /// Upload files or folders into a name
    Put(put::Arguments),
    /// Copy from the same name, from another name, from a version such as photos@3/a.jpg, or from a CID
    Cp {
        #[arg(required = true, value_name = "SOURCE")]
        sources: Vec<String>,
        /// A name with a path. If that is a folder or ends with a slash, the sources go into it
        #[arg(value_name = "NAME/PATH")]
        target: Place,
        /// Copy even private content into a public name
        #[arg(long)]
        public: bool,
    },
    /// Move or rename within a name
    Mv {
        #[arg(required = true, value_name = "SOURCE")]
        sources: Vec<Place>,
        /// If this is a folder or ends with a slash, the sources go into it
        #[arg(value_name = "NAME/PATH")]
        target: Place,
    },
    /// Remove files or folders from a name. Its earlier versions keep them
    Rm {
        #[arg(required = true, value_name = "NAME/PATH")]
        paths: Vec<Place>,
        /// Also remove folders
        #[arg(short, long)]
        recursive: bool,
        /// Ignore paths that do not exist
        #[arg(short, long)]
        force: bool,
    },
    /// Make a folder with those above it, and the name if it is missing. A new name is private
    Mkdir {
        #[arg(value_name = "NAME[/PATH]")]
        path: Place,
        /// Make a new name public
        #[arg(long)]
        public: bool,
    },
    /// List the versions in which a file or folder has changed
    Log {
        #[arg(value_name = "NAME/PATH")]
        path: Place,
    },
}

/// A path within a name.
#[derive(Clone, Debug)]
pub struct Place {
    name: String,
    /// Empty for the top.
    path: String,
    /// Whether it was written with a slash at its end.
    is_folder: bool,
}

impl std::str::FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Place, String> {
        let whole = text.strip_suffix('/').unwrap_or(text);
        let (name, path) = whole.split_once('/').unwrap_or((whole, ""));
        if name.contains('@') {
            return Err("an earlier version cannot be changed; `ctl files cp` copies from it".to_owned());
        }
        check_name(name).map_err(|error| error.message)?;
        Ok(Place { name: name.to_owned(), path: path.to_owned(), is_folder: whole != text })
    }
}

impl Place {
    /// Where an entry with this name goes, if it is one of `count`.
    fn for_entry(&self, name: &[u8], count: usize) -> Outcome<Destination> {
        let to = Destination { if_exists: IfExists::Merge.into(), ..Destination::default() };
        if !self.is_folder && !self.path.is_empty() && count == 1 {
            let path = self.path.clone().into_bytes();
            return Ok(Destination { path, name_within: name.to_vec(), makes_parents: true, ..to });
        }
        if name.is_empty() {
            let why = format!("the source has no file name; write one, such as {}/notes.txt", self.name);
            return Err(Failure::local("reading the target", why));
        }
        let path = if self.path.is_empty() { name.to_vec() } else { [self.path.as_bytes(), b"/", name].concat() };
        Ok(Destination { path, makes_parents: true, ..to })
    }
}

fn last_part(path: &str) -> &[u8] {
    path.rsplit('/').find(|part| !part.is_empty()).unwrap_or_default().as_bytes()
}

/// Otherwise, one source would replace another.
fn check_distinct<'a>(paths: impl Iterator<Item = &'a str>) -> Outcome {
    let mut seen = HashSet::new();
    match paths.map(last_part).find(|name| !seen.insert(*name)) {
        Some(name) => {
            let why = format!("two sources are called {:?}", String::from_utf8_lossy(name));
            Err(Failure::local("reading the paths", why))
        }
        None => Ok(()),
    }
}

fn check_one_name(places: &[Place], name: &str, advice: &str) -> Outcome {
    match places.iter().find(|place| place.name != name) {
        Some(other) => {
            Err(Failure::local("reading the paths", format!("{} and {name} are two names; {advice}", other.name)))
        }
        None => Ok(()),
    }
}

pub async fn run(client: &Client, encoding: Encoding, command: Files) -> Outcome {
    let asks_for_public = matches!(command, Files::Mkdir { public: true, .. });
    let edit = match command {
        Files::Log { path } => return log::run(client, encoding, &path).await,
        Files::Put(arguments) => put::upload(client, encoding, &arguments).await.map_err(with_hint)?,
        Files::Cp { sources, target, public } => {
            let edit = copy(client, &sources, &target).await?;
            if public { edit.in_public() } else { edit }
        }
        Files::Mv { sources, target } => {
            check_one_name(&sources, &target.name, "use `ctl files cp`, and then `ctl files rm`")?;
            check_distinct(sources.iter().map(|source| source.path.as_str()))?;
            let mut edit = Edit::of(&target.name);
            for Place { path, .. } in &sources {
                let to = Some(target.for_entry(last_part(path), sources.len())?);
                edit = edit.with(Change::Move(Transfer { from: path.clone().into_bytes(), to }));
            }
            edit
        }
        Files::Rm { paths, recursive, force } => {
            let name = paths[0].name.clone();
            check_one_name(&paths, &name, "run one command for each")?;
            if paths.iter().any(|place| place.path.is_empty()) {
                return Err(Failure::local("reading the paths", format!("`ctl name rm {name}` removes a whole name")));
            }
            let remove =
                |place: Place| Remove { path: place.path.into_bytes(), is_recursive: recursive, may_be_missing: force };
            paths.into_iter().fold(Edit::of(name), |edit, place| edit.with(Change::Remove(remove(place))))
        }
        Files::Mkdir { path, public } => {
            let edit = Edit::of(path.name).creating_name().make_folder(path.path);
            if public { edit.in_public() } else { edit }
        }
    };

    let name = client.edit(edit).await.map_err(with_hint)?;
    if asks_for_public && name.private {
        output::note(format_args!("{0} stays private; `ctl name set {0} --public` changes that", name.name));
    }
    if encoding == Encoding::Json {
        return output::print_json(&text::to_json(&name));
    }
    let current = name.versions.first().cloned().unwrap_or_default();
    output::print(&format!("{} points to {} (version {})\n", name.name, text::cid(&current.cid), current.number))
}

async fn copy(client: &Client, sources: &[String], target: &Place) -> Outcome<Edit> {
    check_distinct(sources.iter().map(String::as_str))?;
    let mut edit = Edit::of(&target.name);
    for source in sources {
        let to = Some(target.for_entry(last_part(source), sources.len())?);
        if let Some(own) = source.parse::<Place>().ok().filter(|place| place.name == target.name) {
            edit = edit.with(Change::Copy(Transfer { from: own.path.into_bytes(), to }));
            continue;
        }
        let content: ContentArg = source.parse().map_err(|why: String| Failure::local("reading the source", why))?;
        let path = content.resolve(client).await?;
        // The peers fetch a CID that they lack.
        let cid =
            if path.segments.is_empty() { path.root } else { resolve(&ClusterBlocks::new(client), &path).await?.0.cid };
        edit = edit.with(Change::Put(Put { cid: cid.to_bytes(), to }));
    }
    Ok(edit)
}

fn with_hint(failure: Failure) -> Failure {
    let Failure::Api(mut error) = failure else { return failure };
    if error.code == Code::NotFound && error.message.contains("there is no name") {
        error.message.push_str("; `ctl files mkdir <name>` creates one");
    } else if error.code == Code::Rejected && error.message.ends_with("is a folder") {
        error.message.push_str("; `ctl files rm -r` removes one");
    }
    Failure::Api(error)
}
