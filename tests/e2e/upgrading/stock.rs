//! The files that the cluster has stored before its upgrade.

use pinfold_tests::cluster::TestCluster;
use pinfold_tests::process::run;
use pinfold_tests::{content, stored};

use super::operator::Operator;

const FOLDERS: u64 = 100;
const FILES_PER_FOLDER: u64 = 1000;
const LARGE_FILES: u64 = 2;
const LARGE_BYTES: usize = 200_000_000;
/// The pieces of a file whose pin has been removed.
const REMOVED: [u64; 2] = [1, 2];

pub struct Stock {
    /// The CID of the folder with all files.
    pub root: String,
    /// The CID of a file whose pin has been removed.
    pub removed: String,
    folder: tempfile::TempDir,
}

/// The path and the content of a small file.
pub fn small_file(number: u64) -> (String, Vec<u8>) {
    let number = number % (FOLDERS * FILES_PER_FOLDER);
    (format!("{}/{number}", number % FOLDERS), content::bytes(number, 1500))
}

impl Stock {
    pub async fn create(operator: &Operator) -> Stock {
        let folder = tempfile::tempdir().unwrap();
        let (files, removed) = (folder.path().join("files"), folder.path().join("removed"));
        (0..FOLDERS).for_each(|number| std::fs::create_dir_all(files.join(number.to_string())).unwrap());
        let large = (0..LARGE_FILES).map(|number| (format!("large{number}"), content::bytes(number, LARGE_BYTES)));
        for (path, data) in (0..FOLDERS * FILES_PER_FOLDER).map(small_file).chain(large) {
            std::fs::write(files.join(path), data).unwrap();
        }
        eprintln!("adding the files");
        let add = ["add", "-Q", "--wait"];
        let options = ["-r", files.to_str().unwrap()];
        let root = operator.run(&[&add[..], &options].concat()).await;
        std::fs::write(&removed, stored::file(&REMOVED)).unwrap();
        let cid = operator.run(&[&add[..], &stored::PIECE_ARGUMENTS, &[removed.to_str().unwrap()]].concat()).await;
        operator.run(&["pin", "rm", "--wait", &cid]).await;
        Stock { root, removed: cid, folder }
    }

    pub async fn assert_is_whole(&self, cluster: &TestCluster, operator: &Operator) {
        // A scrub fails if it finds damage.
        eprintln!("scrubbing");
        operator.run(&["ipfs", "scrub", "--wait"]).await;
        let keepers = cluster.cluster.peers.iter().filter(|peer| stored::has_all(peer, &REMOVED));
        assert_eq!(keepers.count(), 2, "the upgrade has deleted garbage");

        operator.run(&["ipfs", "gc"]).await;
        self.assert_reads_back(operator).await;
        let verified = operator.run(&["pin", "verify", &self.root]).await;
        assert!(verified.contains("Complete copies: 2 of 2") && !verified.contains("repaired"), "{verified}");
    }

    pub async fn assert_reads_back(&self, operator: &Operator) {
        eprintln!("reading the files");
        let copy = self.folder.path().join("copy");
        operator.run(&["get", &self.root, "-o", copy.to_str().unwrap()]).await;
        run(std::process::Command::new("diff").arg("-rq").arg(&copy).arg(self.folder.path().join("files")));
        std::fs::remove_dir_all(copy).unwrap();
    }
}
