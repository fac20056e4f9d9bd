//! The Rabin chunker. A chunk ends where the Rabin fingerprint of the last 16 bytes has zeros in its low bits. The
//! fingerprint is the remainder of a polynomial division over GF(2).

/// The irreducible polynomial that all IPFS implementations use.
const POLYNOMIAL: u64 = 17_437_180_132_763_653;
const DEGREE: u32 = 53;
const WINDOW_BYTES: usize = 16;

/// Finds the end of the current chunk.
#[derive(Debug)]
pub(super) struct Rabin {
    min_bytes: usize,
    max_bytes: usize,
    /// A chunk ends where these bits of the fingerprint are zero.
    mask: u64,
    tables: Tables,
    window: [u8; WINDOW_BYTES],
    window_at: usize,
    fingerprint: u64,
    /// Number of processed bytes of the current chunk.
    scanned: usize,
}

impl Rabin {
    /// `min_bytes` must be at least [`WINDOW_BYTES`].
    pub fn new(min_bytes: usize, average_bytes: usize, max_bytes: usize) -> Rabin {
        let mut rabin = Rabin {
            min_bytes,
            max_bytes,
            mask: (1 << average_bytes.ilog2()) - 1,
            tables: Tables::new(),
            window: [0; WINDOW_BYTES],
            window_at: 0,
            fingerprint: 0,
            scanned: 0,
        };
        rabin.begin_chunk();
        rabin
    }

    /// Returns the length of the chunk at the start of `buffer`, or `None` if more data is needed. Before the next
    /// call, the caller must either append data to the buffer or remove the returned chunk from it.
    pub fn find_cut(&mut self, buffer: &[u8]) -> Option<usize> {
        // A chunk cannot end before its minimum size. Skip the bytes that would have left the window by then.
        self.scanned = self.scanned.max(self.min_bytes - WINDOW_BYTES);
        for byte in buffer.get(self.scanned..)? {
            self.slide(*byte);
            self.scanned += 1;
            if self.scanned < self.min_bytes {
                continue;
            }
            if self.fingerprint & self.mask == 0 || self.scanned >= self.max_bytes {
                let end = self.scanned;
                self.begin_chunk();
                return Some(end);
            }
        }
        None
    }

    /// Resets the state. The initial window consists of zeros and a one, as in all IPFS implementations.
    fn begin_chunk(&mut self) {
        self.window = [0; WINDOW_BYTES];
        self.window_at = 0;
        self.fingerprint = 0;
        self.scanned = 0;
        self.slide(1);
    }

    /// Moves the window by one byte.
    fn slide(&mut self, byte: u8) {
        let leaving = std::mem::replace(&mut self.window[self.window_at], byte);
        self.window_at = (self.window_at + 1) % WINDOW_BYTES;
        self.fingerprint ^= self.tables.leaving[usize::from(leaving)];
        let top = (self.fingerprint >> (DEGREE - 8)) as usize;
        self.fingerprint = (self.fingerprint << 8 | u64::from(byte)) ^ self.tables.reduction[top];
    }
}

/// Lookup tables with one entry for each byte value.
#[derive(Debug)]
struct Tables {
    /// Contribution of the oldest byte in the window to the fingerprint. XOR removes this contribution.
    leaving: [u64; 256],
    /// After the fingerprint is shifted by 8 bits, XOR with this value reduces it modulo the polynomial. The index
    /// consists of the 8 bits above the polynomial's degree.
    reduction: [u64; 256],
}

impl Tables {
    fn new() -> Tables {
        let mut tables = Tables { leaving: [0; 256], reduction: [0; 256] };
        for byte in 0..=255_u8 {
            let at = usize::from(byte);
            let mut fingerprint = remainder(u64::from(byte));
            for _ in 1..WINDOW_BYTES {
                fingerprint = remainder(fingerprint << 8);
            }
            tables.leaving[at] = fingerprint;
            let overflow = u64::from(byte) << DEGREE;
            tables.reduction[at] = remainder(overflow) | overflow;
        }
        tables
    }
}

/// Returns the remainder of `value` divided by the polynomial.
fn remainder(mut value: u64) -> u64 {
    while value != 0 && value.ilog2() >= DEGREE {
        value ^= POLYNOMIAL << (value.ilog2() - DEGREE);
    }
    value
}
