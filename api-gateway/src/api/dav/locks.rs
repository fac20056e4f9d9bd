//! Handles `LOCK` and `UNLOCK`, without which Finder and Windows do not write. A lock excludes nobody: each edit is atomic,
//! and a client that must not overwrite a change sends `If-Match`.

use axum::body::BodyDataStream;
use futures::stream;
use http::{HeaderValue, StatusCode};
use ipfs_unixfs::edit::{EditError, IfExists};

use super::Call;
use super::respond::{self, Answer, Failure, Result, XML_START};
use super::xml;

pub const SUPPORTED_LOCKS: &str =
    "<d:lockentry><d:lockscope><d:exclusive/></d:lockscope><d:locktype><d:write/></d:locktype></d:lockentry>";
const TOKEN_START: &str = "opaquelocktoken:";
const TIMEOUT: &str = "Second-3600";

fn new_token() -> String {
    let digits = hex::encode(rand::random::<[u8; 16]>());
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]);
    format!("{TOKEN_START}{}", groups.join("-"))
}

/// The token in the header `If` of a request that renews its lock.
fn token_in(condition: &str) -> Option<String> {
    let (_, rest) = condition.split_once(TOKEN_START)?;
    let digits = rest.split('>').next()?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-').then(|| format!("{TOKEN_START}{digits}"))
}

impl Call<'_> {
    pub(super) async fn lock(&self, body: &mut BodyDataStream) -> Result<Answer> {
        let elements = xml::read(body, "lockinfo").await?;
        self.place.check_is_within_name()?;
        let resource = self.resource().await.map_err(Failure::of_destination)?;
        resource.check_changeable()?;
        self.operations.check_editable(&self.user, &self.place.name).await?;
        self.conditions(&resource)?;
        let is_renewal = elements.is_empty();
        let lists = self.list_header("if");
        let token = if is_renewal { lists.as_deref().and_then(token_in) } else { Some(new_token()) };
        let token = token.ok_or_else(|| Failure::invalid("LOCK needs a body, or the header If with its token"))?;

        let mut status = StatusCode::OK;
        // The lock of a free path makes an empty file.
        if resource.found.is_none() && !is_renewal {
            let file = self.new_file(&resource.folder.name, IfExists::Fail)?;
            match self.operations.put_file(&self.user, &resource.folder.name, file, stream::empty()).await {
                Ok(_) => status = StatusCode::CREATED,
                Err(EditError::Exists(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }

        let scope = if elements.iter().any(|element| element.is_dav("shared")) { "shared" } else { "exclusive" };
        let depth = if self.header("depth") == Some("0") { "0" } else { "infinity" };
        let root = self.place.href(resource.found.is_some_and(|found| found.is_folder()));
        let text = format!(
            "{XML_START}\n<d:prop xmlns:d=\"DAV:\"><d:lockdiscovery><d:activelock><d:locktype><d:write/></d:locktype>\
             <d:lockscope><d:{scope}/></d:lockscope><d:depth>{depth}</d:depth><d:timeout>{TIMEOUT}</d:timeout>\
             <d:locktoken><d:href>{token}</d:href></d:locktoken><d:lockroot><d:href>{root}</d:href></d:lockroot>\
             </d:activelock></d:lockdiscovery></d:prop>\n"
        );
        let mut answer = respond::xml(status, text);
        if let Ok(value) = HeaderValue::from_str(&format!("<{token}>")) {
            answer.headers_mut().insert("lock-token", value);
        }
        Ok(answer)
    }

    pub(super) async fn unlock(&self) -> Result<Answer> {
        self.header("lock-token").ok_or_else(|| Failure::invalid("UNLOCK needs the header Lock-Token"))?;
        self.check_conditions().await?;
        Ok(respond::empty(StatusCode::NO_CONTENT))
    }
}
