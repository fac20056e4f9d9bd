//! The settings of a name, for all commands that create or change one.

use pinfold_common::model::names::configuration;
use pinfold_proto::types::{ConfigureName, PublishSettings};

use crate::cli;
use crate::commands::privacy::PrivacyFlags;

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct Settings {
    /// The name is a website: check each version, and serve it as static hosts do. --site=false ends that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = cli::switch)]
    pub site: Option<bool>,
    /// Number of versions that stay pinned [default: 3, or 1 for a followed name]
    #[arg(long, value_name = "N")]
    pub keep: Option<u32>,
    /// Number of copies of each version; 0 for the configured default, -1 for a copy on every peer
    #[arg(long, allow_negative_numbers = true, value_name = "N", conflicts_with_all = ["replication_min", "replication_max"])]
    pub replication: Option<i32>,
    /// Minimum number of copies, which a version needs before the name moves
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    pub replication_min: Option<i32>,
    /// Maximum number of copies
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    pub replication_max: Option<i32>,
    /// Also serve the name at this domain; repeatable, and only for administrators
    #[arg(long)]
    pub domain: Vec<String>,
    #[command(flatten)]
    pub privacy: PrivacyFlags,
}

impl Settings {
    pub fn request(&self, name: &str) -> ConfigureName {
        configuration(name, &self.for_version())
    }

    pub fn for_version(&self) -> PublishSettings {
        PublishSettings {
            site: self.site,
            keep: self.keep,
            replication_factor_min: self.replication.or(self.replication_min),
            replication_factor_max: self.replication.or(self.replication_max),
            add_domains: self.domain.clone(),
            ttl_seconds: None,
            private: self.privacy.stated(),
        }
    }
}

/// Parses a duration of whole seconds.
pub fn seconds(text: &str) -> Result<u32, String> {
    match cli::duration(text)?.as_secs() {
        0 => Err("must be at least 1s".to_owned()),
        seconds => Ok(u32::try_from(seconds).unwrap_or(u32::MAX)),
    }
}
