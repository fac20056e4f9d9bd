//! Tests requests to the web page: who can open it, and which forms it accepts. The tests in `tests/e2e/browser` use a
//! real browser.

use pinfold_common::security::password;
use pinfold_proto::types::{self, Role};
use pinfold_test_http::Reply;
use pinfold_test_support::wait::{eventually, progress};

use super::{CID, Gateway, header};
use crate::auth::ApiToken;

/// The value of the hidden field `token` in a page.
fn token(page: &Reply) -> String {
    let text = page.text();
    let (_, rest) = text.split_once("name=\"token\" value=\"").unwrap_or_else(|| panic!("no form: {text}"));
    rest.split('"').next().unwrap().to_owned()
}

/// The cookies that a response sets, for the next request.
fn cookies(reply: &Reply) -> String {
    let set = reply.header("Set-Cookie").into_iter().map(|cookie| cookie.split(';').next().unwrap());
    set.collect::<Vec<_>>().join("; ")
}

async fn submit(gateway: &Gateway, path: &str, headers: &str, form: &str) -> Reply {
    let line = format!("POST {path}\nContent-Type: application/x-www-form-urlencoded\n{headers}");
    gateway.send_with_body(&line, form).await
}

// guarantees: O3
#[tokio::test]
async fn browsers_get_pages_and_other_clients_notice_nothing() {
    let gateway = Gateway::start().await;
    let browser = gateway.send("GET /\nAccept: text/html,application/xhtml+xml").await;
    assert_eq!((browser.status, header(&browser, "Location")), (303, "/ui/"));
    assert_eq!(gateway.send("GET /\nAccept: */*").await.status, 404);
    let page = gateway.send("GET /ui/").await;
    assert!(page.status == 200 && page.text().contains("<h1"), "{} {}", page.status, page.text());
    assert!(header(&page, "Content-Security-Policy").starts_with("default-src 'none'"));
    let (pin, peer) = (format!("/ui/pins/{CID}"), format!("/ui/peers/{}", gateway.own));
    for path in ["/ui/pins", &pin, "/ui/add", "/ui/peers", &peer, "/ui/activity", "/ui/access"] {
        let page = gateway.send(&format!("GET {path}")).await;
        assert_eq!(page.status, 200, "{path}: {}", page.text());
    }
    assert_eq!(gateway.send("PUT /ui/").await.status, 405);
    for (path, status) in [("/ui/nope", 404), ("/ui/pins/nope", 400), ("/ui/live?page=/nope", 404)] {
        let page = gateway.send(&format!("GET {path}")).await;
        assert_eq!(page.status, status, "{path}");
        assert!(!page.text().contains("aria-current"), "{path} is in no section: {}", page.text());
    }
    let rebound = gateway.send("GET /ui/\nHost: evil.example").await;
    assert!(rebound.status == 403 && rebound.text().contains("evil.example"), "{}", rebound.text());
}

// guarantees: O2
#[tokio::test]
async fn only_forms_of_the_page_change_something() {
    let gateway = Gateway::start().await;
    let page = gateway.send("GET /ui/add").await;
    let (cookies, token) = (cookies(&page), token(&page));
    let with_token = format!("cid={CID}&token={token}");
    for (headers, form) in [
        (format!("Cookie: {cookies}"), format!("cid={CID}")),
        ("X-Nothing: 1".to_owned(), with_token.clone()),
        (format!("Cookie: {cookies}\nOrigin: http://evil.example"), with_token.clone()),
        (format!("Cookie: {cookies}\nSec-Fetch-Site: cross-site"), with_token.clone()),
    ] {
        assert_eq!(submit(&gateway, "/ui/pins", &headers, &form).await.status, 403, "{headers} {form}");
    }
    assert_eq!(gateway.send("GET /allocations").await.status, 204, "nothing was pinned");
    let headers = format!("Cookie: {cookies}\nSec-Fetch-Site: same-origin");
    let pinned = submit(&gateway, "/ui/pins", &headers, &with_token).await;
    assert_eq!((pinned.status, header(&pinned, "Location")), (303, format!("/ui/pins/{CID}?done=pinned").as_str()));
    assert_eq!(gateway.send(&format!("GET /allocations/{CID}")).await.status, 200);
}

/// On each of the two peers that respond, one unpin operation waits for approval.
#[tokio::test]
async fn only_removals_that_the_page_showed_are_approved_together() {
    let gateway = Gateway::start().await;
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    let page = loop {
        let page = gateway.send("GET /ui/activity").await;
        if page.text().contains("name=\"shown\" value=\"2\"") {
            break page;
        }
        assert!(std::time::Instant::now() < deadline, "{}", page.text());
    };
    let headers = format!("Cookie: {}", cookies(&page));
    let approve = async |shown: u64| {
        let form = format!("token={}&confirm=yes&shown={shown}", token(&page));
        submit(&gateway, "/ui/activity/approve", &headers, &form).await
    };
    let refused = approve(1).await;
    assert!(refused.text().contains("than the page showed"), "{} {}", refused.status, refused.text());
    let approved = approve(2).await;
    assert_eq!((approved.status, header(&approved, "Location")), (303, "/ui/activity?done=approved"));
}

// guarantees: O2
#[tokio::test]
async fn a_login_allows_what_the_role_of_the_user_allows() {
    let gateway = Gateway::start().await;
    let user = |name: &str, role: Role| types::User {
        name: name.to_owned(),
        role: role.into(),
        password_hash: password::hash(name).unwrap(),
        created: None,
        max_pins: None,
        quota_bytes: None,
        suspended: false,
        default_privacy: 0,
        link_generation: 0,
    };
    let screen = ApiToken { id: "screen".to_owned(), secret: "secret".to_owned() };
    let screen_token = types::Token {
        id: screen.id.clone(),
        owner: "admin".to_owned(),
        role: Role::Read.into(),
        secret_sha256: screen.secret_sha256(),
        ..types::Token::default()
    };
    gateway.accounts.0.send_modify(|accounts| {
        accounts.revision += 1;
        accounts.users = vec![user("admin", Role::Admin), user("reader", Role::Read)];
        accounts.tokens = vec![screen_token.clone()];
        accounts.session_key = vec![1; 32];
    });
    eventually("the users", || async { progress(gateway.send("GET /id").await.status) == 401 }).await;
    let page = gateway.send("GET /ui/peers").await;
    assert!(page.status == 401 && page.header("WWW-Authenticate").is_empty() && page.text().contains("Log in"));
    let (visit, first_token) = (cookies(&page), token(&page));
    let log_in = async |name: &str, password: &str| {
        let form = format!("token={first_token}&name={name}&password={password}&next=/ui/peers");
        submit(&gateway, "/ui/login", &format!("Cookie: {visit}"), &form).await
    };
    let wrong = log_in("reader", "nope").await;
    assert!(wrong.status == 401 && wrong.text().contains("Wrong name or password."), "{}", wrong.text());
    // If the name is empty, the password is a token.
    for (name, password, expected) in
        [("reader", "reader", 403), ("admin", "admin", 303), ("", screen.text().as_str(), 403)]
    {
        let logged_in = log_in(name, password).await;
        assert_eq!((logged_in.status, header(&logged_in, "Location")), (303, "/ui/peers"), "{}", logged_in.text());
        let headers = format!("Cookie: {visit}; {}", cookies(&logged_in));
        let page = gateway.send(&format!("GET /ui/access\n{headers}")).await;
        assert_eq!(page.status, 200, "{name}: {}", page.text());
        let form = format!("token={}&cid={CID}", token(&page));
        assert_eq!(submit(&gateway, "/ui/pins", &headers, &form).await.status, expected, "{name}");
        let api = gateway.send(&format!("GET /id\n{headers}")).await;
        assert_eq!(api.status, 401, "the REST API ignores cookies, so foreign pages cannot use them");
    }
}
