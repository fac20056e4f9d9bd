//! An internet for one test: network namespaces without a route to the outside, whose addresses count as public. The
//! test and its cluster run on the router in the middle.

use std::cell::Cell;
use std::path::Path;
use std::process::{Command, Stdio};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::needs::{Need, are_met};
use crate::process::run;

/// The address of the router.
pub const ROUTER: &str = "11.0.0.1";

/// Set in the process that runs inside of the namespaces.
const INSIDE: &str = "PINFOLD_IN_NAMESPACES";

/// The file with the certificate authority that programs inside of the namespaces trust.
const AUTHORITY: &str = "/run/netns/.authority.pem";

pub struct Internet {
    machines: Cell<u8>,
}

/// A network namespace.
pub struct Machine {
    pub name: String,
    pub ip: String,
}

impl Machine {
    pub fn command(&self, program: impl AsRef<Path>) -> tokio::process::Command {
        let mut command = tokio::process::Command::new("ip");
        command.args(["netns", "exec", &self.name]).arg(program.as_ref()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// The NAT in front of a laptop.
    fn nat(&self) -> Machine {
        Machine { name: self.name.trim_end_matches("-laptop").to_owned(), ip: String::new() }
    }

    /// Makes the NAT of a laptop, or the firewall of a server, silently drop what nobody has asked for. Otherwise, it refuses
    /// connections, which also closes a hole that is being punched. This needs `nft`.
    pub fn with_firewall(self) -> Machine {
        shell(&format!(
            "ip netns exec {} nft 'add table ip firewall; add chain ip firewall in {{ type filter hook input priority 0; }}
                 add rule ip firewall in iifname uplink ct state new drop'",
            self.nat().name
        ));
        self
    }

    /// Makes the NAT of a laptop choose a random port for each connection, so that no hole can be punched.
    pub fn with_random_ports(self) -> Machine {
        shell(&format!(
            "ip netns exec {} nft insert rule ip nat out oifname uplink masquerade random",
            self.nat().name
        ));
        self
    }

    /// Makes the NAT of a laptop forward a port to it.
    pub fn forward_port(&self, port: u16) {
        shell(&format!(
            "ip netns exec {} nft 'add chain ip nat in {{ type nat hook prerouting priority -100; }}
                 add rule ip nat in iifname uplink tcp dport {port} dnat to {}'",
            self.nat().name,
            self.ip
        ));
    }

    /// Lets the NAT of a laptop forward ports on request, until the result is dropped. It writes its files to `folder`.
    pub fn start_upnp(&self, folder: &Path) -> tokio::process::Child {
        let nat = self.nat();
        shell(&format!(
            "ip netns exec {} nft 'add table inet filter; delete table inet filter
                 add table inet filter; add chain inet filter miniupnpd
                 add chain inet filter prerouting_miniupnpd; add chain inet filter postrouting_miniupnpd
                 add chain inet filter in {{ type nat hook prerouting priority -100; }}
                 add rule inet filter in jump prerouting_miniupnpd'",
            nat.name
        ));
        let settings = format!(
            "ext_ifname=uplink\nlistening_ip=to-{}\nlease_file={}\nuuid=00000000-0000-0000-0000-000000000001\n\
             upnp_table_name=filter\nupnp_nat_table_name=filter\nenable_natpmp=no\nipv6_disable=yes\n",
            self.name,
            folder.join("leases").display()
        );
        std::fs::write(folder.join("upnp.conf"), settings).expect("the folder is writable");
        let mut command = nat.command("/usr/sbin/miniupnpd");
        command.arg("-d").arg("-f").arg(folder.join("upnp.conf")).arg("-P").arg(folder.join("upnp.pid"));
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("miniupnpd starts")
    }
}

/// When the program ends, the kernel ends all that it has started.
pub(crate) fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command
}

fn shell(script: &str) {
    run(Command::new("sh").args(["-ec", &format!("PATH=$PATH:/usr/sbin:/sbin; {script}")]));
}

impl Internet {
    /// Runs the test with this full name again, inside of new namespaces, and returns `None` when it has passed there.
    pub fn enter(test: &str, needs: &[Need]) -> Option<Internet> {
        if std::env::var_os(INSIDE).is_some() {
            shell(&format!(
                "mkdir -p /run/netns; mount -t tmpfs none /run/netns; ip link set lo up; ip address add {ROUTER}/32 dev lo
                 echo 1 > /proc/sys/net/ipv4/ip_forward"
            ));
            return Some(Internet { machines: Cell::new(0) });
        }
        if are_met(&[&[Need::Root, Need::Ip, Need::Namespaces], needs].concat()) {
            let mut command = unshare();
            command.arg(std::env::current_exe().expect("the path of the test")).args([
                "--exact",
                test,
                "--include-ignored",
                "--nocapture",
            ]);
            let output = command.env(INSIDE, "1").env("SSL_CERT_FILE", AUTHORITY).output().expect("unshare starts");
            let (out, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            assert!(output.status.success() && out.contains("1 passed"), "{out}\n{errors}");
            eprint!("{errors}");
        }
        None
    }

    /// A machine with a public address in a range of its own.
    pub fn server(&self) -> Machine {
        self.machines.set(self.machines.get() + 1);
        let (name, network) = (format!("m{}", self.machines.get()), format!("11.{}.0", self.machines.get()));
        connect("ip", &name, &network);
        Machine { name, ip: format!("{network}.2") }
    }

    /// A machine behind a NAT that forwards no port. This needs `nft`.
    pub fn laptop(&self) -> Machine {
        let nat = self.server().name;
        let name = format!("{nat}-laptop");
        connect(&format!("ip -n {nat}"), &name, "192.168.1");
        shell(&format!(
            "ip netns exec {nat} sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'
             ip netns exec {nat} nft 'add table ip nat; add chain ip nat out {{ type nat hook postrouting priority 100; }}
                 add rule ip nat out oifname uplink masquerade'"
        ));
        Machine { name, ip: "192.168.1.2".to_owned() }
    }

    /// Writes a certificate with its key. Programs that start afterwards trust it, but no longer an earlier one.
    pub fn write_certificate(&self, name: &str, certificate: &Path, key: &Path) {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "test authority");
        let authority_key = KeyPair::generate().expect("a key");
        std::fs::write(AUTHORITY, authority.self_signed(&authority_key).expect("a certificate").pem())
            .expect("a tmpfs");

        let own = KeyPair::generate().expect("a key");
        let request = CertificateParams::new(vec![name.to_owned()]).expect("a valid name");
        let signed = request.signed_by(&own, &Issuer::new(authority, authority_key)).expect("a certificate");
        std::fs::write(certificate, signed.pem()).expect("the folder is writable");
        std::fs::write(key, own.serialize_pem()).expect("the folder is writable");
    }

    /// Gives all machines of this internet their own `/etc/resolv.conf`, which is this file.
    pub fn use_dns_settings(&self, file: &Path) {
        run(Command::new("mount").arg("--bind").arg(file).arg("/etc/resolv.conf"));
    }

    /// Makes a firewall refuse connections to the router. This needs `nft`.
    pub fn close_port(&self, port: u16) {
        shell(&format!(
            "nft 'add table ip firewall; add chain ip firewall in {{ type filter hook input priority 0; }}
                 add rule ip firewall in tcp dport {port} reject with tcp reset'"
        ));
    }

    pub fn open_ports(&self) {
        shell("nft delete table ip firewall");
    }
}

/// Creates a namespace with a link to the one in which the command `ip` acts.
fn connect(ip: &str, name: &str, network: &str) {
    shell(&format!(
        "ip netns add {name}; {ip} link add to-{name} type veth peer name uplink netns {name}
         {ip} address add {network}.1/24 dev to-{name}; {ip} link set to-{name} up
         ip -n {name} address add {network}.2/24 dev uplink; ip -n {name} link set uplink up; ip -n {name} link set lo up
         ip -n {name} route add default via {network}.1"
    ));
}
