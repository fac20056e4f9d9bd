//! The IPFS gateway says "not found" only of content that the cluster does not keep.

use pinfold_test_http::{Part, Request};
use pinfold_tests::stored::{self, Damage};
use serde_json::Value;

use crate::proxy::as_kubo::{Rpc, start};
use crate::users::ANN;

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_of_a_pinned_folder_is_unavailable_under_its_own_cid() {
    let cluster = start(Vec::new()).await;
    let data = stored::file(&[1]);
    let query = format!("add?wrap-with-directory=true&{}", stored::AS_PIECES);
    let added = Rpc(&cluster, ANN).send(&query, &[Part::file("f", &data)]).await.lines::<Value>();
    let [file, folder] = [0, 1].map(|at| added[at]["Hash"].as_str().unwrap());
    crate::pinning::settled(&cluster, 0, folder, 1).await;
    let status = async |cid: &str| {
        Request::line(&format!("GET /ipfs/{cid}")).send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status
    };

    assert!(stored::damage(cluster.peer(0), 1, Damage::Delete));

    assert_eq!([status(file).await, status(file).await], [503; 2]);
    assert_eq!(status(&pinfold_tests::content::absent_cid(1).to_string()).await, 404);
}
