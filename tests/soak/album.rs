//! A private folder, and a client that changes its files all the time. Each edit replaces the oldest file.

use std::convert::Infallible;
use std::time::Duration;

use pinfold_test_http::Request;
use pinfold_tests::cluster::TIMEOUT;
use serde_json::Value;

use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::{Cluster, Member};
use crate::command::{Ctl, ctl};
use crate::report::count;
use crate::world::World;

const NAME: &str = "album";
const FILES: u64 = 20;
/// Pause between two edits.
const PAUSE: Duration = Duration::from_secs(2);

fn file_name(edit: u64) -> String {
    (edit % FILES).to_string()
}

fn content(edit: u64) -> String {
    format!("{edit}\n").repeat(1000)
}

pub async fn create(cluster: &Cluster) -> Result<(), SoakError> {
    ctl(cluster, &["files", "mkdir", NAME]).await.map(drop)
}

/// Returns only if an edit is refused for too long.
pub async fn run(world: &World<'_>) -> Result<Infallible, SoakError> {
    if world.plan.has_kubo_peer {
        return std::future::pending().await;
    }
    loop {
        let edit = world.report.edits.get();
        let path = format!("{NAME}/{}", file_name(edit));
        eventually(RECOVERY_TIMEOUT, || async {
            let members = world.cluster.members();
            let host = members[rand::random_range(..members.len())].peer.api.clone();
            let ctl = Ctl { host, ..Ctl::of(&world.cluster) };
            ctl.run_with_input(&["files", "put", "-", &path], &content(edit)).await
        })
        .await?;
        count(&world.report.edits, 1);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Checks that each peer shows the first `edits` edits or later ones, and gives strangers nothing.
pub async fn check(cluster: &Cluster, edits: u64) -> Result<(), SoakError> {
    if edits == 0 {
        return Ok(());
    }
    for member in cluster.members() {
        let ctl = Ctl { host: member.peer.api.clone(), ..Ctl::of(cluster) };
        check_files(&ctl, edits).await.map_err(|problem| format!("{}: {problem}", member.name))?;

        let listed = eventually(TIMEOUT, || ctl.run(&["--enc=json", "ls", NAME])).await?;
        for entry in serde_json::Deserializer::from_slice(&listed).into_iter::<Value>() {
            let entry = entry?;
            let cid = entry["cid"].as_str().ok_or("an entry has no CID")?;
            if is_served(&member, cid).await? {
                return Err(format!("{} gives the private file {cid} to strangers", member.name).into());
            }
        }
    }
    Ok(())
}

async fn check_files(ctl: &Ctl<'_>, edits: u64) -> Result<(), SoakError> {
    let folder = tempfile::tempdir_in(&ctl.cluster.folder)?;
    let copy = folder.path().join(NAME);
    let get = ["get", "--force", NAME, "-o", &copy.to_string_lossy()];
    eventually(TIMEOUT, || ctl.run(&get)).await?;

    for edit in edits.saturating_sub(FILES)..edits {
        let name = file_name(edit);
        let text = std::fs::read_to_string(copy.join(&name)).map_err(|error| format!("{NAME}/{name}: {error}"))?;
        let found: u64 = text.lines().next().unwrap_or_default().parse()?;
        if found < edit || file_name(found) != name || text != content(found) {
            return Err(format!("{NAME}/{name} is from edit {found}, but edit {edit} was acknowledged").into());
        }
    }
    Ok(())
}

/// Whether a stranger gets a block from the IPFS gateway of a peer.
pub async fn is_served(member: &Member, cid: &str) -> Result<bool, SoakError> {
    let gateway = member.address("ipfs.gateway")?;
    eventually(TIMEOUT, || async {
        match Request::new("GET", &format!("/ipfs/{cid}?format=raw")).send(&gateway).await?.status {
            200 => Ok(true),
            404 => Ok(false),
            status => Err(format!("{} answers the request for {cid} with {status}", member.name).into()),
        }
    })
    .await
}
