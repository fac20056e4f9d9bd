//! `ctl publish <name> <content>`: points a name to a new version.

mod blocks;
mod upload;

use std::path::PathBuf;

use pinfold_common::content_address::to_cid;
use pinfold_common::names::{check_name, parse_condition};
use pinfold_proto::types::PublishName;

use self::upload::LocalVersion;
use super::add::arguments::Files;
use super::add::folders::Walk;
use super::name::settings::Settings;
use super::name::waiting::Waiting;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, size_text};

#[derive(Clone, Debug, clap::Args)]
pub struct Publish {
    /// Lower-case letters, digits and dashes. The name is created if it does not exist
    pub name: String,
    /// A folder, a file, a CAR file or a CID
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
    #[command(flatten)]
    pub settings: Settings,
    #[command(flatten)]
    pub waiting: Waiting,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Publish) -> Outcome {
    let Publish { name, content: path, if_current, format, hidden, ignore, settings, waiting } = arguments;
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
            |_| Failure::local(format!("reading {}", path.display()), "this is neither a file, a folder nor a CID");
        Some(to_cid(&path.to_string_lossy()).map_err(unknown)?)
    };

    if settings != Settings::default() {
        client.names().configure(settings.request(&name)).await?;
    }
    let request = PublishName { name, cid: cid.map(|cid| cid.to_bytes()).unwrap_or_default(), if_current };
    if cid.is_some() {
        let name = client.names().publish(request).await?.into_inner();
        return waiting.report(client, encoding, name).await;
    }

    let has_suffix = path.is_file() && path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("car"));
    let walk = Walk::new(&Files { hidden, ignore, ..Files::default() })?;
    let version = LocalVersion { path, is_car: format.map_or(has_suffix, |format| format == "car"), walk };
    let (name, sent) = upload::run(client, encoding, request, version).await?;
    if encoding == Encoding::Text {
        output::note(format_args!("sent {}", size_text(sent)));
    }
    waiting.report(client, encoding, name).await
}
