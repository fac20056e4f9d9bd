//! An operator who knows what has happened to each machine, and otherwise only what the programs print.

use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::programs;
use pinfold_tests::process;
use serde_json::Value;

use super::world::{Fate, World};
use crate::lifecycle::{ctl, ctl_prints, wait_until_ready};

const MAX_STEPS: usize = 8;
const LARGER_LIMIT_BYTES: usize = 100_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Done,
    Start(usize),
    /// Whether the advice names the old data disk.
    Replace(usize, bool),
    Recover,
    AddPeer(usize),
    Enlarge(usize),
    Rebalance,
    Approve,
}

pub async fn follow_advice(world: &mut World) {
    let mut steps = Vec::new();
    loop {
        // A finding may outlast its cause for some seconds.
        let new_advice = || async { read_advice(world).await.filter(|step| Some(step) != steps.last()) };
        let step = eventually("new advice that can be followed", new_advice).await;
        eprintln!("the operator's step: {step:?}");
        assert!(steps.len() < MAX_STEPS, "the advice does not end: {steps:?}");
        steps.push(step.clone());
        match step {
            Step::Done => return,
            Step::Start(at) => start(world, at).await,
            Step::Replace(at, names_disk) => replace(world, at, names_disk).await,
            Step::Recover => recover(world).await,
            Step::AddPeer(at) => join(world, at, &[], true).await,
            Step::Enlarge(at) => world.set_limit(at, LARGER_LIMIT_BYTES).await,
            Step::Rebalance => drop(ctl_prints(world.desk(), &["rebalance", "--apply"]).await),
            Step::Approve => approve(world).await,
        }
    }
}

/// `None` while the cluster has not noticed all failures, or mends the rest by itself.
async fn read_advice(world: &World) -> Option<Step> {
    let output = crate::daemon::ctl(world.desk(), &["--enc=json", "health"], &[]).output().await.unwrap();
    let health: Value = serde_json::from_slice(&output.stdout).ok()?;
    let text = |finding: &Value, field: &str| finding[field].as_str().unwrap().to_owned();
    let findings = health["findings"].as_array()?.iter();
    let findings: Vec<(String, String)> = findings.map(|one| (text(one, "what"), text(one, "action"))).collect();
    progress(&findings);
    let about = |name: &str, what: &str| {
        let found = findings.iter().find(|finding| finding.0.starts_with(name) && finding.0.contains(what));
        found.map(|(_, action)| action)
    };
    let says = |advice: &str| findings.iter().any(|(_, action)| action.contains(advice));

    let members = ctl(world.desk(), &["peers", "ls"]).await.1;
    let mut steps = Vec::new();
    for (at, host) in world.hosts.iter().enumerate() {
        if host.fate == Fate::Running {
            let action = about(&host.name, "accepts no new pins").or(about(&host.name, "% of its space"));
            steps.extend(action.map(|action| match action.starts_with("Run `ctl rebalance --apply`") {
                true => Step::Rebalance,
                false => Step::Enlarge(at),
            }));
        } else if !members.contains(&host.name) {
            let is_needed = says("add a peer") || says("Bring back a peer or a disk");
            steps.extend(is_needed.then_some(Step::AddPeer(at)));
        } else {
            let action = about(&host.name, "does not respond")?;
            assert!(action.starts_with(&format!("Start {}", host.name)), "{action}");
            let step = if host.fate == Fate::Stopped {
                Step::Start(at)
            } else if action.contains("state recover") {
                Step::Recover
            } else {
                assert!(action.contains(&format!("`ctl peers invite --replace {}`", host.name)), "{action}");
                Step::Replace(at, action.contains("data disk"))
            };
            steps.insert(0, step);
        }
    }
    steps.sort_by_key(|step| !matches!(step, Step::Start(_)));
    steps.extend(says("ctl approve").then_some(Step::Approve));
    steps.extend((health["well"] == true).then_some(Step::Done));
    steps.into_iter().next()
}

/// Waits until the peer is ready, or says one of these things. Returns whether it is ready.
async fn is_ready_unless(world: &World, at: usize, obstacles: &[&str]) -> bool {
    eventually("a ready peer, or the reason", || async {
        let (code, text) = progress(ctl(world.hosts[at].folder(), &["health", "ready"]).await);
        (code == 0 || obstacles.iter().any(|obstacle| text.contains(obstacle))).then_some(code == 0)
    })
    .await
}

async fn approve(world: &World) {
    eventually("the approval", || async {
        let (code, text) = progress(ctl(world.desk(), &["approve", "--all"]).await);
        if text.contains("Run `ctl recover`") {
            ctl_prints(world.desk(), &["recover"]).await;
        }
        (code == 0).then_some(())
    })
    .await;
}

async fn start(world: &mut World, at: usize) {
    world.hosts[at].start();
    if !is_ready_unless(world, at, &["ctl rejoin"]).await {
        world.hosts[at].stop().await;
        rejoin(world, at).await;
    }
}

async fn rejoin(world: &mut World, at: usize) {
    world.hosts[at].fate = Fate::Stopped;
    let (invitation, _) = world.invite(&[]).await;
    // This --force only skips the question.
    ctl_prints(world.hosts[at].folder(), &["rejoin", "--force", &invitation]).await;
    world.hosts[at].start();
    wait_until_ready(world.hosts[at].folder()).await;
}

async fn replace(world: &mut World, at: usize, names_disk: bool) {
    let name = world.hosts[at].name.clone();
    join(world, at, &["--replace", &name], names_disk).await;
}

async fn join(world: &mut World, at: usize, options: &[&str], names_disk: bool) {
    let (invitation, notes) = world.invite(options).await;
    world.hosts[at]
        .install(Some(&invitation), names_disk || notes.contains("unless the new peer has the old data disk"))
        .await;
    assert!(is_ready_unless(world, at, &["it has the only copy"]).await, "nothing has told of the only copy before");
}

async fn recover(world: &mut World) {
    let folder = world.desk().to_owned();
    let running: Vec<usize> = (0..3).filter(|at| world.hosts[*at].fate == Fate::Running).collect();
    for at in &running {
        world.hosts[*at].stop().await;
    }
    let program = programs().path("consensus-svc").unwrap();
    process::run(std::process::Command::new(program).args(["state", "recover", "--force", "--config"]).arg(&folder));
    let (survivor, others): (Vec<usize>, Vec<usize>) =
        running.iter().partition(|at| world.hosts[**at].folder() == folder);
    world.hosts[survivor[0]].start();
    wait_until_ready(&folder).await;
    for at in others {
        rejoin(world, at).await;
    }
}
