//! `ctl share <name>`: publishes a list of pins for mirrors.

use pinfold_common::Code;
use pinfold_common::model::names::text;
use pinfold_common::model::pin_filter::Condition;
use pinfold_proto::api::{NameRequest, PeersRequest};
use pinfold_proto::types::{ConfigureName, Sharing};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Share {
    /// Name of the list. If it exists, it gets the new filters and keeps its link
    pub name: String,
    /// List only pins with name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where * stands for any
    /// text; repeatable
    #[arg(long, value_name = "CONDITION", value_parser = checked)]
    pub filter: Vec<String>,
    /// List the names of the pins too, so that `ctl import mirror` can bring them back. Everybody can read them
    #[arg(long)]
    pub with_names: bool,
    /// Replace the list of an imported key or a restored share, even if the cluster lacks pins of it. Keeps the present filters, unless
    /// others are given, and --with-names
    #[arg(long)]
    pub force: bool,
}

fn checked(text: &str) -> Result<String, String> {
    text.parse::<Condition>().map(|_| text.to_owned())
}

/// The settings of the share with this name, or the defaults if there is none.
async fn present(client: &Client, name: &str) -> Outcome<Sharing> {
    match client.names().get(NameRequest { name: name.to_owned() }).await.map_err(Failure::from) {
        Ok(name) => Ok(name.into_inner().sharing.unwrap_or_default()),
        Err(Failure::Api(error)) if error.code == Code::NotFound => Ok(Sharing::default()),
        Err(failure) => Err(failure),
    }
}

pub async fn run(client: &Client, encoding: Encoding, mut arguments: Share) -> Outcome {
    // Whoever only adds --force to go on does not mean to publish all pins.
    if arguments.force {
        let present = present(client, &arguments.name).await?;
        arguments.with_names |= present.with_names;
        if arguments.filter.is_empty() {
            arguments.filter = present.filters;
        }
    }
    let request = ConfigureName {
        name: arguments.name,
        sharing: Some(Sharing { filters: arguments.filter, with_names: arguments.with_names, ..Sharing::default() }),
        replace_list: arguments.force,
        ..ConfigureName::default()
    };
    let name = client.names().configure(request).await?.into_inner();
    let sharing = name.sharing.clone().unwrap_or_default();
    if sharing.is_taking_over {
        output::note(format_args!(
            "the link keeps its old list until the cluster has every pin of it; see `ctl name history {}`",
            name.name
        ));
    }
    let link = text::link(&name).unwrap_or_default();
    match encoding {
        Encoding::Json => output::print_json(&text::to_json(&name))?,
        Encoding::Text => output::print(&format!("{link}\n"))?,
    }
    let mut peers = client.cluster().peers(PeersRequest {}).await?.into_inner();
    while let Some(peer) = peers.message().await? {
        if peer.ipfs.is_some_and(|ipfs| ipfs.public) {
            output::note(format_args!("volunteers run: ctl mirror {link} --space 200GB"));
            return Ok(());
        }
    }
    output::note(
        "warning: mirrors cannot find the list until a peer has an embedded node with ipfs.embedded.network set to public",
    );
    Ok(())
}
