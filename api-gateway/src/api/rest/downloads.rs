//! Serves files after a login or with a download link, and issues these links.

use http::HeaderValue;
use http::header::{CACHE_CONTROL, HeaderName};
use pinfold_common::ids::parse_cid;
use pinfold_common::model::names::text;
use pinfold_common::query::{Plus, unescape_bytes};
use pinfold_common::time::{Timestamp, parse_duration};
use pinfold_common::{Error, Result};
use pinfold_http::ClientAddress;
use pinfold_proto::api::CreateDownloadLinkRequest;
use pinfold_proto::api::create_download_link_request::Top;
use serde_json::json;

use super::Call;
use super::respond::{self, Answer};
use crate::api::downloads::{FilePath, disconnect};
use crate::api::revocation::revocable_response;
use crate::auth::links::{DownloadClaims, Link};
use crate::operations::DOWNLOAD_PARAMETER;

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

impl Call<'_> {
    /// Handles `/files/ipfs/…` and `/files/names/…`.
    pub(super) async fn file(&self) -> Result<Answer> {
        let operations = &self.rest.operations;
        let path = FilePath::parse(self.parts.uri.path(), 3)?;
        let cid = if self.parts.uri.path().starts_with("/files/names/") {
            operations.current_version(&self.user, &path.top).await?
        } else {
            parse_cid(&path.top)?
        };
        let source = operations.file_source(&self.user, cid, disconnect(self.parts))?;
        let mut answer = path.answer(self.parts, source, "").await;
        // Browsers add a password by themselves, so a foreign page could embed a picture.
        answer.headers_mut().insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
        Ok(answer)
    }

    pub(super) async fn download_with_link(&self) -> Result<Answer> {
        let text = self.query.get(DOWNLOAD_PARAMETER);
        if text.is_empty() {
            return Err(Error::invalid(format!(
                "parameter {DOWNLOAD_PARAMETER} is required; see POST /download-links"
            )));
        }
        let credentials = &self.rest.access_control.credentials;
        let client = self.parts.extensions.get().map(|ClientAddress(address)| *address);
        let link: Link<DownloadClaims> = credentials.check_link(text, client).await?;
        let source = self.rest.operations.source_of_link(&link, disconnect(self.parts)).await?;
        let path = FilePath::parse(self.parts.uri.path(), 2)?;
        let answer = path.answer(self.parts, source, &format!("{DOWNLOAD_PARAMETER}={text}")).await;
        Ok(answer.map(|body| revocable_response(body, credentials.revocation(&link.user))))
    }

    pub(super) async fn create_download_link(&self) -> Result<Answer> {
        let top = match (self.query.get("cid"), self.query.get("name")) {
            (cid, "") if !cid.is_empty() => Top::Cid(parse_cid(cid)?.to_bytes()),
            ("", name) if !name.is_empty() => Top::Name(name.to_owned()),
            _ => return Err(Error::invalid("either the parameter cid or the parameter name is required")),
        };
        let lifetime_seconds = match self.query.get("lifetime") {
            "" => 0,
            text => parse_duration(text).map_err(|error| error.context("parameter lifetime invalid"))?.as_secs().max(1),
        };
        // File names need not be UTF-8.
        let escaped = self.parts.uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("path="));
        let path = unescape_bytes(escaped.unwrap_or_default().as_bytes(), Plus::IsSpace);
        let path = path.ok_or_else(|| Error::invalid("parameter path invalid: broken percent escape"))?;
        let path = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect();
        let request = CreateDownloadLinkRequest { top: Some(top), path, lifetime_seconds };
        let link = self.rest.operations.create_download_link(&self.user, request).await?;
        let expire_at = Timestamp::from_seconds(link.expire_at_seconds);
        let mut answer =
            respond::json(&json!({ "path": link.path, "expire_at": expire_at, "cid": text::cid(&link.cid) }));
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(answer)
    }

    pub(super) async fn end_links(&self) -> Result<Answer> {
        let user = Some(self.query.get("user")).filter(|user| !user.is_empty()).map(str::to_owned);
        self.rest.operations.end_links(&self.user, user).await?;
        Ok(respond::no_content())
    }
}
