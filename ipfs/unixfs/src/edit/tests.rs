use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::executor::block_on;
use parking_lot::Mutex;
use pinfold_base::Error;
use proptest::prelude::*;

use super::*;
use crate::dag::{Links, UnixFs, UnixFsKind, raw_block};
use crate::{Mtime, Profile, Sharding, Verified};

/// Folders with more than three entries are sharded, and their tries are deep.
const TINY: CidFormat =
    CidFormat { sharding: Sharding { max_entries: 3, fanout: 8, ..CidFormat::V1.sharding }, ..CidFormat::V1 };

#[derive(Clone, Default)]
struct Memory {
    blocks: Arc<Mutex<HashMap<Cid, Bytes>>>,
    reads: Arc<AtomicUsize>,
}

impl BlockSource for Memory {
    async fn blocks(&self, cids: Vec<Cid>) -> pinfold_base::Result<Vec<Verified>> {
        self.reads.fetch_add(cids.len(), Ordering::Relaxed);
        let blocks = self.blocks.lock();
        let read = |cid: &Cid| Some(Verified::unchanged(*cid, blocks.get(cid)?.clone()));
        cids.iter().map(|cid| read(cid).ok_or_else(|| Error::not_found(format!("no block {cid}")))).collect()
    }
}

/// The reference, which is imported as a whole.
#[derive(Clone, Debug, PartialEq)]
enum Tree {
    File(u8),
    Folder(Attributes, BTreeMap<Bytes, Tree>),
}

fn file(number: u8) -> Target {
    Target { cid: raw_block(CidFormat::V1, vec![number].into()).cid, dag_bytes: 1 << (number % 20) }
}

fn path(text: &str) -> Path {
    text.split('/').filter(|_| !text.is_empty()).map(|name| Bytes::from(name.to_owned())).collect()
}

fn to(text: &str) -> Destination {
    Destination { path: path(text), if_exists: IfExists::Merge, makes_parents: true, name_within: None }
}

fn remove(text: &str) -> Change {
    Change::Remove { path: path(text), is_recursive: true, may_be_missing: false }
}

impl Tree {
    fn empty() -> Tree {
        Tree::Folder(Attributes::default(), BTreeMap::new())
    }

    fn flat(count: usize) -> Tree {
        let attributes = Attributes { mode: Some(0o750), mtime: Some(Mtime { seconds: 7, nanoseconds: 0 }) };
        Tree::Folder(attributes, (0..count).map(|at| (long_name(at).into(), Tree::File(at as u8))).collect())
    }

    fn import(&self, format: CidFormat, memory: &Memory) -> Target {
        let (attributes, entries) = match self {
            Tree::File(number) => return file(*number),
            Tree::Folder(attributes, entries) => (attributes, entries),
        };
        let mut listed = DirectoryEntries::default();
        for (name, entry) in entries {
            let target = entry.import(format, memory);
            listed.push(name, &target.cid.to_bytes(), target.dag_bytes);
        }
        let store = |(block, node): (Block, crate::Node)| {
            memory.blocks.lock().insert(block.cid, block.data);
            Target { cid: node.cid, dag_bytes: node.dag_bytes }
        };
        listed
            .into_blocks(format, *attributes)
            .map(|next| store(next.unwrap()))
            .fold(None, |_, last| Some(last))
            .unwrap()
    }

    fn entries(&mut self) -> Option<&mut BTreeMap<Bytes, Tree>> {
        match self {
            Tree::File(_) => None,
            Tree::Folder(_, entries) => Some(entries),
        }
    }

    fn at(&mut self, path: &[Bytes]) -> Option<&mut Tree> {
        path.iter().try_fold(self, |tree, name| tree.entries()?.get_mut(name))
    }

    fn take(&mut self, path: &[Bytes]) -> Option<Tree> {
        let (name, parent) = path.split_last()?;
        self.at(parent)?.entries()?.remove(name)
    }

    fn merge(&mut self, source: Tree) -> Option<()> {
        match (self, source) {
            (Tree::File(own), Tree::File(number)) => *own = number,
            (Tree::Folder(_, own), Tree::Folder(_, entries)) => {
                for (name, entry) in entries {
                    match own.get_mut(&name) {
                        Some(existing) => existing.merge(entry)?,
                        None => drop(own.insert(name, entry)),
                    }
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn put(&mut self, source: Tree, to: &Destination) -> Option<()> {
        match (self.at(&to.path), to.if_exists) {
            (Some(_), IfExists::Fail) => return None,
            (Some(existing), IfExists::Merge) => return existing.merge(source),
            (Some(_), IfExists::Replace) | (None, _) => {}
        }
        let (name, parents) = to.path.split_last()?;
        let mut folder = self;
        for parent in parents {
            let entries = folder.entries()?;
            if to.makes_parents {
                entries.entry(parent.clone()).or_insert_with(Tree::empty);
            }
            folder = entries.get_mut(parent)?;
        }
        folder.entries()?.insert(name.clone(), source);
        Some(())
    }

    fn change(&mut self, change: &Change) -> Option<()> {
        match change {
            Change::Put { target, to } => self.put(Tree::File((0..).find(|at| file(*at) == *target)?), to),
            Change::MakeFolder { attributes, to } => self.put(Tree::Folder(*attributes, BTreeMap::new()), to),
            Change::Copy { from, to } => {
                let source = self.at(from)?.clone();
                self.put(source, to)
            }
            Change::Move { from, to } if to.path.starts_with(from) => None,
            Change::Move { from, to } => {
                let source = self.take(from)?;
                self.put(source, to)
            }
            Change::Remove { path, is_recursive, may_be_missing } => match self.take(path) {
                Some(mut removed) => (*is_recursive || removed.entries().is_none()).then_some(()),
                None => may_be_missing.then_some(()),
            },
            Change::Expect { path, cid } => {
                let found = self.at(path).map(|tree| tree.import(TINY, &Memory::default()).cid);
                (found == *cid).then_some(())
            }
        }
    }
}

fn long_name(number: usize) -> String {
    format!("{number:0100}")
}

/// Applies one edit, and stores its blocks.
fn edit(memory: &Memory, format: CidFormat, root: Cid, changes: &[Change]) -> Result<(Edited, Effect)> {
    block_on(async {
        let mut editor = Editor::new(memory.clone(), format, Some(root)).await?;
        let effect = editor.apply(changes).await?;
        let edited = editor.finish().await?;
        memory.blocks.lock().extend(edited.blocks.iter().map(|block| (block.cid, block.data.clone())));
        Ok((edited, effect))
    })
}

fn any_change() -> impl Strategy<Value = Change> {
    let any_path = || "([a-b]/){0,2}[a-l]".prop_map(|text| path(&text));
    let destination =
        || {
            let if_exists = prop::sample::select(vec![IfExists::Fail, IfExists::Merge, IfExists::Replace]);
            (any_path(), if_exists, prop::bool::weighted(0.8)).prop_map(|(path, if_exists, makes_parents)| {
                Destination { path, if_exists, makes_parents, name_within: None }
            })
        };
    prop_oneof![
        8 => (0..4_u8, destination()).prop_map(|(number, to)| Change::Put { target: file(number), to }),
        2 => ("([a-b]/)?[a-c]", destination()).prop_map(|(from, to)| Change::Copy { from: path(&from), to }),
        2 => (any_path(), destination()).prop_map(|(from, to)| Change::Move { from, to }),
        2 => (prop::option::of(1..3_u32), destination())
            .prop_map(|(mode, to)| Change::MakeFolder { attributes: Attributes { mode, mtime: None }, to }),
        6 => (any_path(), any::<bool>(), prop::bool::weighted(0.8))
            .prop_map(|(path, is_recursive, may_be_missing)| Change::Remove { path, is_recursive, may_be_missing }),
        1 => (any_path(), prop::option::of(0..2_u8))
            .prop_map(|(path, number)| Change::Expect { path, cid: number.map(|number| file(number).cid) }),
    ]
}

proptest! {
    #[test]
    fn edits_happen_wholly_or_not_at_all_and_give_the_cids_of_an_upload(
        batches in prop::collection::vec(prop::collection::vec(prop::collection::vec(any_change(), 1..3), 1..8), 1..25),
    ) {
        let memory = Memory::default();
        let mut tree = Tree::empty();
        let mut root = None;
        for batch in batches {
            let mut editor = block_on(Editor::new(memory.clone(), TINY, root)).unwrap();
            for changes in batch {
                let mut changed = tree.clone();
                let is_possible = changes.iter().try_for_each(|change| changed.change(change)).is_some();
                let applied = block_on(editor.apply(&changes));
                prop_assert_eq!(applied.is_ok(), is_possible, "{:?}: {:?}", changes, applied);
                if is_possible {
                    tree = changed;
                }
            }

            let edited = block_on(editor.finish()).unwrap();
            let imported = Memory::default();
            prop_assert_eq!(edited.root, tree.import(TINY, &imported));
            let mut stored = memory.blocks.lock();
            for Block { cid, data } in edited.blocks {
                prop_assert!(imported.blocks.lock().contains_key(&cid), "a block is garbage");
                stored.insert(cid, data);
            }
            prop_assert!(imported.blocks.lock().keys().all(|cid| stored.contains_key(cid)), "a block is missing");
            root = Some(edited.root.cid);
        }
    }
}

#[test]
fn a_folder_is_sharded_exactly_above_the_threshold_in_both_directions() {
    for format in [CidFormat::V0, Profile::V1Of2025.format()] {
        let memory = Memory::default();
        let import = |count: usize, memory: &Memory| Tree::flat(count).import(format, memory);
        let is_sharded = |count: &usize| {
            let memory = Memory::default();
            import(*count, &memory);
            memory.blocks.lock().len() > 1
        };
        let counts: Vec<usize> = (1700..2000).collect();
        let first_sharded = counts[counts.partition_point(|count| !is_sharded(count))];

        let mut root = import(first_sharded - 2, &memory);
        for count in first_sharded - 2..first_sharded + 1 {
            let put = Change::Put { target: file(count as u8), to: to(&long_name(count)) };
            root = edit(&memory, format, root.cid, &[put]).unwrap().0.root;
            assert_eq!(root, import(count + 1, &Memory::default()));
        }
        for count in (first_sharded - 2..first_sharded + 1).rev() {
            root = edit(&memory, format, root.cid, &[remove(&long_name(count))]).unwrap().0.root;
            assert_eq!(root, import(count, &Memory::default()));
        }
    }
}

#[test]
fn an_edit_of_a_large_folder_touches_few_blocks() {
    let memory = Memory::default();
    let root = Tree::flat(50_000).import(CidFormat::V1, &memory).cid;
    for (change, max_reads) in [(Change::Put { target: file(1), to: to("new") }, 4), (remove(&long_name(7)), 40)] {
        memory.reads.store(0, Ordering::Relaxed);
        let (edited, _) = edit(&memory, CidFormat::V1, root, &[change]).unwrap();
        assert!(edited.blocks.len() <= 4 && memory.reads.load(Ordering::Relaxed) <= max_reads, "{:?}", memory.reads);
    }
}

#[test]
fn only_removing_and_overwriting_destroy() {
    let memory = Memory::default();
    let root = Tree::empty().import(TINY, &memory).cid;
    let put = |number: u8, text: &str| Change::Put { target: file(number), to: to(text) };
    let root = edit(&memory, TINY, root, &[put(1, "a/x"), put(2, "b/x")]).unwrap().0.root.cid;
    for (change, effect) in [
        (put(1, "a/x"), Effect::KeepsAll),
        (put(2, "a/y"), Effect::KeepsAll),
        (Change::Move { from: path("a"), to: to("c") }, Effect::KeepsAll),
        (put(2, "a/x"), Effect::Destroys),
        (Change::Move { from: path("a"), to: to("b") }, Effect::Destroys),
        (remove("a"), Effect::Destroys),
        (
            Change::Move { from: path("a"), to: Destination { name_within: Some("a".into()), ..to("b") } },
            Effect::KeepsAll,
        ),
    ] {
        assert_eq!(edit(&memory, TINY, root, std::slice::from_ref(&change)).unwrap().1, effect, "{change:?}");
    }
}

#[test]
fn bad_edits_name_their_cause() {
    let memory = Memory::default();
    let root = Tree::empty().import(TINY, &memory).cid;
    let put = |text: &str| Change::Put { target: file(1), to: to(text) };
    for (changes, cause) in [
        (vec![put("a/../b")], "the part . or .."),
        (vec![put("a//b")], "an empty part"),
        (vec![put(&"x".repeat(256))], "256 bytes"),
        (vec![put(&["x"; 257].join("/"))], "more than 256 parts"),
        (vec![put("a"); 1001], "1001 changes"),
        (vec![put("a/b"), Change::Move { from: path("a"), to: to("a/c") }], "into itself"),
        (vec![put("a"), put("a/b")], "\"/a\" is no folder"),
        (vec![put("a/b"), put("a")], "\"/a\" is a folder"),
        (vec![remove("")], "the top folder"),
    ] {
        let error = edit(&memory, TINY, root, &changes).err().unwrap().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_folder_with_a_repeated_name_is_not_edited() {
    let mut links = Links::default();
    for number in [1, 2] {
        links.push(b"twice", &file(number).cid.to_bytes(), 1);
    }
    let (block, _) = links.close(TINY, &UnixFs::new(UnixFsKind::Directory), 0);
    let memory = Memory::default();
    memory.blocks.lock().insert(block.cid, block.data);
    let error = edit(&memory, TINY, block.cid, &[Change::Put { target: file(1), to: to("a") }]).err().unwrap();
    assert!(error.to_string().contains("an entry twice"), "{error}");
}

#[test]
fn copies_of_copies_cost_a_block_each() {
    let memory = Memory::default();
    let root = Tree::flat(1).import(CidFormat::V1, &memory).cid;
    let copies: Vec<Change> = (0..100).map(|at| Change::Copy { from: path(""), to: to(&format!("c{at}")) }).collect();
    let (edited, _) = edit(&memory, CidFormat::V1, root, &copies).unwrap();
    assert_eq!((edited.blocks.len(), edited.root.dag_bytes), (100, u64::MAX));
}
