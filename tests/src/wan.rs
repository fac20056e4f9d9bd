//! A wide-area network between network namespaces. It carries IP packets between TUN devices, so TCP behaves as on a
//! real path, also on kernels without netem. The hosts have no way out.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_tun::{Tun, TunBuilder};

use crate::process::run;

const NETWORK: [u8; 3] = [10, 77, 0];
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
    namespace: String,
    pub address: Ipv4Addr,
    line: Mutex<Line>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Host {
    /// A command that runs on this host.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace)).arg(program.as_ref());
        command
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

    fn line(&self) -> Line {
        *self.line.lock().expect("no panic with the lock")
    }
}

pub struct Wan {
    pub hosts: Vec<Arc<Host>>,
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
    pub fn new(count: u8) -> Wan {
        let mut hosts = Vec::new();
        let mut forwarding = JoinSet::new();
        let mut downlinks = Vec::new();
        let mut uplinks = Vec::new();
        for number in 1..=count {
            let (host, device) = create_host(number);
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
        Wan { hosts, _forwarding: forwarding }
    }

    pub fn set_lines(&self, line: Line) {
        self.hosts.iter().for_each(|host| host.set_line(line));
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        for host in &self.hosts {
            let _ = ip(&format!("netns delete {}", host.namespace)).status();
        }
    }
}

fn ip(arguments: &str) -> Command {
    let mut command = Command::new(ctl::local::on_path("ip").unwrap_or("/usr/sbin/ip".into()));
    command.args(arguments.split(' '));
    command
}

fn create_host(number: u8) -> (Arc<Host>, Arc<Tun>) {
    let name = format!("pf{}w{}", std::process::id(), NEXT_DEVICE.fetch_add(1, Ordering::Relaxed));
    let device = TunBuilder::new().name(&name).close_on_exec().build().expect("a TUN device").remove(0);
    let address = Ipv4Addr::new(NETWORK[0], NETWORK[1], NETWORK[2], number);
    for arguments in [
        format!("netns add {name}"),
        format!("link set {name} netns {name}"),
        format!("-n {name} link set lo up"),
        format!("-n {name} address add {address}/24 dev {name}"),
        format!("-n {name} link set {name} mtu {MTU} txqueuelen 5000 up"),
    ] {
        run(&mut ip(&arguments));
    }
    let line = Mutex::new(Line::new(0, 10_000.0));
    (
        Arc::new(Host {
            namespace: name,
            address,
            line,
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        }),
        Arc::new(device),
    )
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
