//! Two tenants: they share a file without knowing it, and one of them has an upload that was interrupted before the
//! upgrade.

use std::path::PathBuf;

use pinfold_tests::content;
use pinfold_tests::process::run;
use pinfold_tests::tcp_line::TcpLine;

use super::customers::add;
use super::operator::Operator;

const TENANTS: [&str; 2] = ["first-tenant", "second-tenant"];
const SHARED: &str = "a file of both tenants";
const FILES: u64 = 60;
const FILE_BYTES: u64 = 1_000_000;
const UPLOAD_BYTES: u64 = FILES * FILE_BYTES;
/// With two copies, the upload fits into the quota only if its interrupted part is not charged twice.
const QUOTA_BYTES: u64 = UPLOAD_BYTES * 5 / 2;

pub struct Tenants {
    folder: tempfile::TempDir,
    shared: String,
    /// Both attempts of the upload go through this line, which counts their bytes.
    line: TcpLine,
}

impl Tenants {
    pub async fn create(administrator: &Operator) -> Tenants {
        let folder = tempfile::tempdir().unwrap();
        let mut shared = String::new();
        for tenant in TENANTS {
            administrator.run(&["user", "add", "--role", "tenant", tenant]).await;
            administrator.run(&["user", "set", tenant, &format!("--quota={QUOTA_BYTES}")]).await;
            shared = add(&administrator.named(tenant), folder.path(), tenant, SHARED).await;
        }
        Tenants { folder, shared, line: TcpLine::to(&administrator.host).await }
    }

    /// Checks the cluster or a restored backup of it: each tenant sees one pin, with the name that it has given.
    pub async fn assert_are_separate(&self, administrator: &Operator) {
        for name in TENANTS {
            let tenant = administrator.named(name);
            let listed = tenant.run(&["pin", "ls"]).await;
            assert!(listed.lines().count() == 1 && listed.contains(&self.shared), "{listed}");
            assert_eq!(tenant.json(&["pin", "ls", &self.shared]).await["name"], name);
            assert_eq!(tenant.run(&["cat", &self.shared]).await, SHARED);
        }
    }

    /// Kills `ctl add` after three quarters of the bytes.
    pub async fn interrupt_upload(&self, administrator: &Operator) {
        std::fs::create_dir(self.files()).unwrap();
        for number in 0..FILES {
            let data = content::bytes(u64::MAX - number, FILE_BYTES as usize);
            std::fs::write(self.files().join(number.to_string()), data).unwrap();
        }
        self.line.stop_after(UPLOAD_BYTES * 3 / 4);
        tokio::select! {
            () = self.line.until_stopped() => {}
            root = self.upload(administrator) => panic!("the upload of {root} was not interrupted"),
        }
        self.line.reset();
    }

    pub async fn resume_upload(&self, administrator: &Operator) {
        let before = self.line.sent_bytes();
        let root = self.upload(administrator).await;
        let sent = self.line.sent_bytes() - before;
        assert!(sent < UPLOAD_BYTES * 9 / 10, "the upload has begun again, and has sent {sent} bytes");
        let copy = self.folder.path().join("copy");
        administrator.named(TENANTS[0]).run(&["get", &root, "-o", copy.to_str().unwrap()]).await;
        run(std::process::Command::new("diff").arg("-rq").arg(copy).arg(self.files()));
    }

    async fn upload(&self, administrator: &Operator) -> String {
        let tenant = Operator { host: self.line.address.clone(), ..administrator.named(TENANTS[0]) };
        tenant.run(&["add", "-rQ", "--wait", self.files().to_str().unwrap()]).await
    }

    fn files(&self) -> PathBuf {
        self.folder.path().join("files")
    }
}
