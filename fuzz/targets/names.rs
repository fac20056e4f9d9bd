//! Reads a shared list as a mirror does, and the other input of names. How a list is cut into pieces must not matter.

#![no_main]

use pinfold_common::formats::shared_list::Reader;
use pinfold_common::model::names::{key, parse_followed};
use pinfold_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let read = |size: usize| {
        let mut reader = Reader::default();
        let entries: Vec<_> = data.chunks(size).map(|piece| reader.feed(piece)).collect::<Result<_, _>>().ok()?;
        reader.finish().ok().map(|()| entries.concat())
    };
    assert_eq!(read(7), read(usize::MAX));
    if let Ok(bytes) = key::from_file(data.to_vec()) {
        key::id(&bytes).expect("a usable key");
    }
    if let Ok(path) = parse_followed(&String::from_utf8_lossy(data)) {
        assert!(path.starts_with("/ipns/"));
    }
});
