//! Requests with the headers of a reverse proxy. `tests/deploy/proxies.sh` uses real proxies.

use serde_json::json;

use super::{CID, Gateway};

#[tokio::test]
async fn without_users_a_new_peer_lets_other_machines_only_read() {
    let new = ("api.refuse_forwarded_changes", json!(true));
    for (settings, status) in [
        (vec![], 200),
        (vec![new.clone()], 403),
        (vec![new.clone(), ("api.trusted_proxies", json!(["127.0.0.1"]))], 403),
        (vec![new, ("api.allow_insecure_listen", json!(true))], 200),
    ] {
        let gateway = Gateway::start_with(&settings).await;
        let from = async |client, line| gateway.send(&format!("{line}/{CID}\nX-Forwarded-For: {client}")).await;
        assert_eq!(from("::1", "POST /pins").await.status, 200);
        assert_eq!(from("192.0.2.1", "GET /allocations").await.status, 200);
        let removal = from("192.0.2.1", "DELETE /pins").await;
        assert_eq!((removal.status, removal.text().contains("ctl user add")), (status, status == 403), "{settings:?}");
    }
}

#[tokio::test]
async fn behind_a_proxy_a_refused_upload_has_its_status() {
    let gateway = Gateway::start().await;
    let request = "POST /add?chunker=none\nContent-Type: multipart/form-data; boundary=b\nVia: 1.1 a";
    let reply = gateway.send_with_body(request, "--b--\r\n").await;
    assert_eq!((reply.status, reply.text().contains("chunker")), (400, true));
}

#[tokio::test]
async fn grpc_over_http_1_names_the_line_for_the_proxy() {
    let gateway = Gateway::start().await;
    let reply = gateway.send("POST /pinfold.api.v1.Cluster/Id\nContent-Type: application/grpc").await;
    assert!(reply.header("grpc-message")[0].contains("grpc_pass"));
}
