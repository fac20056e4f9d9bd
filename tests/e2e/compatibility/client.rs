//! Compiles and runs the programs that releases have left for the crate `pinfold-client`.

#[path = "../../testdata/releases/0.5.0/client.rs"]
mod of_0_5_0;
#[path = "../../testdata/releases/0.6.0/client.rs"]
mod of_0_6_0;

use pinfold_tests::cluster::TestCluster;

use super::release::versions_with;

// guarantees: E11
#[tokio::test(flavor = "multi_thread")]
async fn programs_for_the_client_crate_of_every_release_compile_and_run() {
    assert_eq!(versions_with("client.rs"), ["0.5.0", "0.6.0"], "this test must run the program of each release");
    let cluster = TestCluster::start(1).await;
    let folder = || tempfile::tempdir().unwrap();
    of_0_5_0::run(&cluster.peer(0).api, folder().path()).await.unwrap();
    of_0_6_0::run(&cluster.peer(0).api, folder().path()).await.unwrap();
}
