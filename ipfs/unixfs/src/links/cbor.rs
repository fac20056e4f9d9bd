//! Finds the links in CBOR (RFC 8949) without decoding its values.

use super::{Add, parse_target};

const BYTES: u8 = 2;
const TEXT: u8 = 3;
const LIST: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;
/// The tag of a CID.
const LINK: u64 = 42;

/// Reports the links of a DAG-CBOR document.
pub fn scan(data: &[u8], add: Add<'_>) -> Result<(), String> {
    Scanner(data).value(add)
}

/// Reports the payload of a DAG-JOSE document, if it is a CID.
pub fn scan_jose(data: &[u8], add: Add<'_>) -> Result<(), String> {
    let mut scanner = Scanner(data);
    let (MAP, Some(entries)) = scanner.head()? else { return Err("not a map".to_owned()) };
    for _ in 0..entries {
        let is_payload = scanner.string(TEXT)? == b"payload";
        if !is_payload {
            scanner.value(add)?;
        } else if let Ok(target) = parse_target(scanner.string(BYTES)?) {
            add(target)?;
        }
    }
    Ok(())
}

/// The rest of a document.
struct Scanner<'a>(&'a [u8]);

impl<'a> Scanner<'a> {
    /// Skips one value, and reports the links in it.
    fn value(&mut self, add: Add<'_>) -> Result<(), String> {
        // Number of values that the open containers of known length still need. Within a container of indefinite
        // length, the count starts again, and the outer one waits in `outer`.
        let mut needed = 1_u64;
        let mut outer = Vec::new();
        while needed > 0 || !outer.is_empty() {
            let head = self.head()?;
            if head == (SIMPLE, None) {
                match outer.pop() {
                    Some(outer_needed) if needed == 0 => needed = outer_needed,
                    Some(_) | None => return Err("the end of a container that is not open".to_owned()),
                }
                continue;
            }
            needed = needed.saturating_sub(1);
            match head {
                (BYTES | TEXT, Some(length)) => {
                    self.take(length)?;
                }
                (LIST, Some(length)) => needed = needed.saturating_add(length),
                (MAP, Some(length)) => needed = needed.saturating_add(length.saturating_mul(2)),
                (BYTES | TEXT | LIST | MAP, None) => outer.push(std::mem::take(&mut needed)),
                (TAG, Some(LINK)) => {
                    let bytes = self.string(BYTES)?.strip_prefix(&[0]).ok_or("a link does not begin with 0")?;
                    add(parse_target(bytes)?)?;
                }
                (TAG, Some(_)) => needed = needed.saturating_add(1),
                (_, Some(_)) => {}
                (_, None) => return Err("a number of indefinite length".to_owned()),
            }
        }
        Ok(())
    }

    /// Reads the major type of the next item, and its number. `None` stands for an indefinite length, or its end.
    fn head(&mut self) -> Result<(u8, Option<u64>), String> {
        let first = self.take(1)?[0];
        let number = match first & 0x1f {
            small @ 0..24 => Some(u64::from(small)),
            size @ 24..28 => {
                // The number follows in 1, 2, 4 or 8 bytes.
                let bytes = self.take(1 << (size - 24))?;
                Some(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
            }
            31 => None,
            _ => return Err(format!("the reserved byte {first:#x}")),
        };
        Ok((first >> 5, number))
    }

    fn string(&mut self, major: u8) -> Result<&'a [u8], String> {
        match self.head()? {
            (found, Some(length)) if found == major => self.take(length),
            _ => Err("a value has the wrong type".to_owned()),
        }
    }

    fn take(&mut self, bytes: u64) -> Result<&'a [u8], String> {
        let taken = usize::try_from(bytes).ok().and_then(|bytes| self.0.split_off(..bytes));
        taken.ok_or_else(|| "the document is incomplete".to_owned())
    }
}
