//! `ctl publish <name> <content>`: points a name to a new version.

mod upload;

use std::path::PathBuf;

use pinfold_common::names::{check_name, parse_condition};
use pinfold_proto::api::AddOptions;
use pinfold_proto::types::PublishName;

use self::upload::LocalVersion;
use super::add::arguments::Files;
use super::add::content::Reading;
use super::add::folders::Walk;
use super::add::recipe::Recipe;
use super::name::settings::Settings;
use super::name::waiting::Waiting;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::named::PinArg;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Publish {
    /// Lower-case letters, digits and dashes. The name is created if it does not exist
    pub name: String,
    /// A folder, a file, a CAR file, a CID, or a version such as letters@3
    pub content: PathBuf,
    /// Fail unless the name points to this CID; `none` if it must have no version yet
    #[arg(long, value_name = "CID")]
    pub if_current: Option<String>,
    /// How to read a file [default: car if its name ends in .car]
    #[arg(long, value_parser = ["unixfs", "car"])]
    pub format: Option<String>,
    /// Include files whose names begin with a dot, such as .well-known
    #[arg(short = 'H', long)]
    pub hidden: bool,
    /// Leave out the files that match this rule, as in .gitignore; repeatable
    #[arg(long, value_name = "RULE")]
    pub ignore: Vec<String>,
    /// Store the modification times of files, folders and symlinks
    #[arg(long)]
    pub preserve_mtime: bool,
    /// Store the permissions of files and folders
    #[arg(long)]
    pub preserve_mode: bool,
    /// How files become blocks. With unixfs-v0-2015, a version shares its blocks with what `ctl add` has stored
    #[arg(long, default_value = "unixfs-v1-2025")]
    pub profile: String,
    /// Also read the files whose size and times have not changed since the last run. This repairs damaged copies too
    #[arg(long)]
    pub rehash: bool,
    #[command(flatten)]
    pub settings: Settings,
    #[command(flatten)]
    pub waiting: Waiting,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Publish) -> Outcome {
    let Publish { name, content: path, if_current, format, hidden, ignore, settings, waiting, .. } = arguments;
    let Publish { preserve_mtime, preserve_mode, profile, rehash, .. } = arguments;
    let recipe = Recipe::of(&AddOptions { preserve_mtime, preserve_mode, profile, ..AddOptions::default() })?;
    check_name(&name).map_err(|error| Failure::local("reading the name", error))?;
    let if_current = if_current
        .as_deref()
        .map(parse_condition)
        .transpose()
        .map_err(|error| Failure::local("reading --if-current", error))?;
    let cid = if path.exists() {
        None
    } else {
        let unknown =
            || Failure::local(format!("reading {}", path.display()), "this is neither a file, a folder nor a CID");
        // A folder that a build has failed to make must not be taken for the name of other content.
        match path.to_string_lossy().parse::<PinArg>().map_err(|_| unknown())? {
            PinArg::Name(_) if !path.to_string_lossy().contains('@') => return Err(unknown()),
            named => Some(named.to_read(client).await?),
        }
    };

    if settings != Settings::default() {
        client.names().configure(settings.request(&name)).await?;
    }
    let request = PublishName {
        name,
        cid: cid.map(|cid| cid.to_bytes()).unwrap_or_default(),
        if_current,
        ..PublishName::default()
    };
    if cid.is_some() {
        let name = client.names().publish(request).await?.into_inner();
        return waiting.report(client, encoding, name).await;
    }

    let has_suffix = path.is_file() && path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("car"));
    let walk = Walk::new(&Files { hidden, ignore, ..Files::default() })?;
    let is_car = format.map_or(has_suffix, |format| format == "car");
    let reading = if rehash { Reading::All } else { Reading::Changed };
    let version = LocalVersion { path, recipe: (!is_car).then_some(recipe), walk, reading };
    let client = &mut client.clone();
    let (name, summary) = upload::run(client, encoding, request, version).await?;
    if let Some(text) = summary.text().filter(|_| encoding == Encoding::Text || summary.left_out.is_surprising()) {
        output::note(text);
    }
    waiting.report(client, encoding, name).await
}
