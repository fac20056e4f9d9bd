//! A simulated pinning service with the vendor-neutral Pinning Service API. It lists pins page by page, newest first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pinfold_common::time::Timestamp;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub const TOKEN: &str = "a-token";
/// Number of pins on a page. Like real services, this one returns fewer pins than the client asks for.
const PAGE_PINS: usize = 3;

#[derive(Clone, Copy, PartialEq)]
pub enum Manners {
    Correct,
    /// Counts only the pins on the page, and refuses every other request because of a rate limit.
    Rough,
}

pub struct Service {
    pub url: String,
    /// Number of pages that the service returns before it refuses all requests.
    pub allowed_pages: Arc<AtomicUsize>,
}

impl Service {
    /// Starts a service with these pins, newest first. The pins come in pairs with the same creation time.
    pub async fn start(pins: Vec<Value>, manners: Manners) -> Service {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/psa", listener.local_addr().unwrap());
        let allowed_pages = Arc::new(AtomicUsize::new(usize::MAX));
        let statuses = pins.into_iter().enumerate().map(|(age, pin)| {
            let created = Timestamp::from_seconds(1_760_000_000 - age as i64 / 2).to_string();
            json!({"requestid": age.to_string(), "status": "pinned", "created": created, "pin": pin,
                "delegates": ["/ip4/192.0.2.7/tcp/4001/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6"]})
        });
        tokio::spawn(serve(listener, statuses.collect(), manners, allowed_pages.clone()));
        Service { url, allowed_pages }
    }
}

async fn serve(listener: TcpListener, pins: Vec<Value>, manners: Manners, allowed_pages: Arc<AtomicUsize>) {
    let mut is_limited = false;
    while let Ok((mut socket, _)) = listener.accept().await {
        let (target, authorization) = read_head(&mut socket).await;
        is_limited = manners == Manners::Rough && !is_limited;
        let allow = |left: usize| left.checked_sub(1);
        let (status, body) = if authorization != format!("Bearer {TOKEN}") {
            (401, json!({"error": {"reason": "UNAUTHORIZED", "details": "the token is unknown"}}))
        } else if allowed_pages.try_update(Ordering::SeqCst, Ordering::SeqCst, allow).is_err() {
            (403, json!({"error": {"reason": "CLOSED", "details": "try tomorrow"}}))
        } else if is_limited {
            (429, json!({}))
        } else {
            (200, page(&pins, &target, manners))
        };
        let body = body.to_string();
        let head = format!(
            "HTTP/1.1 {status} x\r\nConnection: close\r\nX-RateLimit-Reset: 1\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        // Ignore errors, because the client may have closed the connection.
        let _ = socket.write_all(format!("{head}{body}").as_bytes()).await;
    }
}

/// Reads a request without its body. Returns the target and the `Authorization` header.
async fn read_head(socket: &mut TcpStream) -> (String, String) {
    let mut lines = BufReader::new(socket).lines();
    let first = lines.next_line().await.unwrap_or_default().unwrap_or_default();
    let mut authorization = String::new();
    while let Ok(Some(line)) = lines.next_line().await
        && !line.is_empty()
    {
        if let Some(value) = line.to_lowercase().strip_prefix("authorization: ") {
            authorization = line[line.len() - value.len()..].to_owned();
        }
    }
    (first.split(' ').nth(1).unwrap_or_default().to_owned(), authorization)
}

fn page(pins: &[Value], target: &str, manners: Manners) -> Value {
    assert!(target.starts_with("/psa/pins?"), "{target}");
    let before = target.split(['?', '&']).find_map(|pair| pair.strip_prefix("before="));
    let before = before.map(|time| Timestamp::parse(&time.replace("%3A", ":")).unwrap());
    let created = |pin: &Value| Timestamp::parse(pin["created"].as_str().unwrap()).unwrap();
    let is_older = |pin: &&Value| before.is_none_or(|before| created(pin) < before);
    let older: Vec<&Value> = pins.iter().filter(is_older).collect();
    let results = &older[..older.len().min(PAGE_PINS)];
    json!({"count": if manners == Manners::Rough { results.len() } else { older.len() }, "results": results})
}
