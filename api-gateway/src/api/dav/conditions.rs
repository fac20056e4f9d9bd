//! Turns the conditional headers of a request into a condition of the edit, so that no other change comes in between.

use http::StatusCode;
use ipfs_unixfs::edit::{Change, EditError};
use pinfold_common::Cid;

use super::place::{Place, Resource};
use super::respond::{Failure, Result};
use super::{Call, dates};

pub fn etag(cid: &Cid) -> String {
    format!("\"{cid}\"")
}

/// A proxy that compresses makes tags weak, but a CID stays exact.
fn matches(tags: &str, cid: Option<&Cid>) -> bool {
    let mut tags = tags.split(',').map(|tag| tag.trim().trim_start_matches("W/"));
    cid.is_some_and(|cid| tags.any(|tag| tag == "*" || tag == etag(cid)))
}

/// A place, and what it has now.
type State<'a> = (&'a Place, Option<Cid>);

/// Evaluates the header `If`: `<URL> (<lock> Not ["tag"]) (…)`, of whose lists one must be true. Lists without a URL are
/// about the first of `states`. Every lock counts as held, and so do the tags of URLs without a state.
fn has_true_list(text: &str, states: &[State<'_>]) -> bool {
    let (mut subject, mut is_in_list, mut is_true) = (states.first(), false, true);
    // URLs may contain parentheses and brackets.
    let mut is_in_url = false;
    let ends_piece = |character| {
        is_in_url = character == '<' || (is_in_url && character != '>');
        !is_in_url && "()>]".contains(character)
    };
    for piece in text.split_inclusive(ends_piece).map(str::trim) {
        let (word, item) = piece.split_at(piece.find(['<', '[']).unwrap_or(0));
        let is_negated = word.trim().eq_ignore_ascii_case("not");
        let inner = item.get(1..item.len().saturating_sub(1)).unwrap_or_default();
        match item {
            "(" => (is_in_list, is_true) = (true, true),
            ")" if is_in_list && is_true => return true,
            ")" => is_in_list = false,
            _ if !is_in_list => {
                let named = Place::of_destination(inner).ok();
                subject = states.iter().find(|(place, _)| named.as_ref().is_none_or(|named| named == *place));
            }
            _ if item.starts_with('[') => {
                is_true &= subject.is_none_or(|(_, cid)| matches(inner, cid.as_ref()) != is_negated);
            }
            _ => is_true &= (inner != "DAV:no-lock") != is_negated,
        }
    }
    false
}

fn cid_of(resource: &Resource) -> Option<Cid> {
    resource.found.as_ref().map(|found| found.cid)
}

impl Call<'_> {
    /// `resource` is what the path of the request has now.
    pub(super) fn conditions(&self, resource: &Resource) -> Result<Vec<Change>> {
        let (required, excluded) = (self.list_header("if-match"), self.list_header("if-none-match"));
        let (required, excluded) = (required.as_deref(), excluded.as_deref());
        let latest =
            self.header("if-unmodified-since").filter(|_| required.is_none()).and_then(ipfs_gateway::http_date::parse);
        let (path, cid) = (self.place.path.clone(), cid_of(resource));
        let modified_at = resource.found.as_ref().map(|found| dates::modified_at(&resource.folder.name, found));
        let has_tags = self.check_lists(&[(&self.place, cid)])?;
        if required.is_some_and(|tags| !matches(tags, cid.as_ref()))
            || latest.is_some_and(|latest| modified_at > Some(latest))
        {
            return Err(EditError::Changed(path).into());
        }
        if excluded.is_some_and(|tags| matches(tags, cid.as_ref())) {
            return Err(EditError::Exists(path).into());
        }
        let depends_on_content = has_tags || required.or(excluded).is_some() || latest.is_some();
        Ok(Vec::from_iter(depends_on_content.then_some(Change::Expect { path, cid })))
    }

    /// For requests that change nothing, and do not look at their path otherwise.
    pub(super) async fn check_conditions(&self) -> Result<()> {
        let has_conditions = ["if", "if-match"].iter().any(|name| self.head.headers.contains_key(*name));
        if has_conditions && !self.place.name.is_empty() {
            self.conditions(&self.resource().await?)?;
        }
        Ok(())
    }

    /// Only `If` can say something about the destination of a copy or move.
    pub(super) fn conditions_of_destination(
        &self,
        source: &Resource,
        to: &Place,
        target: &Resource,
    ) -> Result<Vec<Change>> {
        let has_tags = self.check_lists(&[(&self.place, cid_of(source)), (to, cid_of(target))])?;
        Ok(Vec::from_iter(has_tags.then(|| Change::Expect { path: to.path.clone(), cid: cid_of(target) })))
    }

    /// Fails if `If` is false, and otherwise returns whether it has tags.
    pub(super) fn check_lists(&self, states: &[State<'_>]) -> Result<bool> {
        match self.list_header("if").filter(|lists| !lists.trim().is_empty()) {
            Some(lists) if !has_true_list(&lists, states) => {
                Err(Failure::new(StatusCode::PRECONDITION_FAILED, "no condition of the header If is true"))
            }
            lists => Ok(lists.is_some_and(|lists| lists.contains('['))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_list_of_the_header_if_must_be_true() {
        let (place, cid) = (Place::parse("/dav/notes/a").unwrap(), Cid::default());
        for (text, expected) in [
            ("([TAG])", true),
            ("(<opaquelocktoken:1> [W/TAG])", true),
            ("(<opaquelocktoken:1> [\"other\"])", false),
            ("([\"other\"]) (Not <DAV:no-lock> [TAG])", true),
            ("(Not [TAG]) (<DAV:no-lock>)", false),
            ("<http://host/dav/notes/a> ([\"other\"])", false),
            ("<http://host/dav/notes/b> ([\"other\"])", true),
            ("<http://host/dav/notes/a(1)[2]> ([\"other\"])", true),
            ("[TAG])", false),
        ] {
            assert_eq!(has_true_list(&text.replace("TAG", &etag(&cid)), &[(&place, Some(cid))]), expected, "{text}");
        }
    }
}
