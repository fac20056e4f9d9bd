//! Writes a file under a temporary name, and renames it when it is complete.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

/// A file with a temporary name. It is removed unless [`finish`](PartialFile::finish) succeeds.
pub struct PartialFile {
    file: BufWriter<File>,
    /// `None` if `path` is a device or a pipe, such as `/dev/null`. These are written directly, because a rename would
    /// replace them with a file.
    partial: Option<PathBuf>,
    path: PathBuf,
}

impl PartialFile {
    pub fn create(path: &Path) -> io::Result<PartialFile> {
        // Follow a symbolic link, so that it is not replaced by a file. This fails if `path` does not exist yet.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_special = std::fs::symlink_metadata(&path).is_ok_and(|existing| !existing.is_file());
        let partial = (!is_special).then(|| {
            let mut partial = path.as_os_str().to_owned();
            partial.push(".partial");
            PathBuf::from(partial)
        });
        let file = File::create(partial.as_deref().unwrap_or(&path))?;
        Ok(PartialFile { file: BufWriter::new(file), partial, path })
    }

    /// Syncs the file to disk, and gives it its final name.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.flush()?;
        let Some(partial) = &self.partial else { return Ok(()) };
        self.file.get_ref().sync_all()?;
        std::fs::rename(partial, &self.path)
    }
}

impl Write for PartialFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.file.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if let Some(partial) = &self.partial {
            // Ignore errors: after `finish`, no file has the temporary name.
            let _ = std::fs::remove_file(partial);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_are_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let (file, link, device) =
            (folder.path().join("file"), folder.path().join("link"), folder.path().join("device"));
        std::fs::write(&file, "old").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        std::os::unix::fs::symlink("/dev/null", &device).unwrap();
        for path in [&file, &link] {
            drop(PartialFile::create(path).unwrap());
            assert_eq!(std::fs::read(&file).unwrap(), b"old");
        }
        for path in [&file, &link, &device] {
            let mut output = PartialFile::create(path).unwrap();
            output.write_all(path.as_os_str().as_encoded_bytes()).unwrap();
            output.finish().unwrap();
        }
        assert_eq!(std::fs::read(&file).unwrap(), link.as_os_str().as_encoded_bytes());
        assert!(link.is_symlink() && device.is_symlink());
    }
}
