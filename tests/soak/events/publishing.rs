//! Publishes versions of a name, and lets stock Kubo nodes use the cluster through the IPFS network.

use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content;
use pinfold_tests::kubo_node::KuboNode;

use crate::attempts::{SoakError, eventually};
use crate::command::ctl;
use crate::site;
use crate::world::World;

const FILE_BYTES: usize = 3_000_000;

/// Publishes two versions, and goes back to the first. All later checks expect that one.
pub async fn publish_and_roll_back(world: &World<'_>) -> Result<(), SoakError> {
    let good = site::publish(&world.cluster, world.random()).await?;
    site::check(&world.cluster, &good).await?;
    let mistaken = site::publish(&world.cluster, world.random()).await?;
    site::check(&world.cluster, &mistaken).await?;
    ctl(&world.cluster, &["name", "rollback", site::NAME]).await?;
    world.site.replace(good);
    Ok(())
}

/// One Kubo hands a file to the cluster and deletes it. Both then fetch it, and resolve the name of the website.
pub async fn serve_kubo(world: &World<'_>) -> Result<(), SoakError> {
    let swarm = world.swarm.as_ref().ok_or("there is no IPFS network")?;
    let (laptop, data) = (&swarm.laptop, content::bytes(world.random(), FILE_BYTES));
    let cid = laptop.add(&data).await;
    let service = format!("http://{}", world.choose(&world.cluster.members())?.address("api.pinsvcapi")?);
    let access = world.cluster.access();
    laptop.try_run(&["pin", "remote", "service", "add", "soak", &service, access.token().ok_or("no token")?]).await?;
    laptop.try_run(&["pin", "remote", "add", "--service=soak", &cid]).await?;
    laptop.try_run(&["pin", "rm", &cid]).await?;
    laptop.try_run(&["repo", "gc"]).await?;

    let version = world.site.borrow().clone();
    eventually(TIMEOUT, || async {
        let providers = text(&swarm.server, &["routing", "findprovs", &cid]).await?;
        let is_announced = providers.lines().any(|provider| provider != laptop.id);
        if is_announced { Ok(()) } else { Err(format!("no peer has announced {cid}").into()) }
    })
    .await?;
    for kubo in [laptop, &swarm.server] {
        if kubo.try_run(&["cat", &cid]).await? != data {
            return Err(format!("Kubo has fetched other content for {cid}").into());
        }
        // The other node must not get the file from this one.
        kubo.try_run(&["repo", "gc"]).await?;
        eventually(TIMEOUT, || async {
            let path = text(kubo, &["name", "resolve", "--nocache", &version.ipns]).await?;
            if path.contains(&version.cid) { Ok(()) } else { Err(format!("the name resolves to {path}").into()) }
        })
        .await?;
    }
    laptop.try_run(&["pin", "remote", "rm", "--service=soak", &format!("--cid={cid}")]).await?;
    laptop.try_run(&["pin", "remote", "service", "rm", "soak"]).await?;
    Ok(())
}

async fn text(kubo: &KuboNode, arguments: &[&str]) -> Result<String, SoakError> {
    Ok(String::from_utf8(kubo.try_run(arguments).await?)?)
}
