//! Pins content, and changes one pin.

use pinfold_common::content_address::to_path;
use pinfold_common::ids::parse_cid;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};

use crate::api::web::Web;
use crate::api::web::choices::Choices;
use crate::api::web::respond::{Answer, redirect};
use crate::api::web::routes::ROOT;
use crate::api::web::visitor::Visitor;
use crate::cluster::fanout::Scope;

/// Pins a CID, or the content at an IPFS path.
pub async fn pin(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    let text = form.get("cid").trim();
    if text.is_empty() {
        return Err(Error::invalid("cid: paste a CID, or a path such as /ipns/example.com"));
    }
    let choices = Choices::parse(form, Timestamp::now())?;
    let cid = web.operations.resolve(&visitor.user, &to_path(text)?).await?;
    web.operations.pin(&visitor.user, choices.request(&cid)?, Vec::new()).await?;
    Ok(redirect(&format!("{ROOT}pins/{cid}?done=pinned")))
}

pub async fn change(web: &Web, visitor: &Visitor, text: &str, form: &Query<'_>) -> Result<Answer> {
    let cid = parse_cid(text)?;
    // The form contains the current name. If the field is empty, the user has deleted the name.
    let name = Some(form.get("name").trim().to_owned());
    let choices = Choices { name, ..Choices::parse(form, Timestamp::now())? };
    web.operations.pin(&visitor.user, choices.change(&cid)?, Vec::new()).await?;
    Ok(redirect(&format!("{ROOT}pins/{cid}?done=changed")))
}

pub async fn retry(web: &Web, visitor: &Visitor, text: &str) -> Result<Answer> {
    let cid = parse_cid(text)?;
    web.operations.recover(&visitor.user, &cid, Scope::AllPeers).await?;
    Ok(redirect(&format!("{ROOT}pins/{cid}?done=retried")))
}

pub async fn unpin(web: &Web, visitor: &Visitor, text: &str) -> Result<Answer> {
    let cid = parse_cid(text)?;
    web.operations.unpin(&visitor.user, &cid, Vec::new()).await?;
    Ok(redirect(&format!("{ROOT}pins?done=unpinned")))
}
