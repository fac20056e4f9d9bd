//! What providers of S3 do, and the real server of the end-to-end tests does not.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;

use super::*;

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    /// Number of the next requests that get 503.
    busy: usize,
    is_elsewhere: bool,
    is_locked: bool,
    /// These keys are older than the time for which the bucket locks files.
    released: BTreeSet<String>,
    /// The access key may not delete files with this prefix.
    undeletable: Option<&'static str>,
    /// A header of Object Lock. With that, a deletion succeeds, but only hides the file.
    object_lock: Option<(&'static str, &'static str)>,
    denies_packs: bool,
    /// The keys with this prefix are in an archive class.
    archived: Option<&'static str>,
}

impl Bucket {
    fn answer(&mut self, method: &Method, uri: &Uri, headers: &HeaderMap, body: Bytes) -> Response {
        let refuse = |status: StatusCode, code| (status, format!("<Error><Code>{code}</Code></Error>")).into_response();
        if self.busy > 0 {
            self.busy -= 1;
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "SlowDown");
        }
        if self.is_elsewhere {
            return (StatusCode::MOVED_PERMANENTLY, [("x-amz-bucket-region", "eu-central-1")]).into_response();
        }
        let Some(key) = uri.path().strip_prefix("/bucket/") else {
            return self.list(pinfold_common::query::Query::parse(uri.query()).get("prefix")).into_response();
        };
        let version = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
        match (method.as_str(), self.objects.get(key)) {
            ("GET", None) => refuse(StatusCode::NOT_FOUND, "NoSuchKey"),
            ("GET", Some(_)) if self.archived.is_some_and(|prefix| key.starts_with(prefix)) => {
                refuse(StatusCode::FORBIDDEN, "InvalidObjectState")
            }
            ("GET", Some(_)) if self.denies_packs && key.ends_with(".car") => {
                refuse(StatusCode::FORBIDDEN, "AccessDenied")
            }
            ("GET", Some(data)) => {
                let Some(range) = headers.get("range") else { return (version, data.clone()).into_response() };
                let (first, last) = range.to_str().unwrap()["bytes=".len()..].split_once('-').unwrap();
                let part = data.slice(first.parse::<usize>().unwrap()..=last.parse().unwrap());
                let range = [("content-range", format!("bytes {first}-{last}/{}", data.len()))];
                (StatusCode::PARTIAL_CONTENT, version, range, self.object_lock.map(|header| [header]), part)
                    .into_response()
            }
            ("DELETE", _) if self.undeletable.is_some_and(|prefix| key.starts_with(prefix)) => {
                refuse(StatusCode::FORBIDDEN, "AccessDenied")
            }
            (_, Some(_)) if self.is_locked && !self.released.contains(key) => {
                refuse(StatusCode::CONFLICT, "ObjectLockedByBucketPolicy")
            }
            ("PUT", _) => {
                self.objects.insert(key.to_owned(), body);
                version.into_response()
            }
            _ => {
                self.objects.remove(key);
                self.released.remove(key);
                StatusCode::NO_CONTENT.into_response()
            }
        }
    }

    fn packs(&self) -> Vec<String> {
        self.objects.keys().filter(|key| key.ends_with(".car")).cloned().collect()
    }

    fn list(&self, prefix: &str) -> String {
        let mut rows = String::new();
        for (key, data) in self.objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            rows += &format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", data.len());
        }
        format!("<ListBucketResult>{rows}</ListBucketResult>")
    }
}

async fn start() -> (Arc<Mutex<Bucket>>, Target) {
    let bucket = Arc::<Mutex<Bucket>>::default();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::in_test_bucket(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let served = bucket.clone();
    let answer = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        std::future::ready(served.lock().unwrap().answer(&method, &uri, &headers, body))
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    target.put("pinfold-backups.json", "{}".into()).await.unwrap();
    (bucket, target)
}

#[tokio::test]
async fn a_busy_server_gets_more_than_ten_attempts() {
    let (bucket, target) = start().await;
    bucket.lock().unwrap().busy = 11;
    target.check_present().await.unwrap();
}

#[tokio::test]
async fn the_error_names_the_region_of_the_bucket() {
    let (bucket, target) = start().await;
    bucket.lock().unwrap().is_elsewhere = true;
    let error = target.check_present().await.unwrap_err();
    assert!(error.message.contains("AWS_REGION=eu-central-1"), "{error}");
}

#[tokio::test]
async fn the_marker_of_a_folder_is_no_file() {
    let (bucket, target) = start().await;
    bucket.lock().unwrap().objects = BTreeMap::from([("a/".to_owned(), Bytes::new())]);
    assert!(target.list("").await.unwrap().is_empty());
}

#[tokio::test]
async fn archived_packs_are_neither_called_damaged_nor_uploaded_again() {
    let (bucket, target) = start().await;
    let progress = Progress::default();
    let mut cluster = Cluster::default();
    cluster.pin(0..4, 1000);
    cluster.pin(4..8, 1000);
    let first = push(&target, &cluster, last(1), &progress).await.unwrap();
    bucket.lock().unwrap().archived = Some("a/blocks/");
    let verified = verify(&target, first.manifest.clone(), true, &progress).await.unwrap();
    assert!(!verified.is_complete() && verified.damaged.is_empty(), "{verified:?}");
    // A restore goes on, because other packs may be readable.
    let mut snapshot = Snapshot::fetch(&target, first.manifest).await.unwrap();
    let pins: Vec<_> = snapshot.pins().unwrap().map(Result::unwrap).collect();
    let mut reader = Reader::open(&target, &snapshot).await.unwrap();
    assert!(reader.read(&pins).await.unwrap().blocks.try_concat().await.unwrap().is_empty());
    assert!(reader.withheld.unwrap().message.contains("archive storage class"));

    // Expiry now wants to rewrite the pack.
    cluster.pins.pop();
    assert_eq!(push(&target, &cluster, last(1), &progress).await.unwrap().pruned.unwrap().unreadable_packs, 1);
    let third = push(&target, &cluster, last(1), &progress).await.unwrap();
    assert_eq!(third.uploaded_bytes, 0);
    // The packs are enough.
    bucket.lock().unwrap().archived = Some("a/index/");
    assert!(verify(&target, third.manifest, false, &progress).await.unwrap().is_complete());
}

#[tokio::test]
async fn a_locked_bucket_takes_one_backup_after_the_other() {
    let (bucket, target) = start().await;
    bucket.lock().unwrap().is_locked = true;
    let back_up = async |keep| push(&target, &Cluster::default(), last(keep), &Progress::default()).await;
    let lock = lock::Lock::acquire(&target).await.unwrap();
    assert!(lock.renew().await.unwrap());
    assert!(lock.hold(back_up(7)).await.unwrap_err().message.contains("is being changed"));
    assert!(lock.check().await.is_err());
    back_up(7).await.unwrap().pruned.unwrap();
    assert!(back_up(1).await.unwrap().pruned.unwrap_err().message.contains("if the bucket is locked"));

    bucket.lock().unwrap().is_locked = false;
    back_up(1).await.unwrap().pruned.unwrap();
    assert!(target.list("locks").await.unwrap().is_empty());
}

/// Leaves one backup, which needs half of the only pack.
async fn leave_waste(target: &Target) -> Manifest {
    let mut cluster = Cluster::default();
    cluster.pin(0..4, 1000);
    cluster.pin(4..8, 1000);
    let first = pushed(target, &cluster, 7).await.manifest;
    cluster.pins.pop();
    let second = pushed(target, &cluster, 7).await.manifest;
    target.delete(&format!("backups/{}.json", first.name)).await.unwrap();
    let lock = lock::Lock::acquire(target).await.unwrap();
    lock.hold(snapshot::delete_others(target, &lock, std::slice::from_ref(&second))).await.unwrap();
    second
}

#[tokio::test]
async fn a_pack_that_cannot_be_deleted_is_not_copied() {
    let locks: [fn(&mut Bucket); 5] = [
        |bucket| bucket.is_locked = true,
        |bucket| bucket.undeletable = Some(""),
        |bucket| bucket.undeletable = Some("a/blocks/"),
        |bucket| bucket.object_lock = Some(("x-amz-object-lock-retain-until-date", "2999-01-01T00:00:00.000Z")),
        |bucket| bucket.object_lock = Some(("x-amz-object-lock-legal-hold", "ON")),
    ];
    for (number, lock) in locks.into_iter().enumerate() {
        let (bucket, target) = start().await;
        leave_waste(&target).await;
        let packs = bucket.lock().unwrap().packs();
        lock(&mut bucket.lock().unwrap());
        for _ in 0..2 {
            let pruned = prune(&target, &keep_all(), &Progress::default()).await;
            assert_eq!(bucket.lock().unwrap().packs(), packs, "lock {number}");
            assert_eq!(pruned.unwrap().freed_bytes, 0);
        }
    }
}

#[tokio::test]
async fn an_unused_pack_is_freed_only_when_its_retention_has_ended() {
    let (bucket, target) = start().await;
    for blocks in [0..4, 4..8] {
        let mut cluster = Cluster::default();
        cluster.pin(blocks, 1000);
        pushed(&target, &cluster, 7).await;
    }
    let newest = Retention { keep: Keep { last: Some(1), ..Keep::default() }, ..keep_all() };
    for (until, packs, locked_packs) in [("2999-01-01T00:00:00.000Z", 2, 1), ("2001-01-01T00:00:00.000Z", 1, 0)] {
        bucket.lock().unwrap().object_lock = Some(("x-amz-object-lock-retain-until-date", until));
        let pruned = prune(&target, &newest, &Progress::default()).await.unwrap();
        assert_eq!((pruned.locked_packs, pruned.freed_bytes > 0), (locked_packs, locked_packs == 0));
        assert_eq!(bucket.lock().unwrap().packs().len(), packs);
    }
}

#[tokio::test]
async fn a_pack_is_rewritten_when_its_lock_has_ended() {
    let (bucket, target) = start().await;
    let kept = leave_waste(&target).await;
    bucket.lock().unwrap().is_locked = true;
    assert_eq!(prune(&target, &keep_all(), &Progress::default()).await.unwrap().freed_bytes, 0);
    {
        let mut bucket = bucket.lock().unwrap();
        bucket.released = bucket.objects.keys().cloned().collect();
        bucket.object_lock = Some(("x-amz-object-lock-retain-until-date", "2001-01-01T00:00:00.000Z"));
    }
    assert!(prune(&target, &keep_all(), &Progress::default()).await.unwrap().freed_bytes > 3000);
    assert!(verified(&target, &kept, false).await.is_complete());
}

#[tokio::test]
async fn damage_in_a_locked_bucket_is_mended() {
    let (bucket, target) = start().await;
    bucket.lock().unwrap().is_locked = true;
    let damage = |prefix: &str| {
        let mut bucket = bucket.lock().unwrap();
        let (_, file) = bucket.objects.iter_mut().find(|(key, _)| key.starts_with(prefix)).unwrap();
        let mut bytes = file.to_vec();
        bytes[file.len() - 1] ^= 1;
        *file = bytes.into();
    };
    let progress = Progress::default();
    let mut cluster = Cluster::default();
    cluster.pin(0..4, 1000);
    let first = push(&target, &cluster, last(7), &progress).await.unwrap().manifest;

    damage("a/index/");
    assert_eq!(push(&target, &cluster, last(7), &progress).await.unwrap().uploaded_bytes, 0);
    damage("a/blocks/");
    assert!(!verify(&target, first.clone(), true, &progress).await.unwrap().is_complete());
    push(&target, &cluster, last(7), &progress).await.unwrap();
    assert!(verify(&target, first, false, &progress).await.unwrap().is_complete());

    bucket.lock().unwrap().is_locked = false;
    cluster.pins.clear();
    push(&target, &cluster, last(1), &progress).await.unwrap().pruned.unwrap();
    assert!(target.list("index").await.unwrap().is_empty());
}

/// Its encryption key may be lost for good.
#[tokio::test]
async fn a_repair_has_a_pack_uploaded_again_to_which_access_is_denied() {
    let (bucket, target) = start().await;
    let progress = Progress::default();
    let mut cluster = Cluster::default();
    cluster.pin(0..4, 1000);
    let first = push(&target, &cluster, last(7), &progress).await.unwrap();
    bucket.lock().unwrap().denies_packs = true;
    assert!(!verify(&target, first.manifest, true, &progress).await.unwrap().is_complete());
    assert!(push(&target, &cluster, last(7), &progress).await.unwrap().uploaded_bytes >= 4000);
}
