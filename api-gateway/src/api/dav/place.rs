//! The paths of WebDAV, and what they lead to.

use bytes::Bytes;
use http::StatusCode;
use ipfs_unixfs::edit::{EditError, Path, check_path};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use pinfold_common::model::names::{check_name, no_such_name};

use super::respond::{Failure, Result};
use crate::auth::User;
use crate::operations::{Folder, Found, Operations};

pub const ROOT: &str = "/dav";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'~');

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Empty for the list of all names.
    pub name: String,
    pub path: Path,
}

impl Place {
    /// `escaped` is the path of a URL.
    pub fn parse(escaped: &str) -> Result<Place> {
        let Some(rest) = escaped.strip_prefix(ROOT).filter(|rest| rest.is_empty() || rest.starts_with('/')) else {
            return Err(Failure::new(StatusCode::BAD_GATEWAY, format!("the destination must be below {ROOT}/")));
        };
        let parts = rest.split('/').filter(|part| !part.is_empty());
        let mut parts = parts.map(|part| Bytes::from(Vec::from_iter(percent_decode_str(part))));
        let name = String::from_utf8_lossy(&parts.next().unwrap_or_default()).into_owned();
        let path: Path = parts.collect();
        check_path(&path)?;
        Ok(Place { name, path })
    }

    /// Parses the header `Destination`. Its host is ignored, because a proxy may have changed that of the request.
    pub fn of_destination(url: &str) -> Result<Place> {
        let path = match url.split_once("://").filter(|_| !url.starts_with('/')) {
            Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
            None => url,
        };
        Place::parse(path.split('?').next().unwrap_or_default())
    }

    pub fn href(&self, is_folder: bool) -> String {
        let name = Some(self.name.as_bytes()).filter(|name| !name.is_empty());
        let parts = name.into_iter().chain(self.path.iter().map(|part| &part[..]));
        let path: String = parts.map(|part| format!("/{}", percent_encode(part, ESCAPED))).collect();
        format!("{ROOT}{path}{}", if is_folder { "/" } else { "" })
    }

    pub fn child(&self, name: Bytes) -> Place {
        Place { name: self.name.clone(), path: [&self.path[..], &[name]].concat() }
    }

    /// Fails for the top level, so that no sync removes a name with its key.
    pub fn check_is_within_name(&self) -> Result<()> {
        if self.path.is_empty() {
            return Err(Failure::forbidden(
                "the top level has the names, and WebDAV can only make new folders there; put files into a name, and use \
                 `ctl name rm` to remove one",
            ));
        }
        Ok(())
    }
}

/// A path within a name that exists.
pub struct Resource {
    pub folder: Folder,
    path: Path,
    pub found: Option<Found>,
    is_single_file: bool,
}

impl Resource {
    pub async fn find(operations: &Operations, user: &User, place: &Place) -> Result<Resource> {
        check_name(&place.name).map_err(|_| no_such_name(&place.name))?;
        let folder = operations.folder(user, &place.name).await?;
        let mut found = folder.find(&place.path).await?;
        let mut is_single_file = false;
        if found.is_none()
            && let Some(file) = folder.find(&[]).await?.filter(|top| !top.is_folder())
        {
            is_single_file = true;
            // Such a name shows the file under its own name.
            found = (place.path == [place.name.as_bytes()]).then_some(file);
        }
        Ok(Resource { folder, path: place.path.clone(), found, is_single_file })
    }

    pub fn check_changeable(&self) -> Result<()> {
        if self.is_single_file {
            let name = &self.folder.name.name;
            return Err(Failure::forbidden(format!("{name} points to a single file; replace it with `ctl publish`")));
        }
        Ok(())
    }

    pub fn existing(&self) -> Result<&Found> {
        self.found.as_ref().ok_or_else(|| EditError::Missing(self.path.clone()).into())
    }

    /// Fails unless there is a folder for a new entry.
    pub async fn check_parent(&self) -> Result<()> {
        let parent = &self.path[..self.path.len().saturating_sub(1)];
        if self.found.is_some() || self.folder.find(parent).await?.is_some_and(|found| found.is_folder()) {
            return Ok(());
        }
        Err(EditError::NoParent(parent.to_vec()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_keep_all_their_bytes() {
        let place = Place::parse("/dav/photos//a%20b/%FF%25+%26/").unwrap();
        assert_eq!(place.path, [&b"a b"[..], b"\xff%+&"]);
        assert_eq!(place.href(true), "/dav/photos/a%20b/%FF%25%2B%26/");
        assert_eq!(Place::parse("/dav").unwrap().href(true), "/dav/");
        assert_eq!(Place::of_destination("https://other:1/dav/photos/a%20b/%FF%25+%26?x").unwrap(), place);
    }

    #[test]
    fn a_path_cannot_leave_its_name() {
        for path in ["/dav/photos/../notes", "/dav/photos/%2e%2e/x", "/dav/photos/a%2Fb", "/dav/photos/a%00"] {
            assert_eq!(Place::parse(path).unwrap_err().status, StatusCode::BAD_REQUEST, "{path}");
        }
        for url in ["http://host/davx/a", "http://host", "a/b", ""] {
            assert_eq!(Place::of_destination(url).unwrap_err().status, StatusCode::BAD_GATEWAY, "{url}");
        }
    }
}
