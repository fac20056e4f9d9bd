//! Decides which connections a port accepts and which it closes, so that new clients can connect to a busy port.
//!
//! If a port or a client has reached its maximum number of connections, the one that has been idle for the longest time
//! is closed. If none is idle, a few more connections are accepted, but only for health checks. If a health check were
//! refused, a supervisor could mistake the busy service for a failed one, and restart it.
//!
//! An HTTP/2 connection can have many requests at the same time. The same limits therefore apply to the number of
//! running requests, but one request per connection is always allowed.
//!
//! A trusted proxy may use all connections. The limit for one client then applies to the requests of each client behind it.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use pinfold_common::address::client_network;
use pinfold_common::shutdown::Shutdown;

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of connections of a port.
    pub total: usize,
    /// Maximum number of connections from one client.
    pub per_client: usize,
    /// Maximum number of additional connections that serve only health checks.
    pub health_checks: usize,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits { total: 8192, per_client: 2048, health_checks: 64 }
    }
}

/// What a connection may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    AnyRequest,
    HealthChecks,
}

/// The open connections of a port.
#[derive(Clone, Debug)]
pub struct Connections(Arc<Tables>);

#[derive(Debug)]
struct Tables {
    any_request: Mutex<Table>,
    health_checks: Mutex<Table>,
}

impl Connections {
    pub fn new(limits: ConnectionLimits) -> Connections {
        Connections(Arc::new(Tables {
            any_request: Mutex::new(Table::new(limits.total, limits.per_client)),
            health_checks: Mutex::new(Table::new(limits.health_checks, limits.health_checks)),
        }))
    }

    /// Registers a new connection. `close` is triggered if the connection must make room for another one. Returns
    /// `None` if the port accepts no more connections, not even for health checks.
    pub fn open(&self, client: IpAddr, close: &Shutdown) -> Option<Connection> {
        self.open_as(Sender::Client(client_network(client)), close)
    }

    /// Like [`Connections::open`], for a trusted proxy.
    pub fn open_for_proxy(&self, close: &Shutdown) -> Option<Connection> {
        self.open_as(Sender::Proxy, close)
    }

    fn open_as(&self, sender: Sender, close: &Shutdown) -> Option<Connection> {
        [Purpose::AnyRequest, Purpose::HealthChecks].into_iter().find_map(|purpose| {
            let id = self.table(purpose).lock().open(sender, close)?;
            Some(Connection {
                connections: self.clone(),
                purpose,
                close: close.clone(),
                needs_reset: Arc::default(),
                id,
            })
        })
    }

    /// Closes the connection that has been idle for the longest time.
    pub fn close_longest_idle(&self) {
        self.table(Purpose::AnyRequest).lock().close_idle(None);
    }

    fn table(&self, purpose: Purpose) -> &Mutex<Table> {
        match purpose {
            Purpose::AnyRequest => &self.0.any_request,
            Purpose::HealthChecks => &self.0.health_checks,
        }
    }
}

/// An open connection. It is removed from the table when this value is dropped.
#[derive(Debug)]
pub struct Connection {
    connections: Connections,
    pub purpose: Purpose,
    /// Trigger this signal to close the connection.
    pub close: Shutdown,
    /// Set this if only the end of the connection marks the end of a response.
    pub needs_reset: Arc<AtomicBool>,
    id: u64,
}

impl Connection {
    /// Marks the connection as busy until the returned value is dropped.
    pub fn begin_request(self: &Arc<Connection>) -> Result<RunningRequest, Refused> {
        self.connections.table(self.purpose).lock().begin_request(self.id)?;
        Ok(RunningRequest { connection: self.clone(), forwarded_for: None })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.table(self.purpose).lock().remove(self.id);
    }
}

/// Why a request cannot begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The connection has just been closed.
    Closed,
    TooManyRequests,
}

#[derive(Debug)]
pub struct RunningRequest {
    connection: Arc<Connection>,
    forwarded_for: Option<IpAddr>,
}

impl RunningRequest {
    /// Counts the request for a client behind a trusted proxy.
    pub fn count_for(mut self, client: IpAddr) -> Result<RunningRequest, Refused> {
        let network = client_network(client);
        self.table().lock().begin_forwarded(network)?;
        self.forwarded_for = Some(network);
        Ok(self)
    }

    fn table(&self) -> &Mutex<Table> {
        self.connection.connections.table(self.connection.purpose)
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        let mut table = self.table().lock();
        table.end_request(self.connection.id);
        if let Some(client) = self.forwarded_for {
            table.end_forwarded(client);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Sender {
    Client(IpAddr),
    Proxy,
}

#[derive(Debug)]
struct Table {
    max_connections: usize,
    max_per_client: usize,
    connections: HashMap<u64, Entry>,
    /// Idle connections. Those that have been idle for the longest time come first.
    idle: BTreeMap<u64, u64>,
    clients: HashMap<Sender, ClientCounts>,
    /// Number of running requests of each client behind a trusted proxy.
    forwarded: HashMap<IpAddr, usize>,
    running_requests: usize,
    /// The last number that was used as a connection ID or as a key of `idle`.
    last_number: u64,
}

#[derive(Debug)]
struct Entry {
    client: Sender,
    running_requests: usize,
    /// The key in `idle`. Only valid while no request is running.
    idle_key: u64,
    close: Shutdown,
}

#[derive(Debug, Default)]
struct ClientCounts {
    open: usize,
    idle: usize,
    running_requests: usize,
}

impl Table {
    fn new(max_connections: usize, max_per_client: usize) -> Table {
        Table {
            max_connections,
            max_per_client,
            connections: HashMap::new(),
            idle: BTreeMap::new(),
            clients: HashMap::new(),
            forwarded: HashMap::new(),
            running_requests: 0,
            last_number: 0,
        }
    }

    fn open(&mut self, client: Sender, close: &Shutdown) -> Option<u64> {
        let from_client = self.clients.get(&client).map_or(0, |counts| counts.open);
        if client != Sender::Proxy && from_client >= self.max_per_client {
            self.close_idle(Some(client))?;
        } else if self.connections.len() >= self.max_connections {
            self.close_idle(None)?;
        }
        let id = self.next_number();
        self.clients.entry(client).or_default().open += 1;
        self.connections.insert(id, Entry { client, running_requests: 0, idle_key: 0, close: close.clone() });
        self.set_idle(id);
        Some(id)
    }

    /// Closes the connection that has been idle for the longest time. If `client` is set, considers only the
    /// connections of this client. Returns `None` if no connection is idle.
    fn close_idle(&mut self, client: Option<Sender>) -> Option<()> {
        let id = match client {
            None => *self.idle.values().next()?,
            Some(client) if self.clients.get(&client)?.idle == 0 => return None,
            Some(client) => *self.idle.values().find(|id| self.connections[*id].client == client)?,
        };
        self.connections[&id].close.trigger();
        self.remove(id);
        Some(())
    }

    fn begin_request(&mut self, id: u64) -> Result<(), Refused> {
        let entry = self.connections.get_mut(&id).ok_or(Refused::Closed)?;
        let counts = self.clients.entry(entry.client).or_default();
        let is_client_full = entry.client != Sender::Proxy && counts.running_requests >= self.max_per_client;
        let is_full = self.running_requests >= self.max_connections || is_client_full;
        if entry.running_requests > 0 && is_full {
            return Err(Refused::TooManyRequests);
        }
        self.running_requests += 1;
        counts.running_requests += 1;
        entry.running_requests += 1;
        if entry.running_requests == 1 {
            let client = entry.client;
            let idle_key = entry.idle_key;
            self.unset_idle(client, idle_key);
        }
        Ok(())
    }

    fn end_request(&mut self, id: u64) {
        let Some(entry) = self.connections.get_mut(&id) else { return };
        entry.running_requests -= 1;
        self.running_requests -= 1;
        self.clients.entry(entry.client).or_default().running_requests -= 1;
        if entry.running_requests == 0 {
            self.set_idle(id);
        }
    }

    fn begin_forwarded(&mut self, client: IpAddr) -> Result<(), Refused> {
        let running = self.forwarded.entry(client).or_default();
        if *running >= self.max_per_client {
            return Err(Refused::TooManyRequests);
        }
        *running += 1;
        Ok(())
    }

    fn end_forwarded(&mut self, client: IpAddr) {
        let Some(running) = self.forwarded.get_mut(&client) else { return };
        *running -= 1;
        if *running == 0 {
            self.forwarded.remove(&client);
        }
    }

    fn remove(&mut self, id: u64) {
        let Some(entry) = self.connections.remove(&id) else { return };
        if entry.running_requests == 0 {
            self.unset_idle(entry.client, entry.idle_key);
        }
        self.running_requests -= entry.running_requests;
        if let Some(counts) = self.clients.get_mut(&entry.client) {
            counts.open -= 1;
            counts.running_requests -= entry.running_requests;
            if counts.open == 0 {
                self.clients.remove(&entry.client);
            }
        }
    }

    fn set_idle(&mut self, id: u64) {
        let key = self.next_number();
        let Some(entry) = self.connections.get_mut(&id) else { return };
        entry.idle_key = key;
        self.clients.entry(entry.client).or_default().idle += 1;
        self.idle.insert(key, id);
    }

    fn unset_idle(&mut self, client: Sender, key: u64) {
        self.idle.remove(&key);
        self.clients.entry(client).or_default().idle -= 1;
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ConnectionLimits = ConnectionLimits { total: 4, per_client: 2, health_checks: 1 };

    /// Opens a connection from `10.0.0.{client}`.
    fn open(connections: &Connections, client: u8) -> Option<(Arc<Connection>, Shutdown)> {
        let close = Shutdown::new();
        let connection = connections.open(IpAddr::from([10, 0, 0, client]), &close)?;
        Some((Arc::new(connection), close))
    }

    #[test]
    fn a_full_port_closes_the_connection_that_was_idle_for_the_longest_time() {
        let connections = Connections::new(LIMITS);
        let opened: Vec<_> = (0..4).map(|client| open(&connections, client).unwrap()).collect();
        let busy = opened[0].0.begin_request().unwrap();
        drop(opened[1].0.begin_request().unwrap());
        let closed = || opened.iter().map(|(_, close)| close.is_triggered()).collect::<Vec<_>>();
        let _fifth = open(&connections, 5).unwrap();
        assert_eq!(closed(), [false, false, true, false]);
        let _sixth = open(&connections, 6).unwrap();
        assert_eq!(closed(), [false, false, true, true]);
        assert_eq!(opened[2].0.begin_request().unwrap_err(), Refused::Closed);
        drop(busy);
        let _seventh = open(&connections, 7).unwrap();
        assert_eq!(closed(), [false, true, true, true], "the end of a request starts the idle time");
    }

    #[test]
    fn a_client_at_its_limit_loses_only_its_own_connections() {
        let connections = Connections::new(LIMITS);
        let other = open(&connections, 1).unwrap();
        let first = open(&connections, 2).unwrap();
        let _second = open(&connections, 2).unwrap();
        let _third = open(&connections, 2).unwrap();
        assert!(first.1.is_triggered() && !other.1.is_triggered());
    }

    #[test]
    fn if_all_connections_are_busy_only_health_checks_are_served() {
        let connections = Connections::new(LIMITS);
        let opened: Vec<_> = (0..4).map(|client| open(&connections, client).unwrap()).collect();
        let busy: Vec<_> = opened.iter().map(|(connection, _)| connection.begin_request().unwrap()).collect();
        let (check, close) = open(&connections, 5).unwrap();
        assert_eq!(check.purpose, Purpose::HealthChecks);
        let (check, _) = open(&connections, 6).unwrap();
        assert!(close.is_triggered(), "an idle health check makes room for the next one");
        let checking = check.begin_request().unwrap();
        assert!(open(&connections, 7).is_none());
        drop(busy);
        assert_eq!(open(&connections, 7).unwrap().0.purpose, Purpose::AnyRequest);
        drop(checking);
        drop((check, opened));
        for purpose in [Purpose::AnyRequest, Purpose::HealthChecks] {
            let table = connections.table(purpose).lock();
            assert!(table.connections.is_empty() && table.idle.is_empty() && table.clients.is_empty(), "{table:?}");
        }
    }

    // guarantees: S9
    #[test]
    fn a_client_has_no_more_running_requests_than_connections() {
        let connections = Connections::new(LIMITS);
        let first = open(&connections, 1).unwrap().0;
        let running = [first.begin_request().unwrap(), first.begin_request().unwrap()];
        assert_eq!(first.begin_request().unwrap_err(), Refused::TooManyRequests);
        let (second, other) = (open(&connections, 1).unwrap().0, open(&connections, 2).unwrap().0);
        let one_each = [second.begin_request().unwrap(), other.begin_request().unwrap()];
        assert_eq!(other.begin_request().unwrap_err(), Refused::TooManyRequests, "the limit of the port");
        drop(running);
        other.begin_request().unwrap();
        drop((one_each, first, second, other));
        assert_eq!(connections.table(Purpose::AnyRequest).lock().running_requests, 0);
    }

    #[test]
    fn behind_a_trusted_proxy_each_client_has_its_own_limit() {
        let connections = Connections::new(ConnectionLimits { total: 9, per_client: 1, health_checks: 0 });
        let begin = |last: u8| {
            let connection = Arc::new(connections.open_for_proxy(&Shutdown::new()).unwrap());
            connection.begin_request().unwrap().count_for([192, 0, 2, last].into())
        };
        let running = [begin(1).unwrap(), begin(2).unwrap()];
        assert_eq!(begin(1).unwrap_err(), Refused::TooManyRequests);
        drop(running);
        assert!(begin(1).is_ok());
    }
}
