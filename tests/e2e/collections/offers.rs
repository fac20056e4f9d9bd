//! What an upload may skip, and what it must not.

use futures::{TryStreamExt as _, stream};
use pinfold_common::Cid;
use pinfold_proto::api::{self, upload_request::Part};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored::{self, Damage, PIECE_ARGUMENTS};

use super::{Keeper, MB};
use crate::users::{self, EVE};

// guarantees: P12
#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_skip_the_blocks_of_others() {
    let cluster = users::start(1).await;
    for (user, sends_all) in [("bob", true), ("bob", false), ("eve", true), ("ann", false)] {
        let keeper = Keeper::named(&cluster, user).await;
        keeper.fill("box", 0..4);
        let added = keeper.ok("ctl add -rQ --wait box").await;
        assert!(if sends_all { added.sent_bytes > 4 * MB } else { added.sent_bytes < MB / 10 }, "{user}: {added:?}");
    }
}

// guarantees: P12
#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_does_not_let_its_user_skip_the_blocks_below_it() {
    let cluster = users::start(1).await;
    let bob = Keeper::named(&cluster, "bob").await;
    let eve = Keeper::named(&cluster, "eve").await;
    bob.fill("box", 0..4);
    eve.fill("box", 0..4);
    let cid = bob.ok("ctl add -rQ --wait box").await.out;
    eve.ok(&format!("ctl pin add --wait --mode direct {cid}")).await;
    assert!(eve.ok("ctl add -r box").await.sent_bytes > 4 * MB);
}

// guarantees: P12
#[tokio::test(flavor = "multi_thread")]
async fn an_offer_reveals_nothing_and_content_with_a_gap_is_not_pinned() {
    let cluster = users::start(1).await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.write("secret", "of Bob");
    let secret: Cid = bob.ok("ctl add -Q --wait secret").await.out.parse().unwrap();
    let absent = pinfold_tests::content::absent_cid(1).to_bytes();

    let start = api::UploadStart { key: vec![1], ..api::UploadStart::default() };
    let offer = api::Offer { blocks: vec![secret.to_bytes(), absent.clone()], subtrees: vec![secret.to_bytes()] };
    let end = api::UploadEnd { roots: vec![api::UploadRoot { cid: absent, file_name: String::new() }] };
    let (sender, mut parts) = tokio::sync::mpsc::unbounded_channel();
    let requests = stream::poll_fn(move |context| parts.poll_recv(context));
    let send = |part| sender.send(api::UploadRequest { part: Some(part) }).unwrap();
    send(Part::Start(start));
    send(Part::Offer(offer));
    let mut request = tonic::Request::new(requests);
    request.metadata_mut().insert("authorization", EVE.parse().unwrap());
    let mut client = api::add_client::AddClient::new(cluster.peer(0).channel().unwrap());
    let mut replies = client.upload(request).await.unwrap().into_inner();
    let wanted = loop {
        if let Some(api::upload_reply::Reply::Wanted(wanted)) = replies.message().await.unwrap().unwrap().reply {
            break wanted;
        }
    };
    assert_eq!(wanted, api::Wanted { blocks: vec![0, 1], has_subtrees: false });

    send(Part::End(end));
    assert_eq!(replies.try_collect::<Vec<_>>().await.unwrap_err().code(), tonic::Code::NotFound);
    assert_eq!(bob.ok("ctl pin ls").await.out.lines().count(), 1);
}

// guarantees: P2
#[tokio::test(flavor = "multi_thread")]
async fn adding_the_original_repairs_damage_that_nobody_has_noticed() {
    let cluster = TestCluster::start(2).await;
    let keeper = Keeper::new(&cluster).await;
    let pieces = Vec::from_iter(0..40);
    keeper.write("file", stored::file(&pieces));
    let add = format!("ctl add --wait {} file", PIECE_ARGUMENTS.join(" "));
    keeper.ok(&add).await;
    assert!(stored::damage(cluster.peer(0), 3, Damage::FlipBit) && stored::damage(cluster.peer(1), 7, Damage::FlipBit));
    let added = keeper.ok(&add).await;
    assert!(added.sent_bytes < MB / 2, "{added:?}");
    assert!(stored::has_all(cluster.peer(0), &pieces) && stored::has_all(cluster.peer(1), &pieces));
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_reads_only_changed_files_unless_the_cluster_lacks_the_others() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    for number in 0..3000 {
        keeper.write(&format!("box/{}/{number}", number % 10), number.to_string());
    }
    // The cache leaves out files that have changed a moment ago.
    keeper.ok("sleep 0.1; ctl publish letters box").await;
    // To offer a file, the client would have had to read it.
    let offered_bytes = 3000 * 36;
    assert!(keeper.ok("ctl publish letters box").await.sent_bytes < offered_bytes / 4);
    assert!(keeper.ok("ctl publish letters box --rehash").await.sent_bytes > offered_bytes);

    keeper.ok("cp -p box/7/7 old; printf 8 > box/7/7; touch -r old box/7/7; mv box/1 box/one; rm box/2/2").await;
    keeper.ok("ctl publish letters box").await;
    keeper.assert_reads_back("letters", "box").await;

    keeper.ok("ctl name rm -f letters && ctl publish letters box").await;
    keeper.assert_reads_back("letters", "box").await;
    keeper.ok("for file in cache/pinfold/publish/*; do tr a-z b-za < $file > new; mv new $file; done").await;
    keeper.ok("ctl publish letters box").await;
    keeper.assert_reads_back("letters", "box").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_can_share_the_blocks_of_a_plain_upload_and_both_name_what_they_leave_out() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("box", 0..3);
    keeper.write("box/.checksums", "hidden");
    let options = "--preserve-mtime --preserve-mode --profile unixfs-v0-2015";
    let added = keeper.ok(&format!("ctl add -rQ --wait {options} box")).await;
    let published = keeper.ok(&format!("ctl publish letters box {options}")).await;
    assert!(published.out.contains(&added.out) && published.sent_bytes < MB / 10, "{published:?}");
    assert!(added.errors.contains("1 hidden entry") && published.errors.contains("1 hidden entry"), "{added:?}");
}
