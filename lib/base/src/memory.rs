//! Limits how much memory the server uses for clients that read content.
//!
//! Data for a client that reads slowly stays in the memory of the server. If all readers together exceed the limit, the
//! server disconnects those that have made no progress for the longest time. Readers never wait for memory, so slow
//! clients cannot keep others out.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::shutdown::Shutdown;

/// Default limit for the readers of a port.
const DEFAULT_MAX_BYTES: usize = 512 * 1024 * 1024;

/// A memory limit that several readers share. All clones belong to the same limit.
#[derive(Clone, Debug)]
pub struct MemoryLimit(Arc<Mutex<Table>>);

#[derive(Debug)]
struct Table {
    max_bytes: usize,
    /// Maximum memory of one reader. Without this limit, one reader of malicious content could cause the server to
    /// disconnect all others.
    max_reader_bytes: usize,
    /// Total memory of `readers`.
    used_bytes: usize,
    readers: HashMap<u64, Reader>,
    /// The last number that was used for [`Reader::progress`] or as the ID of a reader.
    last_number: u64,
}

#[derive(Debug)]
struct Reader {
    bytes: usize,
    /// Increases whenever the reader receives data. The reader with the smallest number has waited for the longest
    /// time.
    progress: u64,
    end: Shutdown,
}

impl Default for MemoryLimit {
    fn default() -> MemoryLimit {
        MemoryLimit::new(crate::cgroup::budget(DEFAULT_MAX_BYTES))
    }
}

impl MemoryLimit {
    pub fn new(max_bytes: usize) -> MemoryLimit {
        MemoryLimit(Arc::new(Mutex::new(Table {
            max_bytes,
            max_reader_bytes: max_bytes / 2,
            used_bytes: 0,
            readers: HashMap::new(),
            last_number: 0,
        })))
    }

    /// Registers a reader. `end` is triggered if the reader must give up its memory.
    pub fn reader(&self, end: Shutdown) -> ReaderMemory {
        let id = self.0.lock().add(end);
        ReaderMemory(Some(Arc::new(Registration { limit: self.clone(), id })))
    }
}

impl Table {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn add(&mut self, end: Shutdown) -> u64 {
        let id = self.next_number();
        self.readers.insert(id, Reader { bytes: 0, progress: id, end });
        id
    }

    fn remove(&mut self, id: u64) -> Option<Shutdown> {
        let reader = self.readers.remove(&id)?;
        self.used_bytes -= reader.bytes;
        Some(reader.end)
    }

    /// Adds memory to a reader, and removes readers until the others are within the limit. The caller must trigger the
    /// returned signals, which end the removed readers.
    fn grow(&mut self, id: u64, bytes: usize) -> Vec<Shutdown> {
        let progress = self.next_number();
        // A reader that is not in the table has been told to end, so its memory no longer counts.
        let Some(reader) = self.readers.get_mut(&id) else { return Vec::new() };
        reader.progress = progress;
        reader.bytes += bytes;
        self.used_bytes += bytes;
        let mut ended = Vec::new();
        if reader.bytes > self.max_reader_bytes {
            ended.extend(self.remove(id));
        }
        while self.used_bytes > self.max_bytes {
            let holders = self.readers.iter().filter(|(_, holder)| holder.bytes > 0);
            let Some((&oldest, _)) = holders.min_by_key(|(_, holder)| holder.progress) else { break };
            ended.extend(self.remove(oldest));
        }
        ended
    }

    fn shrink(&mut self, id: u64, bytes: usize) {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.bytes -= bytes;
            self.used_bytes -= bytes;
        }
    }
}

/// Counts the memory of one reader. All clones share the count. The default value has no limit.
#[derive(Clone, Debug, Default)]
pub struct ReaderMemory(Option<Arc<Registration>>);

#[derive(Debug)]
struct Registration {
    limit: MemoryLimit,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.limit.0.lock().remove(self.id);
    }
}

impl ReaderMemory {
    /// Starts a reservation of 0 bytes.
    pub fn reservation(&self) -> Reservation {
        Reservation { memory: self.clone(), bytes: 0 }
    }

    /// Counts data as used memory until the last reference to it is dropped.
    pub fn hold(&self, data: Bytes) -> Bytes {
        if self.0.is_none() {
            return data;
        }
        let mut reservation = self.reservation();
        reservation.resize(data.len());
        held(data, reservation)
    }
}

/// Memory that counts as used until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    memory: ReaderMemory,
    bytes: usize,
}

impl Reservation {
    /// Changes the size of the reservation. This may end other readers, or this one.
    pub fn resize(&mut self, bytes: usize) {
        let Some(reader) = &self.memory.0 else { return };
        let table = &reader.limit.0;
        let ended = match bytes.cmp(&self.bytes) {
            Ordering::Less => {
                table.lock().shrink(reader.id, self.bytes - bytes);
                Vec::new()
            }
            Ordering::Equal => return,
            Ordering::Greater => table.lock().grow(reader.id, bytes - self.bytes),
        };
        self.bytes = bytes;
        // Trigger the signals only now that the table is unlocked: a reader that ends may release its memory at once,
        // which locks the table again.
        for end in ended {
            #[cfg(feature = "server")]
            metrics::counter!("pinfold_slow_readers_ended_total").increment(1);
            end.trigger();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Keeps `guard` until the last reference to `data` is dropped.
pub fn held<T: Send + 'static>(data: Bytes, guard: T) -> Bytes {
    struct Held<T> {
        data: Bytes,
        _guard: T,
    }
    impl<T> AsRef<[u8]> for Held<T> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }
    Bytes::from_owner(Held { data, _guard: guard })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(limit: &MemoryLimit) -> (ReaderMemory, Shutdown) {
        let end = Shutdown::new();
        (limit.reader(end.clone()), end)
    }

    fn data(bytes: usize) -> Bytes {
        vec![7_u8; bytes].into()
    }

    fn used_bytes(limit: &MemoryLimit) -> usize {
        limit.0.lock().used_bytes
    }

    #[test]
    fn readers_without_progress_make_room_for_others() {
        let limit = MemoryLimit::new(100);
        let readers = [open(&limit), open(&limit), open(&limit), open(&limit)];
        let ended = || readers.each_ref().map(|(_, end)| end.is_triggered());
        let first = [0, 1, 2].map(|reader: usize| readers[reader].0.hold(data(30)));
        let _progress = readers[0].0.hold(data(10));
        assert_eq!(ended(), [false; 4]);
        let _new = readers[3].0.hold(data(50));
        assert_eq!(ended(), [false, true, true, false]);
        assert_eq!(used_bytes(&limit), 90);
        drop(first);
        assert_eq!(used_bytes(&limit), 60, "the memory of ended readers is not subtracted twice");
    }

    #[test]
    fn a_reader_that_needs_too_much_ends_instead_of_others() {
        let limit = MemoryLimit::new(100);
        let ((other, other_end), (greedy, greedy_end)) = (open(&limit), open(&limit));
        let _data = other.hold(data(50));
        let mut reservation = greedy.reservation();
        reservation.resize(50);
        assert!(!greedy_end.is_triggered());
        reservation.resize(51);
        assert!(greedy_end.is_triggered() && !other_end.is_triggered());
        reservation.resize(1000);
        assert!(!other_end.is_triggered());
        drop(reservation);
        assert_eq!(used_bytes(&limit), 50);
    }

    #[test]
    fn data_counts_until_its_last_reference_is_dropped() {
        let limit = MemoryLimit::new(100);
        let (reader, _) = open(&limit);
        let whole = reader.hold(data(40));
        assert_eq!(whole, data(40));
        let part = whole.slice(..1);
        drop((reader, whole));
        assert_eq!(used_bytes(&limit), 40);
        drop(part);
        assert_eq!(used_bytes(&limit), 0);
        assert!(limit.0.lock().readers.is_empty());
    }
}
