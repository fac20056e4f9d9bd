//! Runs the guide "Archive a large folder".

use pinfold_tests::cluster::TestCluster;

use super::Keeper;
use crate::names::guide_commands;

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_keeps_a_collection() {
    let cluster = TestCluster::start(2).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("letters/1921", 0..3);
    keeper.write("letters/1920/a.tif", "first scan");
    keeper.write("letters/.checksums", "hidden");

    let mut printed = String::new();
    let mut versions = 0;
    for command in guide_commands("archive.md") {
        if command.starts_with("ctl publish") {
            versions += 1;
            keeper.write("letters/1920/b.tif", format!("scan {versions}"));
        }
        let ran = keeper.run(&command).await;
        assert_eq!(ran.code, if command.starts_with("ctl diff letters@1") { 3 } else { 0 }, "{command}: {ran:?}");
        printed += &ran.out;
    }
    assert!(printed.contains("changed 1920/b.tif") && printed.contains("Complete copies: 4 of 4"), "{printed}");
    let modified = |name| keeper.path(name).metadata().unwrap().modified().unwrap();
    assert_eq!(modified("a.tif"), modified("letters/1920/a.tif"));
    assert_eq!(std::fs::read_to_string(keeper.path("SHA256SUMS")).unwrap().lines().count(), 6);
}
