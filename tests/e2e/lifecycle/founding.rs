//! No peer creates a cluster by accident.

use super::{Machine, copy_folder, ctl, ctl_prints, start, upload_to, wait_for_text, wait_until_ready};

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_option_that_should_name_a_cluster_is_an_error_and_an_empty_variable_is_unset() {
    let machine = Machine::new();
    for option in ["--join", "--secret", "--peers"] {
        let (code, output) = ctl(&machine.folder, &["init", option, ""]).await;
        assert!(code != 0 && output.contains(&format!("{option} is empty")), "{output}");
    }

    let variables = ["PINFOLD_INVITATION", "CLUSTER_SECRET"].map(|name| (name.to_owned(), String::new()));
    for command in [&["init", "--ipfs=embedded", "--offline"][..], &["config", "check"]] {
        let output = crate::daemon::ctl(&machine.folder, command, &variables).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let (code, output) = ctl(&machine.folder, &["daemon", "--bootstrap", ""]).await;
    assert!(code != 0 && output.contains("--bootstrap is empty"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_disk_founds_a_cluster_only_on_request_and_its_pins_are_named_as_those_of_another() {
    let cluster = start(1).await;
    upload_to(&cluster, &[0], 1).await;
    cluster.peer(0).stop().await;
    let disk = Machine::new();
    copy_folder(&cluster.peer(0).folder.join("ipfs"), &disk.folder);

    let new = Machine::init(&["--data", disk.folder.to_str().unwrap()]).await;
    let _running = new.start();

    wait_for_text(&new.folder, &["health", "ready"], "the content of an earlier cluster").await;
    ctl_prints(&new.folder, &["init", "--found"]).await;
    wait_until_ready(&new.folder).await;
    wait_for_text(&new.folder, &["approve"], "belong to another cluster").await;
}
