//! Turns the conditional headers of a request into a condition of the edit, so that no other change comes in between.

use ipfs_unixfs::edit::{Change, EditError};
use pinfold_common::Cid;

use super::place::{Place, Resource};
use super::respond::Result;
use super::{Call, dates};

pub fn etag(cid: &Cid) -> String {
    format!("\"{cid}\"")
}

/// A proxy that compresses makes tags weak, but a CID stays exact.
fn matches(tags: &str, cid: Option<&Cid>) -> bool {
    let mut tags = tags.split(',').map(|tag| tag.trim().trim_start_matches("W/"));
    cid.is_some_and(|cid| tags.any(|tag| tag == "*" || tag == etag(cid)))
}

/// Evaluates the header `If`: `<URL> (<lock> Not ["tag"]) (…)`, of whose lists one must be true. Every lock counts as held.
/// So do the tags of other URLs than `place`.
fn has_true_list(text: &str, place: &Place, cid: Option<&Cid>) -> bool {
    let (mut is_about_place, mut is_in_list, mut is_true) = (true, false, true);
    for piece in text.split_inclusive(['(', ')', '>', ']']).map(str::trim) {
        let (word, item) = piece.split_at(piece.find(['<', '[']).unwrap_or(0));
        let is_negated = word.trim().eq_ignore_ascii_case("not");
        let inner = item.trim_matches(['<', '>', '[', ']']);
        match item {
            "(" => (is_in_list, is_true) = (true, true),
            ")" if is_in_list && is_true => return true,
            ")" => is_in_list = false,
            _ if !is_in_list => is_about_place = Place::of_destination(inner).ok().is_none_or(|other| other == *place),
            _ if item.starts_with('[') => is_true &= !is_about_place || matches(inner, cid) != is_negated,
            _ => is_true &= (inner != "DAV:no-lock") != is_negated,
        }
    }
    false
}

impl Call<'_> {
    /// `resource` is what the path of the request has now.
    pub(super) fn conditions(&self, resource: &Resource) -> Result<Vec<Change>> {
        let (required, excluded) = (self.header("if-match"), self.header("if-none-match"));
        let lists = self.header("if").filter(|lists| lists.contains('['));
        let latest = self.header("if-unmodified-since").filter(|_| required.is_none()).and_then(dates::parse);
        if required.or(excluded).or(lists).is_none() && latest.is_none() {
            return Ok(Vec::new());
        }
        let (path, cid) = (self.place.path.clone(), resource.found.as_ref().map(|found| found.cid));
        let modified_at = resource.found.as_ref().map(|found| dates::modified_at(&resource.folder.name, found));
        if required.is_some_and(|tags| !matches(tags, cid.as_ref()))
            || lists.is_some_and(|lists| !has_true_list(lists, &self.place, cid.as_ref()))
            || latest.is_some_and(|latest| modified_at > Some(latest))
        {
            return Err(EditError::Changed(path).into());
        }
        if excluded.is_some_and(|tags| matches(tags, cid.as_ref())) {
            return Err(EditError::Exists(path).into());
        }
        Ok(vec![Change::Expect { path, cid }])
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
            ("[TAG])", false),
        ] {
            assert_eq!(has_true_list(&text.replace("TAG", &etag(&cid)), &place, Some(&cid)), expected, "{text}");
        }
    }
}
