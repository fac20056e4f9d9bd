//! Names over REST, in the IPFS proxy and on the web page, and who may change them.

use pinfold_test_http::{Part, Request};
use pinfold_tests::cluster::TestCluster;
use serde_json::json;

use super::{publish, serves, state};
use crate::users::{ANN, BOB, EVE, as_ann, start};

#[tokio::test(flavor = "multi_thread")]
async fn users_publish_over_rest_within_their_quotas() {
    let cluster = start(1).await;
    let send = async |user: &str, request: Request| {
        request.header("Authorization", user).send(&cluster.peer(0).api).await.unwrap()
    };
    let upload = |query: &str, text: &[u8]| {
        Request::line(&format!("POST /names/blog?wait=1m&{query}")).multipart(&[Part::file("site/index.html", text)])
    };
    let first = send(BOB, upload("if-current=none", b"1")).await.json();
    assert_eq!((&first["owner"], &first["versions"][0]["user"]), (&json!("bob"), &json!("bob")));
    let first = first["cid"].as_str().unwrap();
    assert_eq!(send(BOB, upload(&format!("if-current={first}"), b"2")).await.status, 200);
    assert_eq!(send(BOB, upload(&format!("if-current={first}"), b"3")).await.status, 409);
    serves(&cluster, 0, "blog.localhost", "2").await;

    assert_eq!(send(EVE, upload("", b"mine")).await.status, 403);
    for line in ["DELETE /names/blog", "POST /names/blog/rollback", &format!("DELETE /pins/{first}")] {
        assert_eq!(send(EVE, Request::line(line)).await.status, 403, "{line}");
    }
    let proxy = cluster.port(0, "api.ipfsproxy");
    let publishing = format!("name/publish?arg={first}&key=blog");
    for call in ["key/gen?arg=shop", "key/list", "name/resolve?arg=blog", &publishing] {
        let anonymous = Request::line(&format!("POST /api/v0/{call}")).send(&proxy).await.unwrap();
        assert_eq!(anonymous.status, 401, "{call}");
    }
    let foreign = Request::line(&format!("POST /api/v0/{publishing}")).header("Authorization", EVE);
    assert_ne!(foreign.send(&proxy).await.unwrap().status, 200);
    assert_ne!(send(BOB, Request::line("GET /names/blog")).await.json()["cid"].as_str().unwrap(), first);
    let domain = || Request::line("POST /names/blog/settings?add-domain=blog.example");
    assert_eq!((send(BOB, domain()).await.status, send(ANN, domain()).await.status), (403, 200));
    assert_eq!(send(BOB, Request::line("POST /names/blog/rollback?wait=1m")).await.json()["cid"], first);
    serves(&cluster, 0, "blog.example", "1").await;
    let two_roots = Request::line("POST /names/blog").multipart(&[Part::file("a", b"a"), Part::file("b", b"b")]);
    assert!(send(BOB, two_roots).await.text().contains("put them into a folder"));

    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "1MB"], "").await;
    assert_eq!(send(BOB, upload("", &pinfold_tests::content::bytes(1, 2_000_000))).await.status, 507);
    let usage = send(BOB, Request::line("GET /usage")).await.json();
    assert_eq!((&usage["users"][0]["name"], &usage["users"][0]["pins"]), (&json!("bob"), &json!(2)), "{usage}");
    let create = ["token", "create", "--owner", "bob", "--role", "pin", "--name", "ci"];
    let bearer = format!("Bearer {}", as_ann(&cluster, 0, &create, "").await.trim());
    assert_eq!(send(&bearer, Request::line("DELETE /names/blog")).await.status, 403, "this would delete the key");
    let removal = || Request::line("POST /names/blog/settings?remove-domain=blog.example");
    assert_eq!(send(&bearer, removal()).await.status, 403, "only an administrator could add it again");
    assert_eq!(send(BOB, removal()).await.status, 200);
    assert_eq!(send(BOB, Request::line("DELETE /names/blog")).await.status, 204);
    assert_eq!(send(BOB, Request::line("GET /names")).await.json(), json!({"names": []}));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_treats_names_as_keys() {
    let cluster = TestCluster::start(1).await;
    let cid = publish(&cluster, 0, "1", &[]).await;
    let call = async |call: &str| {
        Request::line(&format!("POST /api/v0/{call}")).send(&cluster.port(0, "api.ipfsproxy")).await.unwrap()
    };
    let id = call("key/gen?arg=shop&type=ed25519").await.json()["Id"].as_str().unwrap().to_owned();
    assert!(call("key/gen?arg=shop").await.text().contains("already exists"));
    assert_eq!(call("key/list?l=true").await.json()["Keys"][2], json!({"Name": "shop", "Id": id}));
    let published = call(&format!("name/publish?arg=/ipfs/{cid}&key={id}&ttl=5m0s&lifetime=48h0m0s")).await.json();
    assert_eq!(published, json!({"Name": id, "Value": format!("/ipfs/{cid}")}));
    assert_eq!(state(&cluster, 0, "shop").await["ttl"], 300);
    assert_eq!(call(&format!("name/resolve?arg={id}")).await.json(), json!({"Path": format!("/ipfs/{cid}")}));
    assert_eq!(call(&format!("name/resolve?arg=/ipns/{id}/pages")).await.json()["Path"], format!("/ipfs/{cid}/pages"));
    assert!(call(&format!("name/publish?arg={cid}&key=other")).await.text().contains("no key by the given name"));
    assert_eq!(call(&format!("name/publish?arg={cid}")).await.status, 200);
    assert_eq!(call("name/resolve").await.json()["Path"], format!("/ipfs/{cid}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_user_has_a_default_key_of_their_own() {
    let cluster = start(1).await;
    let call = async |user: &str, call: &str| {
        let request = Request::line(&format!("POST /api/v0/{call}")).header("Authorization", user);
        request.send(&cluster.port(0, "api.ipfsproxy")).await.unwrap().json()
    };
    let mut published = Vec::new();
    for user in [BOB, ANN, EVE] {
        let path = format!("/ipfs/{}", pinfold_tests::content::identity_cid(user));
        let reply = call(user, &format!("name/publish?arg={path}")).await;
        assert_eq!(reply["Value"], path.as_str(), "{reply}");
        published.push((user, path, reply["Name"].clone()));
    }
    for (user, path, id) in published {
        assert_eq!(call(user, "name/resolve").await["Path"], path.as_str());
        let keys = call(user, "key/list").await;
        let defaults: Vec<_> = keys["Keys"].as_array().unwrap().iter().filter(|key| key["Name"] == "self").collect();
        assert_eq!(defaults, [&json!({"Name": "self", "Id": id})]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_web_page_publishes_a_folder_and_goes_back() {
    let cluster = TestCluster::start(1).await;
    let page = cluster.rest(0).get("/ui/names").await;
    let cookie = page.header("set-cookie")[0].split(';').next().unwrap().to_owned();
    let token = page.text().split("name=\"token\" value=\"").nth(1).unwrap().split('"').next().unwrap().to_owned();
    let post = async |path: &str, kind: &str, body: String| {
        let request = Request::new("POST", &format!("/ui/names{path}")).header("Cookie", &cookie).body(kind, body);
        request.send(&cluster.peer(0).api).await.unwrap().status
    };
    let form = async |path: &str, fields: &str| {
        post(path, "application/x-www-form-urlencoded", format!("token={token}&{fields}")).await
    };
    let drop_folder = async |token: &str, text: &str| {
        let part = |disposition: &str, content: &str| {
            format!("--b\r\nContent-Disposition: form-data; {disposition}\r\n\r\n{content}\r\n")
        };
        let body =
            part("name=\"token\"", token) + &part("name=\"file\"; filename=\"site%2Findex.html\"", text) + "--b--\r\n";
        post("/blog/publish", "multipart/form-data; boundary=b", body).await
    };
    assert_eq!(drop_folder("forged", "0").await, 403);
    assert_eq!(form("", "name=blog").await, 303);
    for text in ["1", "2"] {
        assert_eq!(drop_folder(&token, text).await, 303);
        serves(&cluster, 0, "blog.localhost", text).await;
    }
    assert!(cluster.rest(0).get("/ui/names/blog").await.text().contains("Go back to version 1"));
    assert_eq!(form("/blog/rollback", "version=1").await, 303);
    serves(&cluster, 0, "blog.localhost", "1").await;
    assert_eq!((form("/blog/remove", "").await, form("/blog/remove", "confirm=yes").await), (400, 303));
    assert_eq!(cluster.rest(0).get("/names/blog").await.status, 404);
}
