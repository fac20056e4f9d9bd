//! Tests of the calls that an upload makes to the cluster: which peers get blocks, what is pinned, and that a failed
//! upload pins nothing.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use ipfs_unixfs::Chunker;
use pinfold_common::Code;
use pinfold_common::ids::parse_cid;

use super::super::importer::HASHED_AT_ONCE_BYTES;
use super::super::sink::{BATCH_BYTES, QUEUE_BATCHES};
use super::content::Content;
use super::*;

fn added(event: &Event) -> (&str, &Cid, &[PeerId]) {
    match event {
        Event::Added { name, cid, allocations, .. } => (name, cid, allocations),
        Event::Progress { .. } => panic!("progress was not asked for"),
    }
}

/// The new pin gets all options of the upload request except `pin_update`.
#[tokio::test]
async fn every_destination_gets_every_block_and_the_root_is_pinned() {
    let destinations = peers(3);
    let cluster = Arc::new(FakeCluster::new(&destinations, 2));
    let other = parse_cid("QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn").unwrap();
    let pin = PinOptions { name: "as given".to_owned(), pin_update: Some(other), ..PinOptions::default() };
    let params = AddParams { pin, request_key: b"key".to_vec(), ..AddParams::default() };
    let content = Content::new(1).take(3_000_000);
    let (done, events) = run(cluster.clone(), PeerId::random(), params, file("x", &content)).await;

    let done = done.unwrap();
    assert_eq!((done.index, done.failed.len()), (7, 0));
    assert_eq!(added(&events[0]), ("x", &done.root, destinations.as_slice()));
    let calls = cluster.calls.lock();
    assert_eq!(calls.allocate_calls, 1);
    let first = &calls.blocks[&destinations[0]];
    assert_eq!(first.len(), 13, "twelve leaves and a root");
    assert!(destinations.iter().all(|peer| calls.blocks[peer] == *first));
    let (request, key) = &calls.pins[0];
    assert_eq!((request.cid, request.max_depth, key.as_slice()), (done.root, -1, b"key".as_slice()));
    assert_eq!((request.options.name.as_str(), request.options.pin_update), ("as given", None));
    assert_eq!(request.allocations, destinations);
    assert_eq!(done.pin.unwrap().allocations, destinations);
}

#[tokio::test]
async fn without_a_wrapping_directory_every_top_level_entry_is_pinned() {
    let cluster = Arc::new(FakeCluster::new(&peers(1), 1));
    let input =
        [file("a", b"1"), file("dir/b", b"2"), file("dir/c", b"3"), file("a", b"4"), file("a", b"5")].concat_all();
    let (done, events) = run(cluster.clone(), PeerId::random(), AddParams::default(), input).await;
    let names: Vec<&str> = events.iter().map(|event| added(event).0).collect();
    assert_eq!(names, ["a", "dir/b", "dir/c", "dir", "a", "a"]);
    let root = done.unwrap().root;
    assert_eq!(&root, added(&events[5]).1);
    let pinned: Vec<Cid> = cluster.calls.lock().pins.iter().map(|(request, _)| request.cid).collect();
    assert_eq!(pinned, [0, 3, 4, 5].map(|event| *added(&events[event]).1));
}

trait ConcatAll {
    fn concat_all(self) -> Vec<Result<Input>>;
}

impl<const N: usize> ConcatAll for [Vec<Result<Input>>; N] {
    fn concat_all(self) -> Vec<Result<Input>> {
        self.into_iter().flatten().collect()
    }
}

#[tokio::test]
async fn an_interrupted_upload_pins_nothing() {
    let content = Content::new(1).take(5_000_000);
    for cut in [1, 2, 40, 70] {
        let cluster = Arc::new(FakeCluster::new(&peers(2), 1));
        let mut input: Vec<Result<Input>> = file("x", &content).into_iter().take(cut).collect();
        input.push(Err(Error::unavailable("the client disconnected")));
        let (done, events) = run(cluster.clone(), PeerId::random(), AddParams::default(), input).await;
        assert_eq!(done.unwrap_err().message, "the client disconnected");
        assert!(events.is_empty());
        assert!(cluster.calls.lock().pins.is_empty());
    }
    // An upload whose input ends too early fails, even if the input reports no error.
    let cluster = Arc::new(FakeCluster::new(&peers(2), 1));
    let mut input = file("x", &content);
    input.pop();
    assert!(run(cluster.clone(), PeerId::random(), AddParams::default(), input).await.0.is_err());
    assert!(cluster.calls.lock().pins.is_empty());
}

/// Some clients read only the events and ignore an error after them. They assume that the last event names a pinned
/// root.
#[tokio::test]
async fn the_event_of_the_root_is_sent_only_after_the_root_is_pinned() {
    let destinations = peers(2);
    let full = FakeCluster { broken: destinations.clone(), ..FakeCluster::new(&destinations, 1) };
    let without_leader = FakeCluster { rejects_pins: true, ..FakeCluster::new(&destinations, 1) };
    let healthy = FakeCluster::new(&destinations, 1);
    for (cluster, expected) in [(full, 2), (without_leader, 2), (healthy, 3)] {
        let input = [file("d/x", b"1"), file("d/y", b"2")].concat_all();
        let (done, events) = run(Arc::new(cluster), PeerId::random(), AddParams::default(), input).await;
        let names: Vec<&str> = events.iter().map(|event| added(event).0).collect();
        assert_eq!(names, ["d/x", "d/y", "d"][..expected], "{done:?}");
        assert_eq!(done.is_ok(), expected == 3);
    }
}

#[tokio::test]
async fn malformed_uploads_are_invalid_arguments_and_pin_nothing() {
    let plain = AddParams::default;

    let car = || AddParams { format: Format::Car, ..plain() };
    let directory = |path: &str| vec![Ok(Input::Directory { path: path.into(), attributes: Attributes::default() })];
    for (params, input) in [
        (plain(), vec![]),
        (plain(), vec![Ok(Input::Data(Bytes::from_static(b"x")))]),
        (plain(), vec![Ok(Input::EndOfFile)]),
        (plain(), file("../x", b"x")),
        (plain(), directory("")),
        (plain(), [file("d/x", b"1"), file("d/x", b"2")].concat_all()),
        (plain(), [file("d/x", b"1"), file("d/x/y", b"2")].concat_all()),
        (
            plain(),
            [vec![Ok(Input::File { path: "x".into(), attributes: Attributes::default() })], file("y", b"2")]
                .concat_all(),
        ),
        (AddParams { shape: Shape { cid_version: 2, ..plain().shape }, ..plain() }, file("x", b"x")),
        (AddParams { shape: Shape { hash: "md5".to_owned(), ..plain().shape }, ..plain() }, file("x", b"x")),
        (AddParams { shape: Shape { wrap_with_directory: true, ..car().shape }, ..car() }, file("x", b"x")),
        (car(), directory("x")),
        (car(), vec![]),
    ] {
        let cluster = Arc::new(FakeCluster::new(&peers(1), 1));
        let (done, _) = run(cluster.clone(), PeerId::random(), params, input).await;
        assert_eq!(done.unwrap_err().code, Code::InvalidArgument);
        assert!(cluster.calls.lock().pins.is_empty());
    }
}

#[tokio::test]
async fn progress_is_reported_every_256_kib_and_at_the_end_of_a_file() {
    let params = AddParams { reports: Reports { progress: true, ..Reports::default() }, ..AddParams::default() };
    let content = Content::new(1).take(600_000);
    for (path, wrap, name) in [("x", false, ""), ("dir/sub/x", false, "sub/x"), ("dir/x", true, "dir/x")] {
        let params = AddParams { shape: Shape { wrap_with_directory: wrap, ..params.clone().shape }, ..params.clone() };
        let cluster = Arc::new(FakeCluster::new(&peers(1), 1));
        let (_, events) = run(cluster, PeerId::random(), params, file(path, &content)).await;
        let expected = [262_144, 524_288, 600_000].map(|bytes| Event::Progress { name: name.to_owned(), bytes });
        assert_eq!(events[..3], expected);
    }
}

#[tokio::test]
async fn no_pin_local_and_pinning_everywhere_determine_destinations_and_allocations() {
    let (destinations, own) = (peers(2), PeerId::random());
    let run_with = async |params: AddParams, min: i32| {
        let cluster = Arc::new(FakeCluster::new(&destinations, min));
        let (done, events) = run(cluster.clone(), own, params, file("x", b"content")).await;
        let reported = added(&events[0]).2.to_vec();
        let calls = std::mem::take(&mut *cluster.calls.lock());
        (done.unwrap(), reported, calls)
    };
    let (done, _, calls) = run_with(AddParams { no_pin: true, ..AddParams::default() }, 1).await;
    assert!(done.pin.is_none() && calls.pins.is_empty() && calls.completed.len() == 2);

    let (_, reported, calls) =
        run_with(AddParams { placing: Placing { local: true, ..Placing::default() }, ..AddParams::default() }, 1).await;
    assert_eq!((calls.completed, reported), (vec![own], vec![destinations[0], own]));
    assert_eq!(calls.pins[0].0.allocations, [destinations[0], own]);

    let user_allocations = vec![destinations[1]];
    let (_, _, calls) = run_with(
        AddParams { placing: Placing { local: true, user_allocations, ..Placing::default() }, ..AddParams::default() },
        1,
    )
    .await;
    assert_eq!(calls.completed, [own]);
    assert_eq!(calls.pins[0].0.allocations, destinations);

    let (_, reported, calls) = run_with(AddParams::default(), -1).await;
    assert_eq!((calls.completed.len(), reported), (2, destinations.clone()));
    assert!(calls.pins[0].0.allocations.is_empty());
}

/// If all destinations fail, the error message is the same as in IPFS Cluster.
#[tokio::test]
async fn failed_destinations_are_reported_and_get_no_allocation() {
    let destinations = peers(3);
    let content = Content::new(1).take(10_000_000);
    let one = FakeCluster { broken: vec![destinations[1]], ..FakeCluster::new(&destinations, 1) };
    let one = Arc::new(one);
    let (done, _) = run(one.clone(), PeerId::random(), AddParams::default(), file("x", &content)).await;
    assert_eq!(done.unwrap().failed, [(destinations[1], "the disk is broken".to_owned())]);
    let calls = std::mem::take(&mut *one.calls.lock());
    assert_eq!(calls.pins[0].0.allocations, [destinations[0], destinations[2]]);
    assert_eq!(calls.blocks[&destinations[0]], calls.blocks[&destinations[2]]);

    let all = FakeCluster { broken: destinations.clone(), ..FakeCluster::new(&destinations, 1) };
    let all = Arc::new(all);
    let (done, _) = run(all.clone(), PeerId::random(), AddParams::default(), file("x", &content)).await;
    let message = done.unwrap_err().message;
    assert!(message.starts_with("failed to put block on all destinations"), "{message}");
    assert!(all.calls.lock().pins.is_empty());
}

#[tokio::test]
async fn an_upload_ends_when_too_few_destinations_are_left() {
    let destinations = peers(3);
    let cluster = FakeCluster { broken: destinations[1..].to_vec(), ..FakeCluster::new(&destinations, 2) };
    let context = AddContext::with_target(Arc::new(cluster), PeerId::random());
    let begin = Input::File { path: "x".into(), attributes: Attributes::default() };
    let mut content = Content::new(1);
    let endless = std::iter::repeat_with(move || Input::Data(Bytes::from(content.take(1 << 20))));
    let input = stream::iter(std::iter::once(begin).chain(endless).map(Ok));
    let (output, _events) = mpsc::channel(16);
    let adding = add(&context, AddParams::default(), input, output);
    let error = tokio::time::timeout(Duration::from_secs(60), adding).await.expect("the upload ends").unwrap_err();
    assert!(error.message.contains("1 left, 2 needed"), "{error}");
}

/// Also checks that only a bounded amount of data is read from the client before the deadline.
#[tokio::test(start_paused = true)]
async fn a_stalled_destination_is_dropped_after_the_deadline() {
    const PIECE_BYTES: u64 = 1 << 20;
    let destinations = peers(2);
    let cluster = FakeCluster { stuck: vec![destinations[0]], ..FakeCluster::new(&destinations, 1) };
    let stall_deadline = Duration::from_secs(2);
    let context = AddContext { stall_deadline, ..AddContext::with_target(Arc::new(cluster), PeerId::random()) };
    let read = Arc::new(AtomicU64::new(0));
    let counter = read.clone();
    let mut content = Content::new(1);
    let pieces = (0..32).map(move |_| {
        counter.fetch_add(PIECE_BYTES, Ordering::Relaxed);
        Ok(Input::Data(Bytes::from(content.take(PIECE_BYTES as usize))))
    });
    let input = stream::iter(
        [Ok(Input::File { path: "x".into(), attributes: Attributes::default() })].into_iter().chain(pieces),
    );
    let input = futures::StreamExt::chain(input, stream::iter([Ok(Input::EndOfFile)]));
    let (output, _events) = mpsc::channel(16);
    let adding = add(&context, AddParams::default(), Box::pin(input), output);
    tokio::pin!(adding);

    let early = tokio::time::timeout(stall_deadline / 2, &mut adding).await;
    assert!(early.is_err(), "the upload waits for the stalled destination");
    // `PIECE_BYTES` counts the piece of input that the importer is splitting into blocks.
    let bound = (QUEUE_BATCHES as u64 + 3) * BATCH_BYTES as u64 + HASHED_AT_ONCE_BYTES as u64 + PIECE_BYTES;
    assert!(read.load(Ordering::Relaxed) <= bound, "{}", read.load(Ordering::Relaxed));

    let done = adding.await.unwrap();
    assert_eq!(done.failed.len(), 1);
    assert_eq!(done.failed[0].0, destinations[0]);
    assert_eq!(read.load(Ordering::Relaxed), 32 << 20);
}

/// The connectors protect the DAG below the last block from garbage collection until the root is pinned.
#[tokio::test]
async fn the_root_is_the_last_block_even_if_an_earlier_file_has_the_same_content() {
    let destinations = peers(1);
    let cluster = Arc::new(FakeCluster::new(&destinations, 1));
    let input = [file("a", b"1"), file("b", b"2"), file("c", b"1")].concat_all();
    let (done, _) = run(cluster.clone(), PeerId::random(), AddParams::default(), input).await;
    let calls = cluster.calls.lock();
    assert_eq!(calls.blocks[&destinations[0]].last().unwrap().0, done.unwrap().root);
}

/// If small blocks shared a large buffer, a single one of them would keep the whole buffer in memory.
#[tokio::test]
async fn small_blocks_do_not_share_a_buffer() {
    let destinations = peers(1);
    let cluster = Arc::new(FakeCluster::new(&destinations, 1));
    let params = AddParams {
        shape: Shape { chunker: Chunker::Size { bytes: 8 }, cid_version: 1, ..Shape::default() },
        ..AddParams::default()
    };
    run(cluster.clone(), PeerId::random(), params, file("x", b"8 bytes.and more")).await.0.unwrap();
    let calls = cluster.calls.lock();
    let [(_, first), (_, second), _] = &calls.blocks[&destinations[0]][..] else { panic!("two leaves and a root") };
    assert_ne!(first.as_ptr().wrapping_add(first.len()), second.as_ptr());
}

#[tokio::test]
async fn consecutive_identical_blocks_are_sent_once() {
    let destinations = peers(1);
    let cluster = Arc::new(FakeCluster::new(&destinations, 1));
    let zeros = vec![0; 10 << 20];
    run(cluster.clone(), PeerId::random(), AddParams::default(), file("x", &zeros)).await.0.unwrap();
    let calls = cluster.calls.lock();
    let blocks = &calls.blocks[&destinations[0]];
    assert_eq!(blocks.len(), 2);
    assert_eq!(blocks.iter().map(|(cid, _)| cid).collect::<HashSet<_>>().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn uploads_that_share_a_slow_line_do_not_fail_while_it_carries_data() {
    let line = Some(Duration::from_secs(10).into());
    let cluster = FakeCluster { line, keep_blocks: false, ..FakeCluster::new(&peers(2), 2) };
    let context = AddContext::with_target(Arc::new(cluster), PeerId::random());
    let upload = async |seed: u64| {
        let input = file("x", &Content::new(seed).take((QUEUE_BATCHES + 3) * BATCH_BYTES));
        let (output, _events) = mpsc::channel(16);
        add(&context, AddParams::default(), stream::iter(input), output).await
    };
    for done in futures::future::join_all((1..=3).map(upload)).await {
        assert_eq!(done.unwrap().failed, []);
    }
}

#[tokio::test]
async fn an_upload_hashes_its_chunks_instead_of_waiting_for_more_memory() {
    let limits = MemoryLimits { total_bytes: 2600 << 10, wait: Duration::from_secs(1), ..MemoryLimits::default() };
    let context = AddContext::with_target(Arc::new(FakeCluster::new(&peers(1), 1)), PeerId::random());
    let context = AddContext { budget: Budget::new(limits), ..context };
    let (output, _events) = mpsc::channel(16);
    let input = stream::iter(file("x", &vec![7; 3 << 20]));
    assert!(add(&context, AddParams::default(), input, output).await.unwrap().pin.is_some());
}
