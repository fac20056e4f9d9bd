//! Decides what becomes of a link in the folder of a website. A copy of its target works at every IPFS gateway.

use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};

pub enum SiteLink {
    /// The link stands for its target, which has this metadata.
    Copy(Metadata),
    /// The link stays one, with this target. That folder has links to folders, so its copy might have no end.
    Relative(PathBuf),
}

impl SiteLink {
    /// `site` is canonical, and `below` is the path of the link in it. The error says why the link is refused.
    pub fn of(site: &Path, link: &Path, below: &Path, is_left_out: impl Fn(&Path) -> bool) -> Result<SiteLink, String> {
        let unreadable = |error: io::Error| format!("cannot be followed: {error}");
        let target = link.canonicalize().map_err(unreadable)?;
        let Ok(in_site) = target.strip_prefix(site) else {
            return Err("leads out of the site; put a copy in its place, or leave it out with --ignore".to_owned());
        };
        if is_left_out(in_site) {
            return Err("would publish something hidden or ignored; put a copy in its place, or remove it".to_owned());
        }
        let metadata = std::fs::metadata(&target).map_err(unreadable)?;
        if !metadata.is_dir() || !has_folder_link(&target).map_err(unreadable)? {
            return Ok(SiteLink::Copy(metadata));
        }
        let to_top: PathBuf = below.components().skip(1).map(|_| "..").collect();
        Ok(SiteLink::Relative(Path::new(".").join(to_top).join(in_site)))
    }
}

fn has_folder_link(top: &Path) -> io::Result<bool> {
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_symlink() && entry.path().is_dir() {
                return Ok(true);
            }
            if kind.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    Ok(false)
}
