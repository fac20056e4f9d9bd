//! Handlers of `/names`.

use std::future::ready;
use std::time::Duration;

use axum::body::Body;
use http::StatusCode;
use pinfold_common::content_address::to_cid;
use pinfold_common::model::names::{configuration, parse_condition, text};
use pinfold_common::model::pin::Privacy;
use pinfold_common::size::parse_size;
use pinfold_common::time::parse_duration;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::types::{ConfigureName, Following, Name, PublishName, PublishSettings, Sharing};

use super::Call;
use super::respond::{self, Answer};
use crate::api::multipart::{self, Escaping};
use crate::api::pin_options;
use crate::operations::Subject;
use crate::operations::add::{AddParams, Format, Placing, Shape};

impl Call<'_> {
    pub(super) async fn names(&self) -> Result<Answer> {
        let names: Vec<_> = self.rest.operations.names(&self.user).await?.iter().map(text::to_json).collect();
        Ok(respond::json(&serde_json::json!({ "names": names })))
    }

    pub(super) async fn name(&self, name: &str) -> Result<Answer> {
        Ok(respond::json(&text::to_json(&self.rest.operations.name(&self.user, name).await?)))
    }

    pub(super) async fn publish(&self, name: &str, body: Body) -> Result<Answer> {
        let operations = &self.rest.operations;
        let wait = self.parsed("wait", parse_duration)?;
        let request = PublishName {
            name: name.to_owned(),
            if_current: self.parsed("if-current", parse_condition)?,
            settings: Some(self.settings()?).filter(|settings| *settings != PublishSettings::default()),
            message: self.query.get("message").to_owned(),
            preview: self.query.flag("preview", false)?,
            force: self.query.flag("force", false)?,
            ..PublishName::default()
        };
        let wait = if request.preview { None } else { wait };
        if let Some(cid) = self.parsed("cid", to_cid)? {
            let published = operations.publish(&self.user, PublishName { cid: cid.to_bytes(), ..request }).await?;
            return self.moved(published, wait).await;
        }

        let boundary = multipart::boundary(&self.parts.headers)
            .map_err(|error| error.context("send files, or the parameter cid"))?;
        let of_version = operations.version_params(&self.user, &request).await?;
        let params = AddParams {
            format: Format::parse(self.query.get("format"))?,
            shape: Shape { wrap_with_directory: self.query.flag("wrap-with-directory", false)?, ..of_version.shape },
            placing: Placing { expected_bytes: http_body::Body::size_hint(&body).lower(), ..of_version.placing },
            ..of_version
        };
        let read = |inputs| multipart::feed(body, boundary, Escaping::Kubo, inputs);
        let upload = operations.start_add(self.user.clone(), ready(Ok(params)), read);
        let published = operations.publish_upload(&self.user, upload, move || request).await?;
        self.moved(published, wait).await
    }

    pub(super) async fn roll_back(&self, name: &str) -> Result<Answer> {
        let wait = self.parsed("wait", parse_duration)?;
        let version = self.query.count("version")?;
        let published = self.rest.operations.roll_back(&self.user, name, version).await?;
        self.moved(published, wait).await
    }

    pub(super) async fn promote(&self, name: &str) -> Result<Answer> {
        let wait = self.parsed("wait", parse_duration)?;
        let cid = self.parsed("cid", to_cid)?.map(|cid| cid.to_bytes()).unwrap_or_default();
        let if_current = self.parsed("if-current", parse_condition)?;
        let published = self.rest.operations.promote(&self.user, name, &cid, if_current).await?;
        self.moved(published, wait).await
    }

    /// Answers with status 202 while a version is pending.
    async fn moved(&self, name: Name, wait: Option<Duration>) -> Result<Answer> {
        let name = self.when_obeyed(name).await?;
        let name = self.rest.operations.until_moved(&self.user, name, wait.unwrap_or_default()).await?;
        let mut answer = respond::json(&text::to_json(&name));
        *answer.status_mut() = if name.pending.is_some() { StatusCode::ACCEPTED } else { StatusCode::OK };
        Ok(answer)
    }

    fn settings(&self) -> Result<PublishSettings> {
        Ok(PublishSettings {
            keep: self.parsed("keep", integer)?,
            replication_factor_min: self.parsed("replication-min", integer)?,
            replication_factor_max: self.parsed("replication-max", integer)?,
            ttl_seconds: self.parsed("ttl", seconds)?,
            add_domains: self.all("add-domain"),
            site: if self.query.get("site").is_empty() { None } else { Some(self.query.flag("site", false)?) },
            private: pin_options::privacy(&self.query)?.map(Privacy::is_private),
        })
    }

    pub(super) async fn configure_name(&self, name: &str) -> Result<Answer> {
        let following = Following {
            path: self.query.get("follow").to_owned(),
            max_size_bytes: self.parsed("max-size", parse_size)?.unwrap_or(0),
            interval_seconds: self.parsed("interval", seconds)?.unwrap_or(0),
            ..Following::default()
        };
        let sharing = Sharing {
            filters: self.all("filter"),
            with_names: self.query.flag("with-names", false)?,
            ..Sharing::default()
        };
        let request = ConfigureName {
            remove_domains: self.all("remove-domain"),
            remove_previews: self.query.flag("remove-previews", false)?,
            following: Some(following).filter(|following| *following != Following::default()),
            sharing: self.query.flag("share", false)?.then_some(sharing),
            replace_list: self.query.flag("force", false)?,
            approve_list: self.parsed("approve", to_cid)?.map(|cid| cid.to_bytes()).unwrap_or_default(),
            ..configuration(name, &self.settings()?)
        };
        let configured = self.rest.operations.configure_name(&self.user, request).await?;
        Ok(respond::json(&text::to_json(&self.when_obeyed(configured).await?)))
    }

    /// If the request states the privacy, waits for the peers, and adds what the user should know to the warnings.
    async fn when_obeyed(&self, mut name: Name) -> Result<Name> {
        if pin_options::privacy(&self.query)?.is_some() {
            let warnings = self.rest.operations.privacy_warnings(&self.user, Subject::Name(&name.name)).await;
            name.warnings.extend(warnings);
        }
        Ok(name)
    }

    pub(super) async fn remove_name(&self, name: &str) -> Result<Answer> {
        self.rest.operations.remove_name(&self.user, name).await?;
        Ok(respond::no_content())
    }

    /// The values of a parameter that can be repeated.
    fn all(&self, parameter: &str) -> Vec<String> {
        let pairs = self.query.pairs().filter(|(key, value)| *key == parameter && !value.is_empty());
        pairs.map(|(_, value)| value.to_owned()).collect()
    }

    /// `None` if the parameter is missing or empty.
    fn parsed<T>(&self, parameter: &str, parse: impl Fn(&str) -> Result<T>) -> Result<Option<T>> {
        let text = self.query.get(parameter);
        if text.is_empty() {
            return Ok(None);
        }
        parse(text).map(Some).map_err(|error| error.context(format!("parameter {parameter} invalid")))
    }
}

fn seconds(text: &str) -> Result<u32> {
    Ok(u32::try_from(parse_duration(text)?.as_secs()).unwrap_or(u32::MAX))
}

fn integer<T: std::str::FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| Error::invalid("not a number in the allowed range"))
}

/// A request that the state of the name rules out gets status 409.
pub(super) fn conflict(error: Error) -> Result<Answer> {
    if error.code == Code::Rejected { Ok(respond::error_with_status(&error, StatusCode::CONFLICT)) } else { Err(error) }
}
