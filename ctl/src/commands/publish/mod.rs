//! `ctl publish <name> <content>`: points a name to a new version.

mod losses;

use std::path::{Path, PathBuf};

use pinfold_client::upload::{LocalVersion, Publication, Reading, Recipe, Selection, WELL_KNOWN, Walk};
use pinfold_common::model::names::{check_name, is_site_with, text};
use pinfold_common::{Cid, Code, Error};
use pinfold_proto::api::AddOptions;
use pinfold_proto::types::{Name, PublishName, Shape};
use tonic::Response;

use super::gateway;
use super::name::condition;
use super::name::settings::Settings;
use super::name::show::warn;
use super::name::waiting::Waiting;
use super::pin::bulk::retrying;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::named::PinArg;
use crate::{output, progress};

#[derive(Clone, Debug, clap::Args)]
pub struct Publish {
    /// Lower-case letters, digits and dashes. The name is created if it does not exist
    pub name: String,
    /// A folder, a file, a CAR file, a CID, or a version such as letters@3
    pub content: PathBuf,
    /// Fail unless the name points to this CID; `none` if it must have no version yet
    #[arg(long, value_name = "CID")]
    pub if_current: Option<String>,
    /// Note for the history, such as the commit
    #[arg(short, long, value_name = "TEXT")]
    pub message: Option<String>,
    /// Store the version and print its address, but do not move the name. `ctl name promote` does that
    #[arg(long)]
    pub preview: bool,
    /// Publish a folder without files, even if it is a site, or another directory than in the last run. Also publish a
    /// site whose `_headers` asks for a password
    #[arg(long)]
    pub force: bool,
    /// How to read a file [default: car if its name ends in .car]
    #[arg(long, value_parser = ["unixfs", "car"])]
    pub format: Option<String>,
    /// Include files whose names begin with a dot. A site always includes .well-known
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
    /// Forget the last run, and read all files. This repairs damaged copies too
    #[arg(long)]
    pub rehash: bool,
    #[command(flatten)]
    pub settings: Settings,
    #[command(flatten)]
    pub waiting: Waiting,
}

/// How a folder is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Site,
    Plain,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Publish) -> Outcome {
    let Publish { preserve_mtime, preserve_mode, .. } = arguments;
    let profile = arguments.profile.clone();
    let shape = Shape { profile: profile.clone(), preserve_mode, preserve_mtime };
    let recipe = Recipe::of(&AddOptions { preserve_mtime, preserve_mode, profile, ..AddOptions::default() })?;
    check_name(&arguments.name).map_err(|error| Failure::local("reading the name", error))?;
    let request = PublishName {
        name: arguments.name.clone(),
        if_current: condition(arguments.if_current.as_deref())?,
        settings: (arguments.settings != Settings::default()).then(|| arguments.settings.for_version()),
        message: arguments.message.clone().unwrap_or_default(),
        preview: arguments.preview,
        force: arguments.force,
        cid: stored_content(client, &arguments.content).await?.map(|cid| cid.to_bytes()).unwrap_or_default(),
        ..PublishName::default()
    };

    let privacy = arguments.settings.privacy;
    privacy.check(client).await?;
    let before = privacy.name_now(client, &request.name).await;
    let prepared = retrying(|| async { client.names().prepare(request.clone()).await }).await?.into_inner();
    let published = if request.cid.is_empty() {
        let request = PublishName { shape: (!is_car(&arguments)).then_some(shape), ..request };
        let is_site = is_site_with(&prepared, request.settings.as_ref());
        send(client, encoding, &arguments, recipe, request, if is_site { Kind::Site } else { Kind::Plain }).await
    } else {
        client.names().publish(request).await.map(Response::into_inner).map_err(Failure::from)
    };
    let mut name = published.map_err(|failure| with_hint_on_previews(failure, &prepared))?;
    name.warnings.extend(losses::warnings(client, &name).await);
    if privacy.private || (prepared.versions.is_empty() && !privacy.public) {
        privacy.report_on_name(client, &name, &before).await?;
    }
    if arguments.preview {
        return report_preview(client, encoding, &name).await;
    }
    let label = name.name.clone();
    arguments.waiting.report(client, encoding, name).await?;
    // A name becomes public only when it moves.
    if privacy.public && before.private {
        privacy.report_on_name(client, &privacy.name_now(client, &label).await, &before).await?;
    }
    Ok(())
}

/// Returns the CID that the argument stands for, or `None` if it is a file or a folder.
async fn stored_content(client: &Client, path: &Path) -> Outcome<Option<Cid>> {
    if path.exists() {
        return Ok(None);
    }
    let unknown =
        || Failure::local(format!("reading {}", path.display()), "this is neither a file, a folder nor a CID");
    // A folder that a build has failed to make must not be taken for the name of other content.
    match path.to_string_lossy().parse::<PinArg>().map_err(|_| unknown())? {
        PinArg::Name(_) if !path.to_string_lossy().contains('@') => Err(unknown()),
        named => named.to_read(client).await.map(Some),
    }
}

fn is_car(arguments: &Publish) -> bool {
    let path = &arguments.content;
    let has_suffix = path.is_file() && path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("car"));
    arguments.format.as_ref().map_or(has_suffix, |format| format == "car")
}

fn with_hint_on_previews(failure: Failure, name: &Name) -> Failure {
    match failure {
        Failure::Api(error) if error.code == Code::OverQuota && !name.previews.is_empty() => {
            let hint = format!("previews count too, and `ctl name set {} --remove-previews` unpins them", name.name);
            Failure::Api(Error::new(error.code, format!("{}; {hint}", error.message)))
        }
        other => other,
    }
}

async fn send(
    client: &Client,
    encoding: Encoding,
    arguments: &Publish,
    recipe: Recipe,
    request: PublishName,
    kind: Kind,
) -> Outcome<Name> {
    let path = arguments.content.clone();
    let walk =
        Walk::new(&Selection { hidden: arguments.hidden, ignore: arguments.ignore.clone(), ..Selection::default() })?;
    let walk = if kind == Kind::Site && path.is_dir() { walk.for_site(&path)? } else { walk };
    let loses_well_known = kind == Kind::Plain && !arguments.hidden && path.join(WELL_KNOWN).exists();

    let reading = if arguments.rehash { Reading::All } else { Reading::Changed };
    let version = LocalVersion { path, recipe: (!is_car(arguments)).then_some(recipe), walk, reading };
    let publication = Publication::new(request, version)?;
    let bar = progress::bytes(encoding, publication.total_bytes());
    let published = publication.run(&mut client.clone(), progress::shown_in(&bar)).await;
    bar.finish_and_clear();
    let (mut name, summary) = published?;
    if let Some(text) = summary.text().filter(|_| encoding == Encoding::Text || summary.left_out.is_surprising()) {
        output::note(text);
    }
    name.warnings.extend(summary.left_out.warnings());
    if loses_well_known {
        name.warnings.insert(0, format!("{WELL_KNOWN} is left out; --site includes it"));
    }
    Ok(name)
}

async fn report_preview(client: &Client, encoding: Encoding, name: &Name) -> Outcome {
    warn(&name.warnings);
    let preview =
        name.previews.first().ok_or_else(|| Failure::local("reading the answer", "the preview is missing"))?;
    let cid = text::cid(&preview.cid);
    let address = match gateway::url(client).await.filter(|_| !name.private) {
        Some(gateway) => text::preview_url(name, &preview.cid, &gateway, gateway::has_subdomains(&gateway).await),
        None => format!("ipfs://{cid}/"),
    };
    if encoding == Encoding::Json {
        let mut json = text::to_json(name);
        json["preview"] = serde_json::json!({ "cid": cid, "url": address });
        return output::print_json(&json);
    }
    output::print(&format!("{address}\n"))?;
    output::note(format_args!("{0} has not moved; to publish this, run: ctl name promote {0} {cid}", name.name));
    Ok(())
}
