//! Skips tests if this machine lacks the necessary programs or permissions.

use std::path::{Path, PathBuf};

use pinfold_test_support::skip;
use rustix::process::{Resource, getrlimit};

use pinfold_test_support::small_disk::SmallDisk;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Needed to create network namespaces, mount file systems, and trace other processes.
    Root,
    Strace,
    Nft,
    Ip,
    /// The command `xfs_io -c shutdown` simulates a power failure. Despite its name, it also works on ext4.
    XfsIo,
    Mkfs,
    MkfsXfs,
    MkfsExfat,
    /// The driver for exFAT that needs no module of the kernel.
    ExfatFuse,
    LoopDevice,
    Tun,
    /// Permission to mount a tmpfs. In some containers, even root does not have it.
    Tmpfs,
    Chromium,
    Kubo,
    /// Kubo 0.12 under its name of that time, `go-ipfs`.
    OldKubo,
    /// Node.js with the npm package `kubo-rpc-client`, installed globally or below `NODE_PATH`.
    KuboRpcClient,
    /// Node.js 26 with the npm package `helia`, installed globally or below `NODE_PATH`.
    Helia,
    /// The npm package `@helia/verified-fetch`, installed globally or below `NODE_PATH`.
    VerifiedFetch,
    /// Site generators: two npm packages, installed globally or below `NODE_PATH`, and a program.
    Vite,
    Astro,
    MkDocs,
    /// The UPnP server of many routers, built for nftables.
    Miniupnpd,
    /// Permission to create namespaces with `unshare`.
    Namespaces,
    /// The npm package `axe-core`, which checks the accessibility of web pages. It must be installed globally or below
    /// `NODE_PATH`.
    AxeCore,
    /// `ipfs-cluster-service`, to test migrations.
    IpfsCluster,
    /// `ipfs-cluster-ctl`, to compare its output with that of `ctl`.
    IpfsClusterCtl,
    Python,
    Go,
    Npm,
    /// The test suite for IPFS gateways.
    GatewayConformance,
    /// The compliance checker for pinning services, from the npm package `@ipfs-shipyard/pinning-service-compliance`.
    PinningCompliance,
    /// Schemathesis, which finds responses that contradict an OpenAPI description.
    Schemathesis,
    /// Let's Encrypt's test server, a certificate authority.
    Pebble,
    /// SeaweedFS, a server with the API of S3.
    Seaweed,
    /// libfaketime, a library that changes the time that a process sees.
    Faketime,
    /// Permission to have [`MANY_FILES`] files and connections open at the same time.
    ManyFiles,
}

/// Number of open files for [`Need::ManyFiles`].
const MANY_FILES: u64 = 10_000;

impl Need {
    const fn name(self) -> &'static str {
        match self {
            Need::Root => "root",
            Need::Strace => "strace",
            Need::Nft => "nft",
            Need::Ip => "ip",
            Need::XfsIo => "xfs_io",
            Need::Mkfs => "mkfs.ext4",
            Need::MkfsXfs => "mkfs.xfs",
            Need::MkfsExfat => "mkfs.exfat",
            Need::ExfatFuse => "mount.exfat-fuse",
            Need::LoopDevice => "loop devices",
            Need::Tun => "TUN devices",
            Need::Tmpfs => "permission to mount a tmpfs",
            Need::Chromium => "chromium",
            Need::Kubo => "ipfs",
            Need::OldKubo => "go-ipfs",
            Need::KuboRpcClient => "node with kubo-rpc-client",
            Need::Helia => "node with helia",
            Need::VerifiedFetch => "@helia/verified-fetch (npm)",
            Need::Vite => "vite (npm)",
            Need::Astro => "astro (npm)",
            Need::MkDocs => "mkdocs",
            Need::Miniupnpd => "miniupnpd",
            Need::Namespaces => "permission to create namespaces",
            Need::AxeCore => "axe-core (npm)",
            Need::IpfsCluster => "ipfs-cluster-service",
            Need::IpfsClusterCtl => "ipfs-cluster-ctl",
            Need::Python => "python3",
            Need::Go => "go",
            Need::Npm => "npm",
            Need::GatewayConformance => "gateway-conformance",
            Need::PinningCompliance => "pinning-service-compliance",
            Need::Schemathesis => "schemathesis",
            Need::Pebble => "pebble",
            Need::Seaweed => "weed",
            Need::Faketime => "libfaketime",
            Need::ManyFiles => "permission to open 10,000 files",
        }
    }

    fn is_met(self) -> bool {
        match self {
            Need::Root => rustix::process::geteuid().is_root(),
            Need::Strace
            | Need::Nft
            | Need::Ip
            | Need::XfsIo
            | Need::Mkfs
            | Need::MkfsXfs
            | Need::MkfsExfat
            | Need::ExfatFuse
            | Need::Chromium
            | Need::Kubo
            | Need::OldKubo
            | Need::IpfsCluster
            | Need::IpfsClusterCtl
            | Need::Python
            | Need::Go
            | Need::Npm
            | Need::GatewayConformance
            | Need::PinningCompliance
            | Need::Schemathesis
            | Need::Seaweed
            | Need::Miniupnpd
            | Need::MkDocs
            | Need::Pebble => {
                ctl::local::on_path(self.name()).is_some() || Path::new("/usr/sbin").join(self.name()).is_file()
            }
            Need::KuboRpcClient => ctl::local::on_path("node").is_some() && kubo_rpc_client().is_some(),
            Need::Helia => ctl::local::on_path("node").is_some() && npm_package("helia").is_some(),
            Need::Namespaces => {
                crate::internet::unshare().arg("true").output().is_ok_and(|output| output.status.success())
            }
            Need::VerifiedFetch => npm_package("@helia/verified-fetch").is_some(),
            Need::Vite => npm_package("vite").is_some(),
            Need::Astro => npm_package("astro").is_some(),
            Need::AxeCore => npm_package("axe-core").is_some(),
            Need::LoopDevice => Path::new("/dev/loop-control").exists(),
            Need::Tun => Path::new("/dev/net/tun").exists(),
            Need::Tmpfs => {
                let folder = tempfile::tempdir().expect("a temporary folder");
                SmallDisk::mount_over(folder.path(), "64k").is_some()
            }
            Need::Faketime => faketime().is_some(),
            Need::ManyFiles => getrlimit(Resource::Nofile).maximum.is_none_or(|maximum| maximum >= MANY_FILES),
        }
    }
}

/// Returns the path of the library libfaketime, if it is where Debian or conda-forge install it.
pub fn faketime() -> Option<PathBuf> {
    let folders = ["/usr/lib", "/usr/lib64", "/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu"];
    folders.into_iter().map(|folder| Path::new(folder).join("faketime/libfaketime.so.1")).find(|path| path.is_file())
}

/// The folder of the npm package `kubo-rpc-client`.
pub fn kubo_rpc_client() -> Option<PathBuf> {
    npm_package("kubo-rpc-client")
}

/// The folder of an npm package that is installed globally or below `NODE_PATH`.
pub fn npm_package(name: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("NODE_PATH").unwrap_or_default();
    let folders = std::env::split_paths(&folders)
        .chain(["/usr/lib/node_modules", "/usr/local/lib/node_modules"].map(PathBuf::from));
    folders.map(|folder| folder.join(name)).find(|package| package.is_dir())
}

/// Returns the names of the requirements that this machine does not meet, or `None` if it meets all.
pub fn missing(needs: &[Need]) -> Option<String> {
    let missing: Vec<&str> = needs.iter().filter(|need| !need.is_met()).map(|need| need.name()).collect();
    (!missing.is_empty()).then(|| missing.join(", "))
}

/// Returns whether this machine meets all requirements. If not, the test counts as skipped, and the caller must leave
/// out what needs them.
pub fn are_met(needs: &[Need]) -> bool {
    let missing: Vec<&Need> = needs.iter().filter(|need| !need.is_met()).collect();
    for need in &missing {
        skip::lacks(need.name());
    }
    missing.is_empty()
}
