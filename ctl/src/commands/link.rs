//! `ctl link`: lets somebody without an account read one file or one folder.

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::create_download_link_request::Top;
use pinfold_proto::api::{CreateDownloadLinkRequest, EndLinksRequest};
use serde_json::json;

use super::pin::expire_at;
use super::pin::options::Expiry;
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::named::{ContentArg, Meaning};
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Link {
    /// A name, the label of a pin or the CID of a pin, with an optional path: photos/2026
    #[arg(value_name = "NAME|CID[/PATH]", required_unless_present = "end_all")]
    content: Option<ContentArg>,
    /// End the link after this time, such as 12h or 30d, or after a date; at most 366 days
    #[arg(long, value_name = "DURATION", default_value = "7d")]
    expire_in: Expiry,
    /// URL at which the holder reaches the REST API of any peer [default: that of the contacted peer]
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// End all download links and upload links that you have made
    #[arg(long, conflicts_with_all = ["content", "expire_in", "url"])]
    end_all: bool,
    /// With --end-all: end the links of this user; only for administrators
    #[arg(long, requires = "end_all")]
    user: Option<String>,
}

pub async fn run(global: &Global, arguments: Link) -> Outcome {
    let client = &global.connect().await?;
    let Some(content) = &arguments.content else {
        client.content().end_links(EndLinksRequest { user: arguments.user }).await?;
        output::note("all earlier links have ended");
        return Ok(());
    };

    let (path, meaning) = content.resolve_with_meaning(client).await?;
    let top = match (meaning, content.first_part()) {
        (Meaning::OwnName | Meaning::ForeignName, Some(name)) if !name.contains('@') => Top::Name(name.to_owned()),
        _ => Top::Cid(path.root.to_bytes()),
    };
    let is_to_name = matches!(top, Top::Name(_));
    let request = CreateDownloadLinkRequest {
        top: Some(top),
        path: path.segments.into_iter().map(String::into_bytes).collect(),
        lifetime_seconds: lifetime_seconds(arguments.expire_in)?,
    };
    let link = client.content().create_download_link(request).await?.into_inner();

    let base = match &arguments.url {
        Some(url) => url.clone(),
        None => global.api_url(client).await?,
    };
    let url = format!("{}{}", base.trim_end_matches('/'), link.path);
    let expire_at = Timestamp::from_seconds(link.expire_at_seconds);
    if global.encoding() == Encoding::Json {
        let cid = cid_from_bytes(&link.cid)?.to_string();
        return output::print_json(&json!({ "path": link.path, "url": url, "expire_at": expire_at, "cid": cid }));
    }

    output::print(&format!("{url}\n"))?;
    output::note(format_args!("everybody who has this link can read until {expire_at}; `ctl link --end-all` ends it"));
    if is_to_name {
        output::note("it ends earlier if this content changes and the name no longer keeps the present version");
    }
    if arguments.url.is_none() && ["//127.", "//localhost", "//[::1]"].iter().any(|host| base.contains(host)) {
        output::note("this address works only on this machine; name another with --url");
    }
    Ok(())
}

fn lifetime_seconds(expiry: Expiry) -> Outcome<u64> {
    let end = expire_at(expiry)?;
    match u64::try_from(end.seconds - Timestamp::now().seconds) {
        Ok(seconds @ 1..) => Ok(seconds),
        Ok(0) | Err(_) => Err(Failure::local("reading --expire-in", "a link must end within the next 366 days")),
    }
}
