//! Folders that change while they are read. The reader waits for room in the outbox, so a test can act between two batches.

use std::path::Path;

use tokio::sync::mpsc;

use super::*;
use crate::upload::Selection;

/// Calls `disturb` with the number of each batch.
fn build(folder: &Path, mut disturb: impl FnMut(usize)) -> Outcome<Built> {
    let (sender, mut batches) = mpsc::channel(1);
    let inputs = [Input::path(folder)?];
    let reader = std::thread::spawn(move || {
        let recipe = Recipe::of(&api::AddOptions::default())?;
        let walk = Walk::new(&Selection::default())?;
        Builder::new(recipe, Known::default(), None, &mut Outbox::new(sender)).run(&inputs, &walk)
    });
    let mut number = 0;
    while batches.blocking_recv().is_some() {
        disturb(number);
        number += 1;
    }
    reader.join().unwrap()
}

fn large(seed: u32) -> Vec<u8> {
    (0..1 << 20).flat_map(|number: u32| [number.to_be_bytes(), seed.to_be_bytes()]).flatten().collect()
}

fn folder_with_large_file() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("a"), large(0)).unwrap();
    std::fs::write(folder.path().join("b"), "small").unwrap();
    std::fs::write(folder.path().join("c"), "stays").unwrap();
    folder
}

#[test]
fn a_rewritten_file_is_read_again_and_a_deleted_one_is_named() {
    let folder = folder_with_large_file();
    let disturbed = build(folder.path(), |number| {
        if number == 0 {
            std::fs::write(folder.path().join("a"), "saved again").unwrap();
            std::fs::remove_file(folder.path().join("b")).unwrap();
        }
    });
    let disturbed = disturbed.unwrap();
    assert_eq!(disturbed.roots, build(folder.path(), |_| {}).unwrap().roots);
    let [warning] = &disturbed.left_out.warnings()[..] else { panic!("{:?}", disturbed.left_out) };
    assert!(warning.contains("/b was deleted"), "{warning}");
}

#[test]
fn a_file_that_keeps_changing_is_named() {
    use std::os::unix::fs::FileExt as _;

    let folder = folder_with_large_file();
    let file = std::fs::File::options().write(true).open(folder.path().join("a")).unwrap();
    let mut content = large(0);
    let built = build(folder.path(), |number| {
        // Each block must be new, or it is not sent. The size changes too, because the clock of a file system is coarse.
        content.iter_mut().step_by(4096).for_each(|byte| *byte = number as u8 + 100);
        content.push(0);
        file.write_all_at(&content, 0).unwrap();
    });
    assert!(built.unwrap().left_out.warnings().concat().contains("/a changed while it was read"));
}

#[test]
fn a_folder_that_goes_away_is_not_stored_as_an_empty_one() {
    let folder = folder_with_large_file();
    let built = build(folder.path(), |_| drop(std::fs::remove_dir_all(folder.path())));
    assert!(built.err().unwrap().to_string().contains("unmounted"));
}
