//! Tests `ctl get`, `cat`, `ls` and `export`. They must return exactly the added content from any peer, and must refuse
//! damaged content.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cid::Cid;
use ctl::local::cluster::Ipfs;
use ipfs_unixfs::{Block, car, codec};
use ipld_dagpb::{PbLink, PbNode};
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_test_http::Request;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;

/// The default size of a chunk.
const CHUNK_BYTES: usize = 256 * 1024;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Creates files of different sizes, in folders with different numbers of files.
fn write_tree(top: &Path) {
    for folder in ["a/b", "many"] {
        std::fs::create_dir_all(top.join(folder)).unwrap();
    }
    std::fs::write(top.join("empty"), "").unwrap();
    std::fs::write(top.join("a/Grüße an alle.txt"), "hello").unwrap();
    std::fs::write(top.join("a/b/large.bin"), content::bytes(50, 5 * CHUNK_BYTES + 17)).unwrap();
    std::os::unix::fs::symlink("a/b/large.bin", top.join("link")).unwrap();
    for number in 0..300 {
        std::fs::write(top.join(format!("many/{number}")), content::bytes(number, number as usize * 10)).unwrap();
    }
}

/// Returns the content of each file and the target of each symlink, by path.
fn read_tree(top: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let kind = std::fs::symlink_metadata(&path).unwrap().file_type();
            if kind.is_dir() {
                folders.push(path);
                continue;
            }
            let content = match kind.is_symlink() {
                true => std::fs::read_link(&path).unwrap().into_os_string().into_encoded_bytes(),
                false => std::fs::read(&path).unwrap(),
            };
            found.insert(path.strip_prefix(top).unwrap().to_owned(), content);
        }
    }
    found
}

async fn assert_a_folder_comes_back(cluster: &TestCluster) {
    let outer = tempfile::tempdir().unwrap();
    let original = outer.path().join("original");
    write_tree(&original);
    let one_copy = ["--replication-min", "1", "--replication-max", "1"];
    let cid = cluster.ctl_prints(0, &[&["add", "-r", "-Q", text(&original)], &one_copy[..]].concat()).await;
    let cid = cid.trim();
    for index in 0..cluster.len() {
        let copy = outer.path().join(format!("copy{index}"));
        let saved = cluster.ctl_prints(index, &["get", cid, "-o", text(&copy)]).await;
        assert!(saved.contains("303 files") && !saved.contains("unchanged"), "{saved}");
        assert!(read_tree(&copy) == read_tree(&original), "peer {index}: {:?}", read_tree(&copy).keys());

        std::fs::remove_file(copy.join("many/7")).unwrap();
        let again = cluster.ctl_json(index, &["get", cid, "-o", text(&copy)]).await;
        assert_eq!((&again["files"], &again["unchanged_files"]), (&json!(303), &json!(302)));
        assert!(read_tree(&copy) == read_tree(&original));

        let (path, file) = (format!("/ipfs/{cid}/a/b/large.bin"), outer.path().join(format!("file{index}")));
        cluster.ctl_prints(index, &["get", &path, "-o", text(&file)]).await;
        assert!(std::fs::read(file.join("large.bin")).unwrap() == content::bytes(50, 5 * CHUNK_BYTES + 17));
        assert_eq!(cluster.ctl_prints(index, &["cat", &format!("{cid}/a/Grüße an alle.txt")]).await, "hello");
        let listed = cluster.ctl_prints(index, &["ls", cid]).await;
        let names: Vec<&str> = listed.lines().map(|line| line.splitn(2, ' ').last().unwrap().trim_start()).collect();
        assert_eq!(names, ["- a/", "0 empty", "- link -> a/b/large.bin", "- many/"]);
    }

    let archive = outer.path().join("all.car");
    cluster.ctl_prints(0, &["export", cid, "-o", text(&archive)]).await;
    let added = cluster.ctl_prints(0, &["add", "-Q", "--format", "car", text(&archive)]).await;
    assert_eq!(added.trim(), cid, "the archive is complete");
}

// guarantees: D10
#[tokio::test(flavor = "multi_thread")]
async fn a_folder_comes_back_as_it_was_added_from_every_peer() {
    assert_a_folder_comes_back(&TestCluster::start(2).await).await;
}

// guarantees: D10
#[tokio::test(flavor = "multi_thread")]
async fn a_folder_comes_back_from_kubo_nodes() {
    if are_met(&[Need::Kubo]) {
        assert_a_folder_comes_back(&TestCluster::start_with(2, Ipfs::StartKubo, Vec::new()).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ctl_add_shows_a_url_that_opens_the_file() {
    let cluster = TestCluster::start(1).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "hello").unwrap();
    let (code, _, notes) = cluster.run_ctl(0, &["add", text(file.path())]).await;
    let url = notes.lines().find_map(|line| line.strip_prefix("open it at http://localhost:")).unwrap_or_default();
    let (port, path) = url.split_once('/').unwrap_or_else(|| panic!("{code} {notes}"));
    let answer = Request::new("GET", &format!("/{path}")).send(&format!("127.0.0.1:{port}")).await.unwrap();
    assert_eq!((answer.status, answer.text().as_str()), (200, "hello"));
}

/// The download fails in the middle of a file. When it is repeated, `ctl` must not download the saved part again. To
/// prove this, the blocks of this part are damaged on the peer.
// guarantees: D11
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_download_continues_and_never_shows_an_incomplete_file() {
    let cluster = TestCluster::start(1).await;
    let outer = tempfile::tempdir().unwrap();
    let (original, copy) = (outer.path().join("movie.bin"), outer.path().join("copy"));
    let data = content::bytes(60, 20 * CHUNK_BYTES);
    std::fs::write(&original, &data).unwrap();
    let cid = cluster.ctl_prints(0, &["add", "-Q", "--cid-version", "1", text(&original)]).await;
    let cid = cid.trim();
    let chunk = |number: usize| &data[number * CHUNK_BYTES..(number + 1) * CHUNK_BYTES];
    let [early, late] = [2, 17].map(|number| pinfold_tests::stored::find(cluster.peer(0), chunk(number)).unwrap());

    late.write(&content::bytes(61, CHUNK_BYTES)).unwrap();
    let get = ["get", cid, "-o", text(&copy)];
    let (code, _, errors) = cluster.run_ctl(0, &get).await;
    assert!(code == 2 && errors.contains("no peer has this content"), "{code} {errors}");
    assert!(!copy.join(cid).exists());

    early.write(&content::bytes(62, CHUNK_BYTES)).unwrap();
    late.write(chunk(17)).unwrap();
    cluster.ctl_prints(0, &get).await;
    assert!(std::fs::read(copy.join(cid)).unwrap() == data);
    assert_eq!(std::fs::read_dir(&copy).unwrap().count(), 1, "no temporary files remain");

    std::fs::write(copy.join(cid), "mine").unwrap();
    early.write(chunk(2)).unwrap();
    let (code, _, errors) = cluster.run_ctl(0, &get).await;
    assert!(code == 1 && errors.contains("--force"), "{code} {errors}");
    assert_eq!(std::fs::read(copy.join(cid)).unwrap(), b"mine");
    cluster.ctl_prints(0, &[&get[..], &["--force"]].concat()).await;
    assert!(std::fs::read(copy.join(cid)).unwrap() == data);
}

fn block(codec: u64, data: Vec<u8>) -> Block {
    Block { cid: Cid::new_v1(codec, Code::Sha2_256.digest(&data)), data: data.into() }
}

/// The block of a directory or a symlink, depending on the type in `unixfs` (1 or 4).
fn node(unixfs: Vec<u8>, entries: &[(&str, Cid)]) -> Block {
    let links = entries.iter().map(|(name, cid)| PbLink { cid: *cid, name: Some((*name).to_owned()), size: Some(1) });
    block(codec::DAG_PB, PbNode { links: links.collect(), data: Some(unixfs.into()) }.into_bytes())
}

// guarantees: D11
#[tokio::test(flavor = "multi_thread")]
async fn a_malicious_folder_cannot_write_outside_of_the_target() {
    let cluster = TestCluster::start(1).await;
    let outer = tempfile::tempdir().unwrap();
    let (top, outside) = (outer.path().join("top"), outer.path().join("outside"));
    std::fs::create_dir(&outside).unwrap();
    let evil = block(codec::RAW, b"evil".to_vec());
    let inner = node(vec![8, 1], &[("file", evil.cid)]);
    let target = text(&outside).as_bytes();
    let link = node([&[8, 4, 18, target.len() as u8], target].concat(), &[]);
    let absolute = text(&outside.join("file")).to_owned();
    let folders = [
        (vec![("../outside/file", evil.cid)], 1),
        (vec![("..", inner.cid)], 1),
        (vec![(absolute.as_str(), evil.cid)], 1),
        // The symlink points to a folder, and there is also a real folder with the same name.
        (vec![("link", link.cid), ("link", inner.cid)], 0),
        (vec![("link", link.cid)], 0),
    ];
    for (entries, expected) in folders {
        let folder = node(vec![8, 1], &entries);
        let root = folder.cid.to_string();
        let archive = outer.path().join("evil.car");
        let blocks = [folder, inner.clone(), link.clone(), evil.clone()];
        std::fs::write(&archive, car::writer::encode(&blocks[0].cid, &blocks)).unwrap();
        cluster.ctl_prints(0, &["add", "--format", "car", text(&archive)]).await;
        let (code, out, errors) = cluster.run_ctl(0, &["get", &root, "-o", text(&top)]).await;
        assert_eq!(code, expected, "{entries:?}: {out}{errors}");
        assert!(errors.contains("cannot be used") || errors.contains("leads out of the folder"), "{errors}");
        assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0, "{entries:?}");
        assert!(!read_tree(&top).values().any(|content| content == target), "{entries:?}");
    }
}
