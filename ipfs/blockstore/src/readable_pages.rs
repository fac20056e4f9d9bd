//! Reads a file in spite of bad sectors.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use crate::files::is_unreadable;

/// The unit in which the kernel reports that it cannot read a file.
const PAGE_BYTES: u64 = 4096;

/// Returns zeros for each page that the disk cannot read, and goes on after it.
pub struct ReadablePages<F> {
    file: F,
    /// What the log calls the file.
    name: &'static str,
    offset: u64,
    size: u64,
}

impl ReadablePages<File> {
    pub fn of(file: File, name: &'static str) -> io::Result<ReadablePages<File>> {
        Ok(ReadablePages { size: file.metadata()?.len(), file, name, offset: 0 })
    }
}

impl<F: FileExt> Read for ReadablePages<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let page_end = (self.offset + 1).next_multiple_of(PAGE_BYTES).min(self.size);
        let length = buffer.len().min((page_end - self.offset) as usize);
        let part = &mut buffer[..length];
        match self.file.read_exact_at(part, self.offset) {
            Err(error) if is_unreadable(&error) => {
                tracing::warn!(%error, offset = self.offset, "cannot read a page of {}, so its entries are lost", self.name);
                part.fill(0);
            }
            outcome => outcome?,
        }
        self.offset += length as u64;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    /// A file of ones whose second page fails with this error.
    struct Failing(Errno);

    impl FileExt for Failing {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            buffer.fill(1);
            let is_hit = offset < 2 * PAGE_BYTES && offset + buffer.len() as u64 > PAGE_BYTES;
            if is_hit { Err(self.0.into()) } else { Ok(buffer.len()) }
        }

        fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    fn read(error: Errno) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        let mut pages = ReadablePages { file: Failing(error), name: "test", offset: 0, size: 2 * PAGE_BYTES + 10 };
        pages.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn a_bad_sector_costs_only_its_page_and_other_errors_are_passed_on() {
        let page = PAGE_BYTES as usize;
        assert_eq!(read(Errno::IO).unwrap(), [vec![1; page], vec![0; page], vec![1; 10]].concat());
        assert_eq!(read(Errno::NOMEM).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
    }
}
