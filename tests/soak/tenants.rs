//! Two tenants with quotas. They have pinned the same file, each under a name of their own.

use std::cell::RefCell;

use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content;
use serde_json::Value;

use crate::attempts::{SoakError, eventually};
use crate::cluster::Cluster;
use crate::command::Ctl;

/// The quota of each tenant. A pin counts with its two copies.
pub const QUOTA_BYTES: usize = 60_000_000;
const FILE_BYTES: usize = 700_000;

pub struct Tenant {
    pub name: &'static str,
    token: String,
}

#[derive(Clone)]
pub struct SharedFile {
    pub cid: String,
    seed: u64,
}

pub struct Tenants {
    pub both: [Tenant; 2],
    /// The only pin of each tenant between two events.
    pub file: RefCell<SharedFile>,
}

impl Tenant {
    async fn create(cluster: &Cluster, name: &'static str) -> Result<Tenant, SoakError> {
        let administrator = Ctl::of(cluster);
        let password = format!("{:032x}", rand::random::<u128>());
        administrator.run_with_input(&["user", "add", "--role=tenant", name], &password).await?;
        administrator.run(&["user", "set", name, &format!("--quota={QUOTA_BYTES}")]).await?;

        let anonymous = Ctl { token: None, ..administrator };
        let login = format!("--basic-auth={name}:{password}");
        let create = [&login, "token", "create", "--role=tenant", "--name=soak"];
        // A peer may need some seconds until it knows the new user.
        Ok(Tenant { name, token: eventually(TIMEOUT, || anonymous.line(&create)).await? })
    }

    pub fn ctl<'a>(&self, cluster: &'a Cluster) -> Ctl<'a> {
        Ctl { token: Some(self.token.clone()), ..Ctl::of(cluster) }
    }

    fn label(&self) -> String {
        format!("the file of {}", self.name)
    }

    /// Checks that a peer shows exactly this pin to the tenant, and that the tenant can read it.
    async fn check(&self, ctl: &Ctl<'_>, file: &SharedFile) -> Result<(), SoakError> {
        let listed = ctl.run(&["--enc=json", "pin", "ls"]).await?;
        let pins: Vec<Value> = serde_json::Deserializer::from_slice(&listed).into_iter().collect::<Result<_, _>>()?;
        if !matches!(&pins[..], [pin] if pin["cid"] == file.cid && pin["name"] == self.label()) {
            return Err(format!("{} has pinned only {}, but sees {pins:?}", self.name, file.cid).into());
        }
        file.check(ctl).await
    }
}

impl SharedFile {
    /// Lets each tenant upload the same new file.
    pub async fn add(cluster: &Cluster, tenants: &[Tenant], seed: u64) -> Result<SharedFile, SoakError> {
        let file = tempfile::NamedTempFile::new_in(&cluster.folder)?;
        std::fs::write(file.path(), content::bytes(seed, FILE_BYTES))?;
        let path = file.path().to_string_lossy();
        let mut cid = String::new();
        for tenant in tenants {
            let (ctl, label) = (tenant.ctl(cluster), tenant.label());
            // A peer may need some seconds until it knows a new token.
            eventually(TIMEOUT, || ctl.run(&["pin", "ls"])).await?;
            cid = ctl.line(&["add", "-Q", "--wait", "--name", &label, &path]).await?;
        }
        Ok(SharedFile { cid, seed })
    }

    pub async fn check(&self, ctl: &Ctl<'_>) -> Result<(), SoakError> {
        let is_right = ctl.run(&["cat", &self.cid]).await? == content::bytes(self.seed, FILE_BYTES);
        if is_right { Ok(()) } else { Err(format!("{} has changed", self.cid).into()) }
    }
}

impl Tenants {
    pub async fn create(cluster: &Cluster, seed: u64) -> Result<Tenants, SoakError> {
        let both = [Tenant::create(cluster, "first-tenant").await?, Tenant::create(cluster, "second-tenant").await?];
        let file = RefCell::new(SharedFile::add(cluster, &both, seed).await?);
        Ok(Tenants { both, file })
    }

    /// Waits until every peer shows each tenant their own pin, and nothing else.
    pub async fn check(&self, cluster: &Cluster) -> Result<(), SoakError> {
        let file = self.file.borrow().clone();
        for member in cluster.members() {
            for tenant in &self.both {
                let ctl = Ctl { host: member.peer.api.clone(), ..tenant.ctl(cluster) };
                eventually(TIMEOUT, || tenant.check(&ctl, &file)).await?;
            }
        }
        Ok(())
    }
}
