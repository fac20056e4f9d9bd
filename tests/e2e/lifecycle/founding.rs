//! No peer creates a cluster by accident.

use super::{Machine, ctl};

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
