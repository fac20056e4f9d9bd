//! Compares folders.

use super::*;

/// Returns the path of each change, behind one sign for each side that has it.
async fn compare(memory: &Memory, old: Option<Cid>, new: Cid) -> Vec<String> {
    let folder = |cid| Entry { cid, kind: EntryKind::Folder };
    let text = |change: Change| {
        let signs = [change.old.map_or("", |_| "-"), change.new.map_or("", |_| "+")].concat();
        signs + &String::from_utf8(bstr::join("/", change.path)).unwrap()
    };
    changes(memory.clone(), old.map(folder), Some(folder(new))).map_ok(text).try_collect().await.unwrap()
}

fn folder(memory: &Memory, entries: &[(&str, Cid)]) -> Cid {
    let mut sorted = DirectoryEntries::default();
    entries.iter().for_each(|(name, cid)| sorted.push(name, &cid.to_bytes(), 1));
    let (block, node) = sorted.into_blocks(FORMAT, Attributes::default()).last().unwrap().unwrap();
    memory.put(vec![block]);
    node.cid
}

#[tokio::test]
async fn changes_are_sorted_and_include_what_is_below_a_folder() {
    let memory = Memory::default();
    let [one, two] = [b"1", b"2"].map(|data| memory.add(codec::RAW, data.to_vec()));
    let same = folder(&memory, &[("x", one)]);
    let old = folder(&memory, &[("a", one), ("b", same), ("c", same), ("d", one), ("e", same)]);
    let inner = folder(&memory, &[("x", two), ("y", one)]);
    let new = folder(&memory, &[("a", same), ("b", same), ("c", inner), ("f", one)]);
    assert_eq!(compare(&memory, Some(old), new).await, ["-+a", "+a/x", "-+c/x", "+c/y", "-d", "-e", "-e/x", "+f"]);
    assert_eq!(compare(&memory, None, inner).await, ["+", "+x", "+y"]);
    assert!(compare(&memory, Some(new), new).await.is_empty());
}

#[tokio::test]
async fn a_small_change_in_a_sharded_folder_needs_few_blocks() {
    let memory = Memory::default();
    let names = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("{number:06}")).collect::<Vec<_>>();
    let (old, new) = (memory.add_directory(&names(0..10_000)), memory.add_directory(&names(1..10_001)));
    assert_eq!(compare(&memory, Some(old), new).await, ["-000000", "+010000"]);
    assert!(memory.requested().len() <= 12);
    assert_eq!(compare(&memory, None, new).await.len(), 10_001);
}
