//! `ctl pin follow`: keeps whatever somebody else's name points to.

use std::time::{Duration, Instant};

use pinfold_common::model::names::{name_for, parse_followed};
use pinfold_proto::api::NameRequest;
use pinfold_proto::types::{ConfigureName, Following};

use crate::cli::{self, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::commands::name::settings::{Settings, seconds};
use crate::commands::name::show::describe;
use crate::output;

/// The command waits this long for the first look-up, so that a typing error shows at once.
const FIRST_CHECK_DEADLINE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, clap::Args)]
pub struct PinFollow {
    /// /ipns/<key or domain>
    pub path: String,
    /// What to call it in this cluster [default: the key, or the domain with dashes]
    #[arg(short, long)]
    pub name: Option<String>,
    /// Refuse versions that are larger than this, such as 10GB
    #[arg(long, value_name = "SIZE", value_parser = cli::size)]
    pub max_size: Option<u64>,
    /// Time between two look-ups [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub interval: Option<u32>,
    #[command(flatten)]
    pub settings: Settings,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinFollow) -> Outcome {
    let path = parse_followed(&arguments.path).map_err(|error| Failure::local("reading the name", error))?;
    arguments.settings.privacy.check(client).await?;
    let label = arguments.name.unwrap_or_else(|| name_for(&path));
    let existing = client.names().get(NameRequest { name: label.clone() }).await.ok();
    let old = existing.and_then(|name| name.into_inner().following).unwrap_or_default();
    let following = Following {
        path,
        max_size_bytes: arguments.max_size.unwrap_or(old.max_size_bytes),
        interval_seconds: arguments.interval.unwrap_or(old.interval_seconds),
        ..Following::default()
    };
    let request = ConfigureName { following: Some(following), ..arguments.settings.request(&label) };
    let mut name = client.names().configure(request).await?.into_inner();

    let started = Instant::now();
    while name.following.as_ref().is_some_and(|following| following.checked == old.checked)
        && started.elapsed() < FIRST_CHECK_DEADLINE
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        name = client.names().get(NameRequest { name: label.clone() }).await?.into_inner();
    }
    describe(encoding, &name)?;
    output::note(format_args!("`ctl name history {label}` shows its versions, and `ctl name rm {label}` ends it"));
    Ok(())
}
