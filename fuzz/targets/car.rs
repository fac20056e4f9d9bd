//! Uploads CAR files in chunks. The first byte of the input is the size of the chunks.

#![no_main]

use api_gateway::add::{AddParams, Format, Input};
use bytes::Bytes;
use ipfs_unixfs::Attributes;
use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::upload::upload;

fuzz_target!(|data: &[u8]| {
    let Some((size, file)) = data.split_first() else { return };
    let uploaded = [usize::from(*size).max(1), file.len().max(1)].map(|size| {
        let pieces = file.chunks(size).map(|piece| Input::Data(Bytes::copy_from_slice(piece)));
        let begin = Input::File { path: "x.car".into(), attributes: Attributes::default() };
        let input = [begin].into_iter().chain(pieces).chain([Input::EndOfFile]).collect();
        let done = upload(AddParams { format: Format::Car, ..AddParams::default() }, input);
        done.map(|done| done.root).map_err(|error| error.message)
    });
    assert_eq!(
        uploaded[0].is_ok(),
        uploaded[1].is_ok(),
        "the result depends on how the file is split into pieces: {uploaded:?}"
    );
});
