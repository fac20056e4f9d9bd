//! A website with a name. Each version has a new first page and a new picture, and shares its other files.

use pinfold_test_http::Request;
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content;

use crate::attempts::{SoakError, eventually};
use crate::cluster::Cluster;
use crate::command::ctl_json;

pub const NAME: &str = "blog";
const SHARED_PAGES: u64 = 20;

#[derive(Clone, Debug)]
pub struct Version {
    seed: u64,
    pub cid: String,
    /// The IPNS name, which is the same for all versions.
    pub ipns: String,
}

fn files(seed: u64) -> impl Iterator<Item = (String, Vec<u8>)> {
    let own = [
        ("first.txt".to_owned(), seed.to_string().into_bytes()),
        ("picture".to_owned(), content::bytes(seed, 300_000)),
    ];
    own.into_iter().chain((0..SHARED_PAGES).map(|page| (format!("page{page}"), content::bytes(page, 2000))))
}

/// Returns when the name points to the new version.
pub async fn publish(cluster: &Cluster, seed: u64) -> Result<Version, SoakError> {
    let folder = tempfile::tempdir_in(&cluster.folder)?;
    files(seed).try_for_each(|(name, data)| std::fs::write(folder.path().join(name), data))?;
    let name = ctl_json(cluster, &["publish", NAME, &folder.path().to_string_lossy()]).await?;
    let field = |key: &str| name[key].as_str().map(str::to_owned).ok_or_else(|| format!("no {key} in {name}"));
    Ok(Version { seed, cid: field("cid")?, ipns: field("ipns")? })
}

/// Waits until the IPFS gateways of all embedded nodes serve this version.
pub async fn check(cluster: &Cluster, version: &Version) -> Result<(), SoakError> {
    for member in cluster.embedded() {
        let gateway = member.address("ipfs.gateway")?;
        eventually(TIMEOUT, || async {
            for (name, data) in files(version.seed) {
                let request = Request::new("GET", &format!("/{name}")).header("Host", &format!("{NAME}.localhost"));
                let reply = request.send(&gateway).await?;
                if reply.body != data {
                    let (peer, cid, status) = (&member.name, &version.cid, reply.status);
                    return Err(format!("{peer} does not serve {name} of the version {cid}: status {status}").into());
                }
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}
