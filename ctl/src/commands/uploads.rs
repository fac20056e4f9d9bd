//! The commands `ctl uploads …`.

use std::time::Duration;

use pinfold_common::ids::{cid_from_bytes, peer_from_bytes};
use pinfold_common::model::phrases::user_name;
use pinfold_common::model::reservation::{State, charged_bytes, id_text, is_kept, label, parse_id};
use pinfold_common::time::Timestamp;
use pinfold_proto::api::CreateUploadLinkRequest;
use pinfold_proto::types::Reservation;
use serde_json::json;

use super::pin::options::PinOptions;
use super::pin::{options, user_allocations};
use super::unfinished::{cancel, list};
use crate::cli::{self, Encoding};
use crate::client::{Client, Outcome};
use crate::output::{self, one_line, size_text};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Uploads {
    /// List large uploads that are running, interrupted ones, and finished ones without a pin. Administrators see those of
    /// all users
    Ls,
    /// Cancel uploads, and free their space. The content of a finished one is given up. Pins do not change
    Rm {
        /// As shown by `ctl uploads ls`
        #[arg(value_name = "ID", required = true, value_parser = parse_id)]
        ids: Vec<u64>,
    },
    /// Create a link with which somebody else, such as a web page, can make one upload in your name
    Link(Box<Link>),
}

#[derive(Clone, Debug, clap::Args)]
pub struct Link {
    /// Maximum size of the upload, such as 20MB
    #[arg(long, value_parser = cli::size, value_name = "SIZE")]
    max_size: u64,
    /// Time in which the upload must begin; at most 7d
    #[arg(long, value_parser = cli::duration, default_value = "1h", value_name = "DURATION")]
    lifetime: Duration,
    /// URL at which the holder reaches the REST API of any peer. Without it, only the path of the link is printed
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Put the uploaded files into a folder. Otherwise, the upload must be one file or one folder
    #[arg(short, long)]
    wrap_with_directory: bool,
    /// Version of the CID
    #[arg(long, default_value_t = 0, value_name = "0|1")]
    cid_version: u32,
    #[command(flatten)]
    options: PinOptions,
}

pub async fn run(client: &Client, encoding: Encoding, command: Uploads) -> Outcome {
    match command {
        Uploads::Ls => ls(client, encoding).await,
        Uploads::Link(arguments) => link(client, encoding, *arguments).await,
        Uploads::Rm { ids } => {
            for id in ids {
                cancel(client, id).await?;
            }
            Ok(())
        }
    }
}

async fn link(client: &Client, encoding: Encoding, arguments: Link) -> Outcome {
    arguments.options.privacy.check(client).await?;
    let request = CreateUploadLinkRequest {
        max_bytes: arguments.max_size,
        lifetime_seconds: arguments.lifetime.as_secs().max(1),
        pin: Some(options(&arguments.options)?),
        user_allocations: user_allocations(client, &arguments.options).await?,
        wrap_with_directory: arguments.wrap_with_directory,
        cid_version: arguments.cid_version,
    };
    let link = client.add().create_upload_link(request).await?.into_inner();
    let url = arguments.url.map(|base| format!("{}{}", base.trim_end_matches('/'), link.path));
    let expire_at = Timestamp::from_seconds(link.expire_at_seconds);
    match encoding {
        Encoding::Json => output::print_json(&json!({ "path": link.path, "url": url, "expire_at": expire_at })),
        Encoding::Text => output::print(&format!("{}\n", url.unwrap_or(link.path))),
    }
}

async fn ls(client: &Client, encoding: Encoding) -> Outcome {
    let mut table = output::List::new(encoding, &["ID", "OWNER", "STATE", "RESERVED", "CONTENT", "BEGAN", "EXPIRES"]);
    let mut is_empty = true;
    let add = |upload: Reservation| {
        let upload = &upload;
        is_empty = false;
        let id = id_text(upload.id);
        let state = State::of(upload, Timestamp::now().seconds).name();
        let began = Timestamp::from_seconds(upload.started_seconds);
        let expires =
            if is_kept(upload) { Timestamp::default() } else { Timestamp::from_seconds(upload.expire_at_seconds) };
        let expiry = if is_kept(upload) { "never".to_owned() } else { expires.to_string() };
        let roots: Vec<String> =
            upload.roots.iter().flat_map(|root| cid_from_bytes(root)).map(|cid| cid.to_string()).collect();
        let peers = upload.copies.iter().flat_map(|copy| peer_from_bytes(&copy.peer_id));
        let peers: Vec<String> = peers.map(|peer| peer.to_string()).collect();
        let size = size_text(charged_bytes(upload));
        let texts = [&id, user_name(&upload.owner), state, &size, label(upload), &began.to_string(), &expiry];
        let cells = || Ok(texts.iter().map(|text| (*text).into()).collect());
        table.add(cells, || match encoding {
            Encoding::Json => output::print_json(&json!({
                "id": id, "owner": upload.owner, "state": state, "reserved": charged_bytes(upload),
                "description": upload.description, "name": upload.name, "began": began, "expires": expires,
                "kept": is_kept(upload), "roots": roots, "peers": peers, "private": upload.private,
            })),
            Encoding::Text => output::print(&(one_line(&texts.join(" | ")) + "\n")),
        })
    };
    list(client, add).await?;
    if is_empty && encoding == Encoding::Text {
        output::note("there are no unfinished uploads, and none without a pin");
        return Ok(());
    }
    table.finish()
}
