//! A wide-area network between network namespaces. It carries IP packets between TUN devices, so TCP behaves as on a
//! real path, also on kernels without netem. The hosts have no way out. This process can be one of them.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_tun::{Tun, TunBuilder};

use crate::needs::Need;
use crate::process::run;

pub const NEEDS: [Need; 4] = [Need::Root, Need::Ip, Need::Namespaces, Need::Tun];

/// The last number in the address of this process.
const OWN_NUMBER: u8 = 254;
/// Large packets let this process carry 1 Gbit/s.
const MTU: usize = 9000;
/// The position of the destination in the header of an IPv4 packet.
const DESTINATION: std::ops::Range<usize> = 16..20;
const MAX_QUEUED_PACKETS: usize = 100_000;

static NEXT_DEVICE: AtomicU32 = AtomicU32::new(0);

/// The access line of a host. Both directions are alike.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    /// The round trip between two hosts with this line.
    pub round_trip: Duration,
    pub megabits: f64,
    /// A packet that would wait longer is dropped.
    pub buffer: Duration,
    pub is_down: bool,
}

impl Line {
    pub const fn new(round_trip_ms: u64, megabits: f64) -> Line {
        let round_trip = Duration::from_millis(round_trip_ms);
        Line { round_trip, megabits, buffer: Duration::from_millis(100), is_down: false }
    }

    pub const fn with_buffer(self, milliseconds: u64) -> Line {
        Line { buffer: Duration::from_millis(milliseconds), ..self }
    }

    pub const fn down(self) -> Line {
        Line { is_down: true, ..self }
    }

    pub fn bytes_per_second(&self) -> f64 {
        self.megabits * 1e6 / 8.0
    }
}

pub struct Host {
    /// `None` is the namespace of this process.
    namespace: Option<String>,
    pub address: Ipv4Addr,
    line: Mutex<Line>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Host {
    fn new(namespace: Option<String>, address: Ipv4Addr) -> Host {
        let line = Mutex::new(Line::new(0, 10_000.0));
        Host { namespace, address, line, received_bytes: AtomicU64::new(0), sent_bytes: AtomicU64::new(0) }
    }

    /// A command that runs on this host.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace_file().display())).arg(program.as_ref());
        command
    }

    pub fn namespace_file(&self) -> PathBuf {
        self.namespace.as_ref().map_or("/proc/self/ns/net".into(), |name| Path::new("/run/netns").join(name))
    }

    pub fn set_line(&self, line: Line) {
        *self.line.lock().expect("no panic with the lock") = line;
    }

    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    pub fn line(&self) -> Line {
        *self.line.lock().expect("no panic with the lock")
    }
}

pub struct Wan {
    pub hosts: Vec<Arc<Host>>,
    /// The address at which the hosts reach this process, if they do.
    pub own_address: Option<Ipv4Addr>,
    _forwarding: JoinSet<()>,
}

/// A packet, and the time at which it reaches the end of a line.
type Packet = (Instant, Vec<u8>);

/// One direction of the line of a host.
struct Direction {
    host: Arc<Host>,
    free_at: Mutex<Instant>,
    packets: mpsc::Sender<Packet>,
}

impl Direction {
    fn new(host: &Arc<Host>) -> (Direction, mpsc::Receiver<Packet>) {
        let (packets, far_end) = mpsc::channel(MAX_QUEUED_PACKETS);
        (Direction { host: host.clone(), free_at: Mutex::new(Instant::now()), packets }, far_end)
    }

    fn enter(&self, (at, data): Packet) {
        let line = self.host.line();
        let mut free_at = self.free_at.lock().expect("no panic with the lock");
        let start = at.max(*free_at);
        if line.is_down || start - at > line.buffer {
            return;
        }
        *free_at = start + Duration::from_secs_f64(data.len() as f64 / line.bytes_per_second());
        // A round trip passes two lines in both directions.
        let _ = self.packets.try_send((*free_at + line.round_trip / 4, data));
    }
}

impl Wan {
    /// Hosts that reach only each other.
    pub fn new(count: u8) -> Wan {
        Wan::connect((1..=count).map(|number| create_host(Ipv4Addr::new(10, 77, 0, number))).collect())
    }

    /// Hosts that also reach this process, whose own line has no delay. Their range of addresses is one that this
    /// machine does not use.
    pub fn with_this_process(count: u8) -> Wan {
        let range = unused_range();
        let address = |number| Ipv4Addr::new(10, 77, range, number);
        let mut ends: Vec<_> = (1..=count).map(|number| create_host(address(number))).collect();
        ends.push(create_own_end(address(OWN_NUMBER)));

        let mut wan = Wan::connect(ends);
        wan.own_address = wan.hosts.pop().map(|own| own.address);
        wan
    }

    fn connect(ends: Vec<(Arc<Host>, Arc<Tun>)>) -> Wan {
        let mut hosts = Vec::new();
        let mut forwarding = JoinSet::new();
        let mut downlinks = Vec::new();
        let mut uplinks = Vec::new();
        for (host, device) in ends {
            let (uplink, sent) = Direction::new(&host);
            let (downlink, arriving) = Direction::new(&host);
            forwarding.spawn(collect(device.clone(), uplink));
            forwarding.spawn(deliver(arriving, device, host.clone()));
            uplinks.push(sent);
            downlinks.push(downlink);
            hosts.push(host);
        }

        let downlinks = Arc::new(downlinks);
        for sent in uplinks {
            forwarding.spawn(route(sent, downlinks.clone()));
        }
        Wan { hosts, own_address: None, _forwarding: forwarding }
    }

    pub fn set_lines(&self, line: Line) {
        self.hosts.iter().for_each(|host| host.set_line(line));
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        for namespace in self.hosts.iter().filter_map(|host| host.namespace.as_ref()) {
            let _ = ip(&format!("netns delete {namespace}")).status();
        }
    }
}

fn ip(arguments: &str) -> Command {
    let mut command = Command::new(ctl::local::on_path("ip").unwrap_or("/usr/sbin/ip".into()));
    command.args(arguments.split(' '));
    command
}

/// The third number of a range 10.77.x.0/24 to which this machine has no route of its own.
fn unused_range() -> u8 {
    let routes = ip("-4 route show table all").output().expect("ip runs").stdout;
    let routes = String::from_utf8_lossy(&routes);
    // Processes that start at the same time begin with different ranges.
    let candidates = (1..=u8::MAX).cycle().skip(std::process::id() as usize % 255).take(255);
    candidates.into_iter().find(|range| !routes.contains(&format!("10.77.{range}."))).expect("an unused range")
}

fn create_device() -> (String, Arc<Tun>) {
    let name = format!("pf{}w{}", std::process::id(), NEXT_DEVICE.fetch_add(1, Ordering::Relaxed));
    let device = TunBuilder::new().name(&name).close_on_exec().build().expect("a TUN device").remove(0);
    (name, Arc::new(device))
}

fn create_host(address: Ipv4Addr) -> (Arc<Host>, Arc<Tun>) {
    let (name, device) = create_device();
    for arguments in [
        format!("netns add {name}"),
        format!("link set {name} netns {name}"),
        format!("-n {name} link set lo up"),
        format!("-n {name} address add {address}/24 dev {name}"),
        format!("-n {name} link set {name} mtu {MTU} txqueuelen 5000 up"),
    ] {
        run(&mut ip(&arguments));
    }
    (Arc::new(Host::new(Some(name), address)), device)
}

/// The device and its route end with this process.
fn create_own_end(address: Ipv4Addr) -> (Arc<Host>, Arc<Tun>) {
    let (name, device) = create_device();
    run(&mut ip(&format!("address add {address}/24 dev {name}")));
    run(&mut ip(&format!("link set {name} mtu {MTU} txqueuelen 5000 up")));
    (Arc::new(Host::new(None, address)), device)
}

async fn collect(device: Arc<Tun>, uplink: Direction) {
    let mut buffer = vec![0; MTU];
    while let Ok(length) = device.recv(&mut buffer).await {
        uplink.host.sent_bytes.fetch_add(length as u64, Ordering::Relaxed);
        uplink.enter((Instant::now(), buffer[..length].to_vec()));
    }
}

async fn arrival(packets: &mut mpsc::Receiver<Packet>) -> Option<Packet> {
    let packet = packets.recv().await?;
    if packet.0 > Instant::now() {
        sleep_until(packet.0).await;
    }
    Some(packet)
}

async fn route(mut sent: mpsc::Receiver<Packet>, downlinks: Arc<Vec<Direction>>) {
    while let Some(packet) = arrival(&mut sent).await {
        let destination = packet.1.get(DESTINATION);
        if let Some(downlink) = downlinks.iter().find(|link| destination == Some(&link.host.address.octets())) {
            downlink.enter(packet);
        }
    }
}

async fn deliver(mut arriving: mpsc::Receiver<Packet>, device: Arc<Tun>, host: Arc<Host>) {
    while let Some((_, data)) = arrival(&mut arriving).await {
        let length = device.send(&data).await.unwrap_or(0);
        host.received_bytes.fetch_add(length as u64, Ordering::Relaxed);
    }
}
