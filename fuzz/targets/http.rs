//! Finds the boundaries between the HTTP/1 requests on a connection. The result must not depend on how the bytes are
//! split into chunks.

#![no_main]

use pinfold_fuzz::fuzz_target;
use pinfold_http::framing::{Body, Chunk, Head, Progress, parse_head};

/// Returns the position at which each valid request ends, and whether an invalid one follows.
fn boundaries(data: &[u8], step: usize) -> (Vec<usize>, bool) {
    let (mut ends, mut done, mut available) = (Vec::new(), 0, 0);
    let mut chunk: Option<Chunk> = None;
    loop {
        let rest = &data[done..available];
        let taken = match chunk {
            None => match parse_head(rest) {
                Head::Invalid | Head::Ambiguous => return (ends, true),
                Head::Partial => 0,
                Head::Complete { length, body: Body::Sized(size), .. } => {
                    // Skip the whole body at once, because its length is known.
                    let end = usize::try_from(size).ok().and_then(|size| (done + length).checked_add(size));
                    let Some(end) = end.filter(|end| *end <= data.len()) else { return (ends, false) };
                    available = available.max(end);
                    ends.push(end);
                    end - done
                }
                Head::Complete { length, body: Body::Chunked(first), .. } => {
                    chunk = Some(first);
                    length
                }
            },
            Some(current) => match current.advance(rest) {
                Err(_) => return (ends, true),
                Ok(Progress { taken, next }) => {
                    chunk = next;
                    if next.is_none() {
                        ends.push(done + taken);
                    }
                    taken
                }
            },
        };
        done += taken;
        if taken == 0 {
            if available == data.len() {
                return (ends, false);
            }
            available = (available + step).min(data.len());
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let whole = boundaries(data, data.len().max(1));
    for step in [1, 7] {
        assert_eq!(boundaries(data, step), whole, "in steps of {step} bytes");
    }
});
