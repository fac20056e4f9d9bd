//! Runs operations on a cluster of real processes, through the public APIs and `ctl`.

mod disks;

use std::path::PathBuf;
use std::process::Stdio;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ctl::local::Programs;
use ctl::local::cluster::Ipfs;
use futures::FutureExt as _;
use pinfold_test_http::{Client, Part, Reply, Request};
use pinfold_test_support::wait::Wait;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::content::absent_cid;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::files::{Content, File, LEAF_BYTES, Mode};
use crate::model::ROOMY_QUOTA_BYTES;
use crate::operations::{Cut, Name, Operation, Outcome, Route, Setup, Step, User};

pub const ADMIN: &str = "admin";
const PASSWORD: &str = "model-password";
const ADMIN_CREDENTIALS: &str = "admin:model-password";

/// The text of a refusal.
type Answer<T = ()> = Result<T, String>;

pub struct Driver {
    cluster: TestCluster,
    setup: Setup,
    ctl: PathBuf,
    /// For files to upload, and for backups.
    folder: tempfile::TempDir,
    peers: Vec<Ports>,
    /// The folder of the backup of the pinset.
    pinset_backup: String,
    /// A restore makes some later unpins wait for an approval too.
    has_restored: bool,
    /// The ID of the peer that is down, or nothing. Pins prefer this peer, so that they stay unfinished.
    away: String,
    /// The folders of the disks of each peer, the oldest first.
    disks: Vec<Vec<PathBuf>>,
}

pub struct Ports {
    pub rest: Client,
    pub proxy: Client,
    pub gateway: Client,
}

pub fn as_user(user: &str, line: &str) -> Request {
    let credentials = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
    Request::line(line).header("Authorization", &format!("Basic {credentials}"))
}

fn privacy_flag(is_private: bool) -> &'static str {
    if is_private { "--private" } else { "--public" }
}

impl Driver {
    pub async fn start(setup: Setup) -> Driver {
        let programs =
            std::env::var_os("PINFOLD_MODEL_PROGRAMS").map_or_else(programs, |at| Programs::in_folder(at.into()));
        let ctl = programs.path("ctl").expect("ctl");
        let mut settings = Vec::new();
        if setup.as_kubo {
            // Without Kubo's port, which is the same for all clusters.
            let ports = ctl::local::ports::Ports::of(0, 0).expect("the default ports");
            settings = ctl::local::as_kubo::settings(&ports);
            settings.retain(|(key, _)| !key.ends_with("listen_multiaddress"));
        }
        if let Some(bytes) = setup.disk_bytes {
            settings.push(("ipfs.embedded.storage_max_bytes", json!(bytes)));
            settings.push(("informer.disk.metric_ttl", json!("4s")));
        }
        if setup.is_retention_short {
            settings.push(("ipfs.embedded.retention", json!("2s")));
        }
        let ipfs = Ipfs::Embedded { gateways: Vec::new() };
        let cluster = TestCluster::start_programs(setup.peers as u16, ipfs, settings, programs).await;
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut driver = Driver {
            disks: (0..setup.peers).map(|peer| vec![cluster.peer(peer).folder.join("ipfs")]).collect(),
            cluster,
            setup,
            ctl,
            folder,
            peers: Vec::new(),
            pinset_backup: String::new(),
            has_restored: false,
            away: String::new(),
        };
        driver.connect();
        driver.cluster.wait_for_metric("freespace").await;
        driver.ctl(0, None, &format!("user add {ADMIN}")).await.expect("the first user");
        driver.settle().await;
        for user in User::ALL {
            driver.create_user(0, user).await.expect("a tenant");
        }
        driver.settle().await;
        driver
    }

    /// Drops the connections, which a restart may have broken.
    fn connect(&mut self) {
        let ports = |peer: usize| Ports {
            rest: Client::new(&self.cluster.peer(peer).api),
            proxy: Client::new(&self.cluster.port(peer, "api.ipfsproxy")),
            gateway: Client::new(&self.cluster.port(peer, "ipfs.gateway")),
        };
        self.peers = (0..self.setup.peers).map(ports).collect();
    }

    pub fn ports(&self, peer: usize) -> &Ports {
        &self.peers[peer]
    }

    pub async fn settle(&self) {
        if self.has_restored {
            return self.settle_with_approval().await;
        }
        self.cluster.settle_as(ADMIN_CREDENTIALS).await;
    }

    pub async fn run(&mut self, Step { peer, operation }: Step) -> Outcome {
        let answer = match operation {
            Operation::Add { user, content, copies, route } => self.add(peer, user, content, copies, route).await,
            Operation::Store { user, content, copies, route } => self.store(peer, user, content, copies, route).await,
            Operation::AddByLink { user, file, copies, fits_link } => {
                let terms = format!("max-size={}&replication={copies}", file.data().len() - usize::from(!fits_link));
                self.add_by_link(peer, user, file, &terms).await
            }
            Operation::AddPartly { user, copies, cut } => self.add_partly(peer, user, copies, cut).await,
            Operation::CancelUploads { user } => self.cancel(peer, user, |_| true).await.map(drop),
            Operation::Pin { user, content, copies } => {
                let mode = if content.mode == Mode::Direct { "direct" } else { "recursive" };
                let options = format!("mode={mode}&replication={copies}&user-allocations={}", self.away);
                let line = format!("POST /pins/{}?{options}", content.file.cid());
                self.rest(peer, as_user(user.text(), &line)).await.map(drop)
            }
            Operation::PinMissing { user, file } => {
                let request = as_user(user.text(), &format!("POST /api/v0/pin/add?timeout=1s&arg={}", file.cid()));
                succeeded(self.peers[peer].proxy.send(&request).await).and_then(|reply| match reply.text() {
                    text if text.contains("\"Pins\"") => Ok(()),
                    text => Err(text),
                })
            }
            Operation::DeployStale { user, name, file } => {
                let options = format!("format=car&replication-min=1&replication-max=1&if-current={}", absent_cid(1));
                let request = as_user(user.text(), &format!("POST /names/{}?{options}", name.text()));
                self.rest(peer, request.multipart(&[Part::file("file", &file.whole().car())])).await.map(drop)
            }
            Operation::Unpin { user, file } => {
                self.rest(peer, as_user(user.text(), &format!("DELETE /pins/{}", file.cid()))).await.map(drop)
            }
            Operation::Purge { user, file } => {
                let line = format!("pin rm --purge --no-status {}", file.cid());
                self.ctl(peer, Some(user.map_or(ADMIN, User::text)), &line).await.map(drop)
            }
            Operation::Undo { user, file, by_admin: false } => {
                self.ctl(peer, Some(user.text()), &format!("pin restore --no-status {}", file.cid())).await.map(drop)
            }
            Operation::Undo { user, file, by_admin: true } => {
                self.admin(peer, &format!("pin restore --no-status --owner {} {}", user.text(), file.cid())).await
            }
            Operation::SetPrivacy { user, file, is_private } => {
                let line = format!("pin add --no-status {} {}", privacy_flag(is_private), file.cid());
                self.ctl(peer, Some(user.text()), &line).await.map(drop)
            }
            Operation::SetNamePrivacy { user, name, is_private } => {
                let line = format!("name set {} {}", privacy_flag(is_private), name.text());
                self.ctl(peer, Some(user.text()), &line).await.map(drop)
            }
            Operation::Deploy { user, name, file, uploads, is_private } => {
                let request = self.deployment(user, name, file, uploads, is_private);
                self.move_name(peer, request).await.map(|moved| assert_eq!(moved, file, "the name has not moved"))
            }
            Operation::Rollback { user, name } => {
                let request = as_user(user.text(), &format!("POST /names/{}/rollback?wait=60s", name.text()));
                return self.move_name(peer, request).await.map_or_else(Outcome::Refused, Outcome::MovedTo);
            }
            Operation::RemoveName { user, name } => {
                self.rest(peer, as_user(user.text(), &format!("DELETE /names/{}", name.text()))).await.map(drop)
            }
            Operation::SetQuota { user, bytes } => {
                let quota = bytes.map_or("none".to_owned(), |bytes| bytes.to_string());
                self.admin(peer, &format!("user set {} --quota {quota}", user.text())).await
            }
            Operation::RemoveUser { user, with_pins } => {
                let options = if with_pins { "--remove-pins --force" } else { "" };
                self.admin(peer, &format!("user rm {} {options}", user.text())).await
            }
            Operation::CreateUser { user } => self.create_user(peer, user).await,
            Operation::Collect => self.admin(peer, "ipfs gc").await,
            Operation::RemoveBlock { file } => self.remove_block(peer, file).await,
            Operation::BackUpContent => self.admin(peer, "backup push ./backups").await,
            Operation::RestoreContent => self.admin(peer, "backup restore --force ./backups").await,
            Operation::BackUpPinset => self.back_up_pinset().await,
            Operation::RestorePinset => self.restore_pinset().await,
            Operation::AddDisk => self.add_disk(peer).await,
            Operation::ReplaceDisk { is_killed } => self.replace_disk(peer, is_killed).await,
            Operation::PullDisk { is_killed } => self.pull_disk(peer, is_killed).await,
            Operation::Kill | Operation::Rebuild | Operation::TakeAway => {
                self.fail(peer, operation).await;
                Ok(())
            }
            Operation::Rejoin => self.rejoin(peer).await,
            Operation::AwaitCleanup => Ok(()),
        };
        answer.map_or_else(Outcome::Refused, |()| Outcome::Done)
    }

    async fn rest(&self, peer: usize, request: Request) -> Answer<Reply> {
        succeeded(self.peers[peer].rest.send(&request).await)
    }

    /// Runs `ctl` as this user, and returns what it has printed.
    async fn ctl(&self, peer: usize, user: Option<&str>, line: &str) -> Answer<String> {
        let credentials = user.map(|user| format!("--basic-auth {user}:{PASSWORD}")).unwrap_or_default();
        self.run_ctl(&format!("--host {} {credentials} {line}", self.cluster.peer(peer).api)).await
    }

    async fn run_ctl(&self, line: &str) -> Answer<String> {
        let mut command = tokio::process::Command::new(&self.ctl);
        command.args(line.split_whitespace()).current_dir(self.folder.path()).kill_on_drop(true);
        command.env("XDG_CACHE_HOME", self.folder.path());
        let mut running =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("ctl");
        // Only `user add` reads this, and other commands may have ended already.
        let _ = running.stdin.take().expect("a pipe").write_all(PASSWORD.as_bytes()).await;
        let output = timeout(TIMEOUT, running.wait_with_output()).await;
        let output = output.unwrap_or_else(|_| panic!("ctl {line} hangs")).expect("the output of ctl");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    async fn admin(&self, peer: usize, line: &str) -> Answer {
        self.ctl(peer, Some(ADMIN), line).await.map(drop)
    }

    async fn create_user(&self, peer: usize, user: User) -> Answer {
        self.admin(peer, &format!("user add --role tenant {}", user.text())).await?;
        let privacy = if self.setup.is_bob_private && user == User::Bob { "--default-privacy private" } else { "" };
        self.admin(peer, &format!("user set {} --quota {ROOMY_QUOTA_BYTES} {privacy}", user.text())).await
    }

    async fn add(&self, peer: usize, user: User, content: Content, copies: u64, route: Route) -> Answer {
        let options = format!("cid-version=1&replication={copies}&stream-channels=false");
        let Ports { rest, proxy, .. } = &self.peers[peer];
        let file = content.file;
        match route {
            Route::Rest => upload(rest, user, &format!("/add?{options}"), file, &file.data()).await,
            Route::Car => upload(rest, user, &format!("/add?format=car&{options}"), file, &content.car()).await,
            Route::Proxy => upload(proxy, user, &format!("/api/v0/add?{options}"), file, &file.data()).await,
            Route::Ctl => {
                std::fs::write(self.folder.path().join(format!("{file:?}")), file.data()).expect("a file");
                let line = format!("add --cid-version 1 --replication {copies} {file:?}");
                self.ctl(peer, Some(user.text()), &line).await.and_then(|printed| names(&printed, file))
            }
            Route::BlockPut => unreachable!("the generator puts blocks only without a pin"),
        }
    }

    async fn store(&self, peer: usize, user: User, content: Content, copies: u64, route: Route) -> Answer {
        let options = format!("cid-version=1&replication={copies}&stream-channels=false");
        let Ports { rest, proxy, .. } = &self.peers[peer];
        let file = content.file;
        match route {
            Route::Rest => upload(rest, user, &format!("/add?no-pin=true&{options}"), file, &file.data()).await,
            Route::Proxy => upload(proxy, user, &format!("/api/v0/add?pin=false&{options}"), file, &file.data()).await,
            Route::Car => {
                let request = as_user(user.text(), "POST /api/v0/dag/import?pin-roots=false");
                succeeded(proxy.send(&request.multipart(&[Part::file("file", &content.car())])).await).map(drop)
            }
            Route::BlockPut => {
                let codec = if file.data().len() == LEAF_BYTES { "raw" } else { "dag-pb" };
                upload(proxy, user, &format!("/api/v0/block/put?cid-codec={codec}"), file, file.root().data()).await
            }
            Route::Ctl => unreachable!("the generator uses ctl only with a pin"),
        }
    }

    async fn add_by_link(&self, peer: usize, user: User, file: File, terms: &str) -> Answer {
        let issued = self.rest(peer, as_user(user.text(), &format!("POST /upload-links?cid-version=1&{terms}"))).await;
        let link = issued?.json()["path"].as_str().expect("a path").to_owned();
        // The other peers need the key of the link.
        self.settle().await;
        // Forms send text fields too, which do not count against the limit.
        let field = Part { file_name: None, content_type: "text/plain", data: b"a caption" };
        let name = format!("{file:?}");
        let request = Request::new("POST", &link).multipart(&[field, Part::file(&name, &file.data())]);
        names(&self.rest(peer, request.clone()).await?.text(), file)?;
        let other = (peer + 1) % self.setup.peers;
        let result = self.rest(other, Request::new("GET", &link)).await;
        result.and_then(|reply| names(&reply.text(), file)).expect("the link tells its result");
        // A retry changes nothing. A full quota or disk may refuse it.
        let _ = self.rest(other, request).await;
        Ok(())
    }

    /// Sends all of the large file but its last leaves, and ends the upload as soon as the cluster lists it.
    async fn add_partly(&mut self, peer: usize, user: User, copies: u64, cut: Cut) -> Answer {
        let earlier = self.uploads(peer, user.text()).await?;
        let is_new =
            |upload: &Value| upload["state"] == "running" && earlier.iter().all(|old| old["id"] != upload["id"]);
        let line = format!("POST /add?cid-version=1&replication={copies}&stream-channels=false");
        let request = as_user(user.text(), &line).multipart(&[Part::file("file", &File::LARGE.data())]);
        let body = request.body.expect("a body");
        let headers: String = request.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
        let mut connection = TcpStream::connect(&self.cluster.peer(peer).api).await.expect("a connection");
        let beginning = [head.as_bytes(), &body[..body.len() - 2 * LEAF_BYTES]].concat();
        timeout(TIMEOUT, connection.write_all(&beginning))
            .await
            .expect("a peer that reads")
            .expect("an open connection");

        let listed = || async { self.uploads(peer, user.text()).await.ok()?.into_iter().find(is_new) };
        Wait::new("the running upload").with_limit(TIMEOUT / 4).until(listed).await.expect("a reservation");
        match cut {
            Cut::Disconnect => {}
            Cut::Kill => self.fail(peer, Operation::Kill).await,
            Cut::Cancel => {
                assert_eq!(self.cancel(peer, user, is_new).await, Ok(1));
                // The rest of the file must not revive the upload. The peer may have closed the connection.
                let _ = timeout(TIMEOUT, connection.write_all(&body[body.len() - 2 * LEAF_BYTES..])).await;
                let mut status = [0; 12];
                let _ = timeout(TIMEOUT, connection.read_exact(&mut status)).await.expect("an answer");
                if status.ends_with(b"200") {
                    return Ok(());
                }
            }
        }
        Err(format!("{cut:?}"))
    }

    pub async fn uploads(&self, peer: usize, user: &str) -> Answer<Vec<Value>> {
        let printed = self.ctl(peer, Some(user), "--enc json uploads ls").await?;
        Ok(serde_json::Deserializer::from_str(&printed).into_iter().map(|upload| upload.expect("JSON")).collect())
    }

    /// Returns the number of cancelled uploads.
    async fn cancel(&self, peer: usize, user: User, is_chosen: impl Fn(&Value) -> bool) -> Answer<usize> {
        let uploads = self.uploads(peer, user.text()).await?;
        let ids: Vec<&str> =
            uploads.iter().filter(|upload| is_chosen(upload)).filter_map(|upload| upload["id"].as_str()).collect();
        for id in &ids {
            match self.ctl(peer, Some(user.text()), &format!("uploads rm {id}")).await {
                // A pin has replaced it since it was listed.
                Err(error) if error.contains("there is no upload") => {}
                cancelled => drop(cancelled?),
            }
        }
        Ok(ids.len())
    }

    fn deployment(&self, user: User, name: Name, file: File, uploads: bool, is_private: bool) -> Request {
        let copies = name.copies(self.setup);
        let settings = format!("keep={}&replication-min={copies}&replication-max={copies}", name.keep());
        let line = format!("POST /names/{}?wait=60s&private={is_private}&{settings}", name.text());
        if uploads {
            as_user(user.text(), &format!("{line}&format=car")).multipart(&[Part::file("file", &file.whole().car())])
        } else {
            as_user(user.text(), &format!("{line}&cid={}", file.cid()))
        }
    }

    /// Returns the file to which the name points afterwards.
    async fn move_name(&self, peer: usize, request: Request) -> Answer<File> {
        let reply = self.rest(peer, request).await?;
        assert_eq!(reply.status, 200, "the version stays pending: {}", reply.text());
        Ok(reply.json()["cid"].as_str().and_then(File::with_cid).expect("a known CID"))
    }

    async fn remove_block(&self, peer: usize, file: File) -> Answer {
        let request = as_user(ADMIN, &format!("POST /api/v0/block/rm?arg={}", file.cid()));
        let reply = succeeded(self.peers[peer].proxy.send(&request).await)?;
        let is_removed = reply.json()["Error"].as_str().is_none_or(str::is_empty);
        if is_removed { Ok(()) } else { Err(reply.text()) }
    }

    async fn back_up_pinset(&mut self) -> Answer {
        let printed = self.ctl(0, Some(ADMIN), "backup create").await?;
        self.pinset_backup = printed.split(" | ").next().expect("a name").to_owned();
        Ok(())
    }

    async fn restore_pinset(&mut self) -> Answer {
        let peer = self.cluster.peer(0);
        peer.stop().await;
        let line = format!("--config {} backup restore --force {}", peer.folder.display(), self.pinset_backup);
        let restored = self.run_ctl(&line).await;
        self.restart(0).await;
        self.has_restored = true;
        self.settle().await;
        restored.map(drop)
    }

    async fn rejoin(&mut self, other: usize) -> Answer {
        let away = self.cluster.index_of(&self.away.parse().expect("a peer that is away"));
        self.admin(other, &format!("peers rm --force {}", self.away)).await?;
        let folder = |peer: usize| self.cluster.peer(peer).folder.display();
        let printed = self.run_ctl(&format!("--config {} peers invite", folder(other))).await?;
        let invitation =
            printed.split_whitespace().find(|word| word.starts_with("pinfold-invite-")).expect("an invitation");
        self.run_ctl(&format!("--config {} rejoin --force {invitation}", folder(away))).await?;
        if self.setup.rejoins_without_index {
            self.damage_index(away);
        }
        self.restart(away).await;
        self.settle_with_approval().await;
        Ok(())
    }

    /// A peer may hold back the unpins of what the pinset lacks, and settles only after an approval.
    async fn settle_with_approval(&self) {
        let approve = || self.admin(0, "approve --all").map(|_| false);
        tokio::select! {
            () = self.cluster.settle_as(ADMIN_CREDENTIALS) => {}
            failure = Wait::new("a settled peer").until(approve) => panic!("{failure:?}"),
        }
    }

    async fn fail(&mut self, peer: usize, operation: Operation) {
        self.cluster.peer(peer).kill().await;
        if operation == Operation::Rebuild {
            self.damage_index(peer);
        }
        if operation == Operation::TakeAway {
            self.away = self.cluster.peer(peer).peer_id.to_string();
            self.settle().await;
        } else {
            self.bring_back(peer).await;
        }
    }

    /// The node leaves this mark when it finds damage. Real damage could also cost the small blocks.
    fn damage_index(&self, peer: usize) {
        std::fs::write(self.cluster.peer(peer).folder.join("ipfs/store.db.is-damaged"), "").expect("the mark");
    }

    pub async fn bring_back(&mut self, peer: usize) {
        self.restart(peer).await;
        self.settle().await;
    }

    async fn restart(&mut self, peer: usize) {
        self.away.clear();
        self.cluster.peer(peer).resume().await;
        self.cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await.expect("a cluster that is ready");
        // A full disk has no valid metric of its free space.
        self.cluster.wait_for_metric("pinqueue").await;
        self.connect();
    }
}

/// Each file has a name of its own, because an upload inherits privacy from a pin with the same file name.
async fn upload(client: &Client, user: User, target: &str, file: File, data: &[u8]) -> Answer {
    let name = format!("{file:?}");
    let request = as_user(user.text(), &format!("POST {target}")).multipart(&[Part::file(&name, data)]);
    names(&succeeded(client.send(&request).await)?.text(), file)
}

/// A streamed answer reports an error in its text, so success is the CID of the file.
fn names(answer: &str, file: File) -> Answer {
    if answer.contains(&file.cid()) { Ok(()) } else { Err(answer.to_owned()) }
}

/// A server that refuses an upload may close the connection before the client has read the answer.
pub fn succeeded(reply: std::io::Result<Reply>) -> Answer<Reply> {
    let reply = reply.map_err(|error| error.to_string())?;
    let late_error = reply.trailer("X-Stream-Error").concat();
    if reply.status >= 300 || !late_error.is_empty() {
        return Err(format!("{} {}{late_error}", reply.status, reply.text().trim()));
    }
    Ok(reply)
}
