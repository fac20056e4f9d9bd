//! Handles calls about IPNS names. Each key of Kubo is a name of the cluster.

use axum::body::Body;
use cid::multibase;
use ipfs_unixfs::content::read_block;
use pinfold_common::content_address::to_path;
use pinfold_common::ids::{parse_cid, peer_from_bytes, peer_id_base36};
use pinfold_common::model::names::{key, text};
use pinfold_common::time::parse_duration;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::types::{Name, PublishName, PublishSettings};
use serde_json::{Value, json};

use super::Call;
use super::cid_text::base_of_name;
use super::respond::{self, Answer};
use super::upload::Files;
use crate::config::NodeKind;
use crate::operations::{MAX_WAIT, NameLookUp, clean_path};

/// Maximum size of a key file, with room for the comments that PEM allows.
const MAX_KEY_FILE_BYTES: usize = 2 * 1024 * 1024;

impl Call<'_> {
    pub(super) async fn key_gen(&self) -> Result<Answer> {
        if !matches!(self.query.get("type"), "" | "ed25519") {
            return Err(Error::invalid(
                "parameter type: the cluster creates only ed25519 keys; import others with `ctl name key import`",
            ));
        }
        self.ipns_base()?;
        let title = self.argument()?;
        let name = self.operations.create_key(&self.user, title, None).await?;
        Ok(respond::json(&self.key_json(title, &name)?))
    }

    pub(super) async fn key_import(&self, body: Body) -> Result<Answer> {
        self.ipns_base()?;
        let title = self.argument()?;
        let files = Files::read(&self.parts.headers, body, self.operations.upload_budget())?;
        let too_large = || Error::invalid("the file is too large for a key; send the result of `ipfs key export`");
        let file = files.first_content(MAX_KEY_FILE_BYTES).await?.ok_or_else(too_large)?;
        let name = self.operations.create_key(&self.user, title, Some(key::from_file(file.into())?)).await?;
        Ok(respond::json(&self.key_json(title, &name)?))
    }

    pub(super) async fn key_list(&self) -> Result<Answer> {
        let mut keys = self.operations.keys_with_default(&self.user).await?;
        keys.sort_by(|one, other| one.title.cmp(&other.title));
        let keys = keys.iter().map(|key| self.key_json(&key.title, &key.name)).collect::<Result<Vec<_>>>()?;
        Ok(respond::json(&json!({ "Keys": keys })))
    }

    pub(super) async fn key_rename(&self) -> Result<Answer> {
        self.ipns_base()?;
        let [old, new] = self.arguments()? else {
            return Err(Error::invalid("two arguments are required: the name of the key, and its new name"));
        };
        let (name, has_replaced) =
            self.operations.rename_key(&self.user, old, new, self.query.flag("force", false)?).await?;
        Ok(respond::json(&json!({ "Was": old, "Now": new, "Id": self.id_text(&name)?, "Overwrite": has_replaced })))
    }

    pub(super) async fn key_rm(&self) -> Result<Answer> {
        self.ipns_base()?;
        let mut keys = Vec::new();
        for title in self.arguments()? {
            keys.push(self.key_json(title, &self.operations.remove_key(&self.user, title).await?)?);
        }
        Ok(respond::json(&json!({ "Keys": keys })))
    }

    /// Answers when the name has moved.
    pub(super) async fn name_publish(&self) -> Result<Answer> {
        self.ipns_base()?;
        let label = self.name_of_key().await?;
        let cid = self.published_cid().await?;
        let mut request = PublishName { name: label, cid: cid.to_bytes(), ..PublishName::default() };
        if !self.query.get("ttl").is_empty() {
            let ttl = parse_duration(self.query.get("ttl")).map_err(|error| error.context("parameter ttl invalid"))?;
            let ttl_seconds = Some(u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX).max(1));
            request.settings = Some(PublishSettings { ttl_seconds, ..PublishSettings::default() });
        }

        let name = self.operations.publish(&self.user, request).await?;
        let name = self.operations.until_moved(&self.user, name, MAX_WAIT).await?;
        if name.pending.as_ref().is_some_and(|pending| pending.cid == cid.to_bytes()) {
            return Err(Error::outcome_unknown(format!(
                "{cid} has too few complete copies yet; the name moves when it has enough"
            )));
        }
        Ok(respond::json(&json!({ "Name": self.id_text(&name)?, "Value": format!("/ipfs/{cid}") })))
    }

    /// A name of the cluster points to content, so another name stands for its present target.
    async fn published_cid(&self) -> Result<Cid> {
        let given = clean_path(&to_path(self.argument()?)?)?;
        let how = NameLookUp { is_offline: self.is_offline()?, is_one_step: false, is_fresh: true };
        let cid = self.cid_of(&self.operations.without_name(&self.user, &given, how).await?).await?;
        // Kubo fails if it finds no first block. A pending version would move the name long after such a failure.
        if self.config.node == NodeKind::Embedded && self.config.fetches && self.query.flag("resolve", true)? {
            read_block(&self.blocks()?, &cid).await?;
        }
        Ok(cid)
    }

    pub(super) async fn name_resolve(&self) -> Result<Answer> {
        let name = match self.arguments.as_slice() {
            [] => {
                let label = self.operations.default_key(&self.user).await?;
                text::link(&self.operations.name(&self.user, &label).await?).unwrap_or_default()
            }
            _ => self.argument()?.to_owned(),
        };
        let has_namespace = name.starts_with('/') || name.starts_with("ipns/") || name.contains("://");
        let path = if has_namespace { to_path(&name)? } else { format!("/ipns/{name}") };
        Ok(respond::json(&json!({ "Path": self.resolve_name(&clean_path(&path)?).await? })))
    }

    /// As in Kubo, a key can be given by its name or its ID, and only the default one need not be created first.
    async fn name_of_key(&self) -> Result<String> {
        let key = self.query.get("key");
        if matches!(key, "" | key::DEFAULT) || self.operations.stands_for_default_key(key).await {
            return self.operations.default_key(&self.user).await;
        }
        let id = pinfold_common::ids::parse_peer_id(key).ok().map(|id| id.to_bytes());
        let keys = self.operations.keys(&self.user).await?;
        let found = keys.into_iter().find(|known| known.title == key || Some(&known.name.id) == id.as_ref());
        found.map(|known| known.name.name).ok_or_else(|| Error::not_found("no key by the given name was found"))
    }

    fn key_json(&self, title: &str, name: &Name) -> Result<Value> {
        Ok(json!({ "Name": title, "Id": self.id_text(name)? }))
    }

    /// Parses the option `ipns-base`. `None` stands for the format of peer IDs.
    fn ipns_base(&self) -> Result<Option<multibase::Base>> {
        match self.query.get("ipns-base") {
            "b58mh" | "v0" => Ok(None),
            "" => Ok(Some(multibase::Base::Base36Lower)),
            other => base_of_name(other).map(Some),
        }
    }

    /// Formats the ID of a name as `ipns-base` demands. That option is checked even if the name has no ID.
    fn id_text(&self, name: &Name) -> Result<String> {
        let base = self.ipns_base()?;
        let Ok(id) = peer_from_bytes(&name.id) else { return Ok(String::new()) };
        match base {
            None => Ok(id.to_string()),
            Some(base) => Ok(multibase::encode(base, parse_cid(&peer_id_base36(&id))?.to_bytes())),
        }
    }
}
