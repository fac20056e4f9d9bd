//! A folder that looks like the mount point of a disk that is not mounted.

use std::path::{Path, PathBuf};

use crate::attempts::SoakError;

pub struct AbsentMount {
    point: PathBuf,
    content: PathBuf,
}

impl AbsentMount {
    /// Moves the content of the folder away.
    pub fn at(point: &Path) -> Result<AbsentMount, SoakError> {
        let content = point.with_extension("unmounted");
        std::fs::rename(point, &content)?;
        std::fs::create_dir(point)?;
        Ok(AbsentMount { point: point.to_owned(), content })
    }

    /// Fails if something has been written to the mount point.
    pub fn bring_back(self) -> Result<(), SoakError> {
        if let Some(entry) = std::fs::read_dir(&self.point)?.next() {
            return Err(format!("{} was written while its disk was not mounted", entry?.path().display()).into());
        }
        Ok(std::fs::rename(self.content, self.point)?)
    }
}
