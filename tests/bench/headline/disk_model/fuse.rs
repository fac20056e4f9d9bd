//! Serves one file over FUSE, at the speed of the [`Mechanics`]. A loop device needs only a few of the requests that
//! `linux/fuse.h` describes.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::mechanics::Mechanics;

const MAX_TRANSFER_BYTES: u32 = 1024 * 1024;
/// Where the arguments of a request begin, and the data of a write.
const ARGUMENTS: usize = 40;
const DATA: usize = 80;
/// The disk sleeps only when it is this far ahead, because short sleeps take too long.
const MIN_SLEEP: Duration = Duration::from_millis(2);

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const SETATTR: u32 = 4;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;

/// Returns when the file is unmounted.
pub fn serve(mut device: File, image: &File, mechanics: &Mutex<Mechanics>) -> io::Result<()> {
    let mut request = vec![0; MAX_TRANSFER_BYTES as usize + 4096];
    let mut ready_at = Instant::now();
    loop {
        match device.read(&mut request).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO)) {
            Ok(_) => {}
            Err(Errno::INTR | Errno::NOENT) => continue,
            Err(Errno::NODEV) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let operation = u32::from_ne_bytes(field(&request, 4));
        if [FORGET, INTERRUPT, BATCH_FORGET].contains(&operation) {
            continue;
        }

        let mut mechanics = mechanics.lock().map_err(|_| io::ErrorKind::Other)?;
        let before = mechanics.costs.busy;
        let (error, body) = match answer(operation, &request, image, &mut mechanics)? {
            Some(body) => (0, body),
            None => (-Errno::NOSYS.raw_os_error(), Vec::new()),
        };
        ready_at = ready_at.max(Instant::now()) + (mechanics.costs.busy - before);
        drop(mechanics);
        if ready_at > Instant::now() + MIN_SLEEP {
            std::thread::sleep(ready_at.saturating_duration_since(Instant::now()));
        }

        let length = (16 + body.len()) as u32;
        // This fails if the request has been interrupted.
        let _ = device.write(&[&length.to_ne_bytes(), &error.to_ne_bytes(), &request[8..16], &body].concat());
    }
}

fn field<const BYTES: usize>(request: &[u8], at: usize) -> [u8; BYTES] {
    std::array::from_fn(|byte| request[at + byte])
}

/// A structure of this length, with zeros except for these fields.
fn structure(length: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; length];
    for (at, value) in fields {
        bytes[*at..at + value.len()].copy_from_slice(value);
    }
    bytes
}

/// `None` for an unknown operation.
fn answer(operation: u32, request: &[u8], image: &File, mechanics: &mut Mechanics) -> io::Result<Option<Vec<u8>>> {
    const BIG_WRITES_AND_MAX_PAGES: u32 = 1 << 5 | 1 << 22;
    const DIRECT_IO: u32 = 1;
    const REGULAR_FILE: u32 = 0o100_600;

    let offset = u64::from_ne_bytes(field(request, ARGUMENTS + 8));
    let length = u32::from_ne_bytes(field(request, ARGUMENTS + 16));
    let one = 1_u32.to_ne_bytes();
    Ok(Some(match operation {
        INIT => {
            let (major, minor, pages) = (7_u32.to_ne_bytes(), 28_u32.to_ne_bytes(), 256_u16.to_ne_bytes());
            let (flags, max_write) = (BIG_WRITES_AND_MAX_PAGES.to_ne_bytes(), MAX_TRANSFER_BYTES.to_ne_bytes());
            structure(64, &[(0, &major), (4, &minor), (12, &flags), (20, &max_write), (28, &pages)])
        }
        GETATTR | SETATTR => {
            let (valid_seconds, size) = (3600_u64.to_ne_bytes(), image.metadata()?.len().to_ne_bytes());
            let (inode, mode) = (1_u64.to_ne_bytes(), REGULAR_FILE.to_ne_bytes());
            structure(104, &[(0, &valid_seconds), (16, &inode), (24, &size), (76, &mode), (80, &one)])
        }
        OPEN => structure(16, &[(8, &DIRECT_IO.to_ne_bytes())]),
        READ => {
            let mut data = vec![0; length as usize];
            let read = image.read_at(&mut data, offset)?;
            data.truncate(read);
            mechanics.read(offset..offset + read as u64);
            data
        }
        WRITE => {
            image.write_all_at(&request[DATA..DATA + length as usize], offset)?;
            mechanics.write(offset..offset + u64::from(length));
            structure(8, &[(0, &length.to_ne_bytes())])
        }
        FSYNC => {
            mechanics.flush();
            Vec::new()
        }
        RELEASE => Vec::new(),
        _ => return Ok(None),
    }))
}
