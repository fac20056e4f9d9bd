//! `ctl init`: creates a peer's folder with service.json, identity.json and the peerstore.

use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use pinfold_common::address;
use pinfold_common::arguments::check_names_cluster;
use pinfold_common::config::{Args, FILE_NAME, File, Overrides, keys::KEYS, write_new};
use pinfold_common::files::create_private_folder;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::machine::member::PlannedJoin;
use pinfold_common::machine::owner;
use pinfold_common::model::zone;
use pinfold_common::security::identity::{IDENTITY_FILE, Identity};
use pinfold_common::security::invitation::INVITATION_VARIABLE;
use pinfold_common::security::invitation::Invitation;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_common::size::parse_size;
use serde_json::{Value, json};

use super::{config, invited};
use crate::cli::Global;
use crate::client::{Failure, Outcome};
use crate::commands::config::{DATA_FOLDER, DISKS};
use crate::local::LocalError;
use crate::local::as_kubo;
use crate::local::cluster::addresses;
use crate::local::network::{self, Exposure, Network};
use crate::local::peer::describe_addresses;
use crate::local::ports::Ports;
use crate::{data_folder, output};
use pinfold_common::model::disks::INDEX_FOLDER;

/// Maximum length of an invitation on standard input.
const MAX_INVITATION_BYTES: u64 = 64 * 1024;

#[derive(Clone, Debug, clap::Args)]
pub struct Init {
    /// Cluster secret, which all peers share, as 64 hex characters [default: a new random secret]
    #[arg(long, env = "CLUSTER_SECRET", hide_env_values = true)]
    pub secret: Option<String>,
    /// Invitation from `ctl peers invite`, with which the peer joins an existing cluster when it first starts. Use - to
    /// read the invitation from standard input
    #[arg(long, env = INVITATION_VARIABLE, hide_env_values = true, value_name = "INVITATION")]
    pub join: Option<String>,
    /// Overwrite service.json without asking; an existing identity.json is always kept
    #[arg(short, long)]
    pub force: bool,
    /// Keep an existing configuration; a peer whose own cluster is empty still follows a new invitation. Otherwise, create one without the settings from
    /// `CLUSTER_…` variables (except the secret), because the peer reads these variables at every start
    #[arg(long, conflicts_with = "force")]
    pub if_missing: bool,
    /// Let a peer without state create a new cluster, although it has an invitation or a used data disk, or waits for
    /// `cluster.other_peers`. An existing configuration is kept
    #[arg(long, conflicts_with = "force")]
    pub found: bool,
    /// Multiaddresses of the other peers that create the cluster together with this one, ending in /p2p/<peer ID> and
    /// separated by commas
    #[arg(long, value_delimiter = ',')]
    pub peers: Vec<String>,
    /// Number of copies of each pin, unless the pin asks for another. Invitations pass it on [default: a copy on every
    /// peer]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub replication: Option<u16>,
    #[command(flatten)]
    pub machine: Machine,
    /// Accepted for compatibility with ipfs-cluster-service; must be raft
    #[arg(long, default_value = "raft", hide = true)]
    pub consensus: String,
}

/// Options of `ctl init` and `ctl join` that describe the machine of the new peer.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Machine {
    /// Type of IPFS node: kubo or embedded
    #[arg(long, default_value = "kubo", default_value_if("as_kubo", "true", "embedded"))]
    pub ipfs: String,
    /// Stand in for Kubo, with the embedded node: Kubo's API is on port 5001, and reads fetch from the IPFS network
    #[arg(long, conflicts_with = "witness")]
    pub as_kubo: bool,
    /// Room or site of this machine. The copies of a pin are spread over the zones
    #[arg(long, value_name = "NAME")]
    pub zone: Option<String>,
    /// Folder in which the embedded node stores content, such as one on a data disk. If it has other files, its
    /// subfolder `pinfold` is used. Repeat it for each disk [default: in the peer's folder]
    #[arg(long, value_name = "FOLDER")]
    pub data: Vec<PathBuf>,
    /// Folder for the index of the content, such as one on an SSD [default: beside the content, or with several disks in
    /// the peer's folder]
    #[arg(long, value_name = "FOLDER", requires = "data")]
    pub index: Option<PathBuf>,
    /// Most content that the embedded node stores, such as 2TB [default: 90 % of the space that other files leave]
    #[arg(long, value_name = "SIZE")]
    pub capacity: Option<String>,
    /// What the embedded node does on the IPFS network [default: fetch]
    #[arg(long)]
    pub network: Option<Network>,
    /// Contact nobody outside of the cluster: use no libp2p, and no routers
    #[arg(long, conflicts_with = "network")]
    pub offline: bool,
    /// Vote, but store no content. With a witness on a small third machine, a cluster of two survives the loss of either
    #[arg(long)]
    pub witness: bool,
    /// Offset added to all ports
    #[arg(long, default_value_t = 0)]
    pub port_offset: u16,
    /// Set a value in service.json, as JSON or plain text, such as cluster.peername=peer1; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

/// Where a new peer gets the cluster secret from.
pub enum Origin {
    Secret(ClusterSecret),
    Invitation(Invitation),
}

/// The inputs for the configuration of a new peer.
pub struct NewPeer<'a> {
    pub origin: Origin,
    pub machine: &'a Machine,
    /// The other peers that create the cluster together with this one, as multiaddresses that end in /p2p/<peer ID>.
    /// Usually empty.
    pub founders: &'a [String],
    /// Additional settings. The options in `machine` take precedence.
    pub settings: Overrides,
}

pub fn run(global: &Global, arguments: Init) -> Outcome {
    let folder = config::own_folder(global)?;
    if arguments.consensus != "raft" {
        return Err(Failure::local("reading --consensus", "only raft is supported"));
    }
    for (option, values) in [
        ("--join", arguments.join.as_slice()),
        ("--secret", arguments.secret.as_slice()),
        ("--peers", &arguments.peers),
    ] {
        check_names_cluster(option, values, &folder).map_err(|error| Failure::local("initialising", error))?;
    }
    owner::as_owner_of(&folder, || {
        let failed = |error: pinfold_common::Error| Failure::local("initialising", error);
        let invitation = arguments.join.as_deref().filter(|text| !text.is_empty());
        if !folder.join(FILE_NAME).exists() || !(arguments.if_missing || arguments.found) {
            write_configuration(global, &folder, &arguments)?;
        } else if invitation.is_some() {
            match read_invitation(invitation) {
                // A member must start whatever its unit has left over.
                Err(_) if invited::is_member(&folder) => {
                    output::note("Warning: the invitation is invalid, and is not used.")
                }
                Err(failure) => return Err(failure),
                Ok(invitation) if arguments.found => invited::remember(&folder, &invitation).map_err(failed)?,
                Ok(invitation) => match invited::follow(&folder, &invitation) {
                    Err(error) if invited::is_member(&folder) => {
                        output::note(format_args!("Warning: the invitation is not used: {error}"))
                    }
                    followed => followed.map_err(failed)?,
                },
            }
        }
        if !arguments.found {
            let file = File::load(&config::own_args(global));
            return file.map_or(Ok(()), |file| data_folder::prevent_founding_at_start(&file)).map_err(failed);
        }
        if invited::is_member(&folder) {
            return Err(Failure::local("creating a cluster", "this peer is a member of one already"));
        }
        PlannedJoin { founds: true, ..PlannedJoin::default() }.save(&folder).map_err(failed)?;
        output::note("this peer will create a new cluster");
        Ok(())
    })
}

fn write_configuration(global: &Global, folder: &Path, arguments: &Init) -> Outcome {
    let exists = folder.join(FILE_NAME).exists();
    if exists {
        let question = "The configuration file will be overwritten. Continue? [y/n]:";
        let answer = confirm(Confirm::of(arguments.force), question, &mut std::io::stdin().lock());
        if answer.map_err(|error| Failure::local("initialising", error))? == Answer::No {
            return Ok(());
        }
    }
    let mut settings = if arguments.if_missing { Vec::new() } else { environment() };
    let origin = origin(arguments.join.as_deref(), arguments.secret.as_deref())?;
    let is_invited = matches!(origin, Origin::Invitation(_));
    // An invitation has the number of copies that the cluster uses.
    if let Some(copies) = arguments.replication.filter(|_| !is_invited) {
        settings.push(("cluster.replication_factor_min", json!(copies)));
        settings.push(("cluster.replication_factor_max", json!(copies)));
    }
    if is_invited && arguments.replication.is_some() {
        output::note("--replication is ignored, because a joining peer takes the number of copies from its cluster");
    }
    create(folder, NewPeer { origin, machine: &arguments.machine, founders: &arguments.peers, settings })?;

    let file = File::load(&config::own_args(global));
    let uses_kubo = file.is_ok_and(|file| file.string("ipfs.backend").is_ok_and(|backend| backend == "kubo"));
    if uses_kubo && !is_invited && !output::is_original() {
        output::note("This peer needs Kubo. For the recommended peer, use `ctl init --ipfs embedded --replication 2`.");
    }
    Ok(())
}

/// Chooses between an invitation and a secret.
fn origin(invitation: Option<&str>, secret: Option<&str>) -> Outcome<Origin> {
    let secret = secret
        .map(|text| ClusterSecret::parse(text).map_err(|error| Failure::local("reading the cluster secret", error)));
    let Some(invitation) = invitation.filter(|text| !text.is_empty()) else {
        return Ok(Origin::Secret(secret.transpose()?.unwrap_or_else(ClusterSecret::generate)));
    };
    let invitation = read_invitation(Some(invitation))?;
    if secret.transpose()?.is_some_and(|secret| secret != invitation.secret) {
        return Err(Failure::local(
            "reading --join",
            "--secret or CLUSTER_SECRET differs from the secret in the invitation",
        ));
    }
    Ok(Origin::Invitation(invitation))
}

/// Parses an invitation. If `text` is missing, empty or `-`, reads the invitation from standard input.
pub fn read_invitation(text: Option<&str>) -> Outcome<Invitation> {
    let failed = |error: &dyn std::fmt::Display| Failure::local("reading the invitation", error);
    let parse = |text: &str| text.parse::<Invitation>().map_err(|error| failed(&error));
    if let Some(text) = text.filter(|text| !["", "-"].contains(text)) {
        return parse(text);
    }
    if std::io::stdin().is_terminal() {
        output::note("Paste the invitation from `ctl peers invite`:");
    }
    let mut line = String::new();
    pinfold_common::text::Reader::new(std::io::stdin().lock().take(MAX_INVITATION_BYTES))
        .read_line(&mut line)
        .map_err(|error| failed(&error))?;
    parse(&line)
}

/// Creates the folder of a new peer. Keeps an existing identity.
pub fn create(folder: &Path, new: NewPeer<'_>) -> Outcome {
    let founders = new.founders;
    let invitation = match &new.origin {
        Origin::Invitation(invitation) => Some(invitation.clone()),
        Origin::Secret(_) => None,
    };
    let machine = with_role(new.machine, invitation.as_ref());
    let keys = keys(NewPeer { machine: &machine, ..new })?;
    let setting = |wanted: &str| keys.iter().find(|(key, _)| *key == wanted).map(|(_, value)| value.clone());
    let disks: Vec<PathBuf> = setting(DISKS).and_then(|disks| serde_json::from_value(disks).ok()).unwrap_or_default();
    let disks: Vec<PathBuf> = disks.iter().map(|disk| folder.join(disk)).collect();
    let index =
        setting(DATA_FOLDER).and_then(|index| index.as_str().map(PathBuf::from)).filter(|index| index.is_absolute());
    data_folder::check_unowned(folder, &Vec::from_iter(disks.iter().chain(&index).cloned()), invitation.as_ref())
        .map_err(|error| Failure::local("reading --data", error))?;

    create_private_folder(folder).map_err(|error| Failure::local(format!("creating {}", folder.display()), error))?;
    let failed = |error: pinfold_common::Error| Failure::local("initialising", error);
    // Create the identity first. After an interruption, `ctl init --if-missing` continues only if there is no
    // configuration.
    let identity = folder.join(IDENTITY_FILE);
    if !identity.exists() {
        let new = Identity::generate();
        new.save(folder).map_err(failed)?;
        output::note(format_args!("new identity written to {} ({})", identity.display(), new.peer_id));
    }
    index.as_deref().map_or(Ok(()), data_folder::create).map_err(failed)?;
    data_folder::label_new(&disks).map_err(failed)?;
    write_new(folder, keys).map_err(failed)?;
    output::note(format_args!("configuration written to {}.", folder.join(FILE_NAME).display()));
    PlannedJoin::remove(folder).map_err(failed)?;
    if let Some(invitation) = &invitation {
        let apply = if invited::is_member(folder) { invited::follow } else { invited::plan_first_join };
        apply(folder, invitation).map_err(failed)?;
    }
    // This fails if the configuration refers to a remote source that is not available yet.
    let file = File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() });
    let peerstore = file.as_ref().unwrap_or(&File::defaults()).string("cluster.peerstore_file").map_err(failed)?;
    write_peerstore(&folder.join(peerstore), founders)?;
    file.as_ref().map_or(Ok(()), data_folder::prevent_founding).map_err(failed)?;
    if let Some(network) = file.as_ref().ok().and_then(network::describe) {
        output::note(format_args!("IPFS network: {network}"));
    }
    if let Some(ports) = network::describe_ports(&file.as_ref().map(network::open_ports).unwrap_or_default()) {
        output::note(ports);
    }
    match file.map_err(LocalError::from).and_then(|file| describe_addresses(&file)) {
        Ok(description) => output::note(description.trim_end()),
        Err(error) => output::note(format_args!("cannot determine yet how other peers reach this one: {error}")),
    }
    Ok(())
}

/// Adds what follows from being a witness, or from taking the place of another peer. Given options take precedence.
fn with_role(machine: &Machine, invitation: Option<&Invitation>) -> Machine {
    let mut machine = machine.clone();
    if let Some(old) = invitation.and_then(|invitation| invitation.replacement.as_ref()) {
        output::note(format_args!("this peer takes the place of {}", output::one_line(&old.peername)));
        machine.set.insert(0, format!("cluster.peername={}", json!(old.peername)));
        machine.zone = machine.zone.or_else(|| (!old.zone.is_empty()).then(|| old.zone.clone()));
        machine.witness |= old.witness;
    }
    if machine.witness {
        machine.set.push("cluster.witness=true".to_owned());
        machine.offline |= machine.network.is_none();
    }
    machine
}

/// The default listen addresses. Internal services listen on all interfaces, so that peers on other machines can
/// connect to them over mutual TLS. The public API and the metrics listen on loopback.
fn listen_addresses(ports: &Ports) -> Overrides {
    let all_interfaces = |port: u16| json!(format!("/ip4/0.0.0.0/tcp/{port}"));
    let mut keys = addresses(ports);
    keys.extend([
        ("services.consensus.listen_multiaddress", all_interfaces(ports.consensus)),
        ("services.monitor.listen_multiaddress", all_interfaces(ports.monitor)),
        ("services.connector.listen_multiaddress", all_interfaces(ports.connector)),
    ]);
    keys
}

/// Collects the settings of the new configuration. Later entries override earlier ones.
fn keys(new: NewPeer<'_>) -> Outcome<Overrides> {
    let NewPeer { origin, machine, founders, settings } = new;
    let ports = Ports::of(0, machine.port_offset).map_err(|error| Failure::local("reading --port-offset", error))?;
    let mut keys = listen_addresses(&ports);
    match origin {
        Origin::Secret(secret) => keys.push(("cluster.secret", json!(secret.to_hex()))),
        Origin::Invitation(invitation) => keys.extend(invited::settings(&invitation)),
    }
    match machine.ipfs.as_str() {
        "kubo" | "embedded" => keys.push(("ipfs.backend", json!(machine.ipfs))),
        _ => return Err(Failure::local("reading --ipfs", "must be kubo or embedded")),
    }
    keys.push(("ipfs.embedded.collect_automatically", json!(true)));
    keys.push(("api.refuse_forwarded_changes", json!(true)));
    if machine.ipfs == "embedded" {
        keys.extend(network::ways_in());
    }
    if machine.as_kubo {
        if machine.ipfs != "embedded" {
            return Err(Failure::local("reading --ipfs", as_kubo::NEEDS_EMBEDDED));
        }
        keys.extend(as_kubo::settings(&ports));
    }
    if !founders.is_empty() {
        let peers: Outcome<Vec<String>> = founders.iter().map(|text| peer_id_of(text)).collect();
        keys.push(("consensus.raft.init_peerset", json!(peers?)));
    }
    let explicit: Overrides = machine.set.iter().map(|text| setting(text)).collect::<Outcome<_>>()?;
    let given: Overrides = keys.iter().cloned().chain(environment()).chain(explicit.clone()).collect();
    keys.extend(network_defaults(machine, &given, ports.kubo_swarm)?);
    keys.extend(settings);
    if let Some(network) = machine.network {
        keys.push(network.setting());
    }
    if machine.offline {
        keys.extend(network::offline());
    }
    let file = configuration_with(&given);
    keys.extend(storage(machine, &file)?);
    keys.extend(explicit);
    keys.extend(zone_setting(machine, &file)?);
    Ok(keys)
}

/// The default configuration with these settings. Invalid ones are left out, and reported when they are written.
fn configuration_with(settings: &Overrides) -> File {
    let with = |file: File, (key, value): &(&str, Value)| file.clone().try_with(key, value.clone()).unwrap_or(file);
    settings.iter().fold(File::defaults(), with)
}

/// The settings for `--data` and `--capacity`.
fn storage(machine: &Machine, file: &File) -> Outcome<Overrides> {
    let is_embedded = file.string("ipfs.backend").is_ok_and(|backend| backend == "embedded");
    if !is_embedded && (!machine.data.is_empty() || machine.capacity.is_some()) {
        let flag = if !machine.data.is_empty() { "reading --data" } else { "reading --capacity" };
        return Err(Failure::local(flag, "needs --ipfs embedded; Kubo has its own settings"));
    }
    let mut keys = Overrides::new();
    if let Some(capacity) = &machine.capacity {
        let bytes = parse_size(capacity).map_err(|error| Failure::local("reading --capacity", error))?;
        if (1..data_folder::MIN_CAPACITY_BYTES).contains(&bytes) {
            return Err(Failure::local("reading --capacity", "must be at least 1MB; add a unit, as in 2TB"));
        }
        keys.push(("ipfs.embedded.storage_max_bytes", json!(bytes)));
    }
    let choose = |flag: &str, given: &PathBuf| {
        let folder = data_folder::choose(given).map_err(|error| Failure::local(flag, error))?;
        folder.to_str().ok_or_else(|| Failure::local(flag, "the path must be UTF-8"))?;
        Outcome::Ok(folder)
    };
    let disks: Vec<PathBuf> = machine.data.iter().map(|data| choose("reading --data", data)).collect::<Outcome<_>>()?;
    let index = machine.index.as_ref().map(|index| choose("reading --index", index)).transpose()?;
    let with_index =
        data_folder::check_disks(&disks, index.as_ref()).map_err(|error| Failure::local("reading --data", error))?;
    disks.iter().for_each(|disk| output::note(format_args!("content is stored in {}", disk.display())));
    match (disks.as_slice(), index.as_ref().or(with_index)) {
        ([], _) => {}
        ([only], _) if index.is_none() => keys.push((DATA_FOLDER, json!(only))),
        (_, index) => {
            keys.extend([(DISKS, json!(disks)), (DATA_FOLDER, index.map_or(json!(INDEX_FOLDER), |index| json!(index)))])
        }
    }
    Ok(keys)
}

/// The setting for `--zone`. Without one, warns if the peer lacks a tag that it needs to get pins.
fn zone_setting(machine: &Machine, file: &File) -> Outcome<Option<(&'static str, Value)>> {
    let failed = |error: pinfold_common::Error| Failure::local("reading --zone", error);
    if let Some(name) = &machine.zone {
        return zone::setting(file, name).map(Some).map_err(failed);
    }
    let tag = zone::tag(file).map_err(failed)?;
    let is_lacking = zone::required_tags(file).map_err(failed)?.contains(&tag)
        && !file.map(zone::TAGS_KEY).map_err(failed)?.contains_key(&tag);
    if is_lacking && !file.bool("cluster.witness").map_err(failed)? {
        output::note(format_args!(
            "Warning: this peer gets no pins until it has a {tag}. Run `ctl config set zone <{tag}>`, and restart it."
        ));
    }
    Ok(None)
}

/// `given` has the other settings with which the peer will run. Later entries override earlier ones.
fn network_defaults(machine: &Machine, given: &Overrides, usual_port: u16) -> Outcome<Overrides> {
    let value = |key: &str| given.iter().rev().find(|(name, _)| *name == key).map(|(_, value)| value);
    let is_embedded = value("ipfs.backend") == Some(&json!("embedded"));
    if machine.network.is_some() && !is_embedded {
        return Err(Failure::local("reading --network", "needs --ipfs embedded; Kubo has its own settings"));
    }
    // Whoever empties the list of routers wants no contact with the outside.
    let has_no_routers = value("ipfs.routers").is_some_and(|routers| *routers == json!([]) || *routers == json!(""));
    let is_offline = machine.offline || has_no_routers;
    let default = if is_offline && value("ipfs.embedded.bootstrap").is_none() { Network::Off } else { Network::Fetch };
    let listens = is_embedded
        && machine.network.unwrap_or(default) != Network::Off
        && value("ipfs.embedded.listen_multiaddress").is_none();
    let port = if listens { network::free_port(usual_port) } else { usual_port };
    Ok(vec![default.setting(), network::listen(port, Exposure::AllInterfaces)])
}

/// Parses the value of a flag `--set`.
pub fn setting(text: &str) -> Outcome<(&'static str, Value)> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| Failure::local(format!("reading --set {text}"), "must be key=value"))?;
    let known = KEYS.iter().find(|key| key.path == name);
    let known = known.ok_or_else(|| Failure::local(format!("reading --set {name}"), "no such key"))?;
    Ok((known.path, serde_json::from_str(value).unwrap_or_else(|_| Value::String(value.to_owned()))))
}

/// Reads settings from `CLUSTER_…` environment variables. Like `ipfs-cluster-service`, `init` writes them to
/// service.json.
pub fn environment() -> Overrides {
    KEYS.iter()
        .filter(|key| key.path != "cluster.secret")
        .filter_map(|key| {
            let text = std::env::var(pinfold_common::config::keys::environment_name(key.path)).ok()?;
            let text = Some(text).filter(|text| !key.is_unset_by(text))?;
            pinfold_common::config::from_text(key, &text).ok().map(|value| (key.path, value))
        })
        .collect()
}

fn peer_id_of(text: &str) -> Outcome<String> {
    let action = || format!("reading --peers {text}");
    let address = address::parse_multiaddr(text).map_err(|error| Failure::local(action(), error))?;
    let peer = address::peer_of(&address);
    peer.map(|peer| peer.to_string())
        .ok_or_else(|| Failure::local(action(), "the address does not end in /p2p/<peer ID>"))
}

fn write_peerstore(path: &Path, peers: &[String]) -> Outcome {
    if peers.is_empty() && path.exists() {
        return Ok(());
    }
    let text: String = peers.iter().map(|peer| format!("{peer}\n")).collect();
    std::fs::write(path, text).map_err(|error| Failure::local(format!("writing {}", path.display()), error))?;
    match peers.len() {
        0 => output::note(format_args!("new empty peerstore written to {}.", path.display())),
        count => output::note(format_args!("peerstore written to {} with {count} entries.", path.display())),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder named service.json makes the command fail when it writes the configuration.
    #[test]
    fn the_identity_exists_before_the_configuration() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join(FILE_NAME)).unwrap();
        let machine = Machine { ipfs: "embedded".to_owned(), ..Machine::default() };
        let origin = Origin::Secret(ClusterSecret::generate());
        let new = NewPeer { origin, machine: &machine, founders: &[], settings: Vec::new() };
        assert!(create(folder.path(), new).is_err());
        assert!(folder.path().join(IDENTITY_FILE).exists());
    }

    #[test]
    fn the_configuration_names_the_peerstore() {
        let folder = tempfile::tempdir().unwrap();
        let founders = ["/ip4/192.0.2.1/tcp/9096/p2p/12D3KooWRN8KRjpyg9rsW2w7StbBRGper65psTZm68cjud9KAkaW".to_owned()];
        let set = vec!["cluster.peerstore_file=known_peers".to_owned()];
        let machine = Machine { ipfs: "embedded".to_owned(), set, ..Machine::default() };
        let origin = Origin::Secret(ClusterSecret::generate());
        create(folder.path(), NewPeer { origin, machine: &machine, founders: &founders, settings: Vec::new() })
            .unwrap();
        let known_peers = std::fs::read_to_string(folder.path().join("known_peers")).unwrap();
        assert_eq!(known_peers, format!("{}\n", founders[0]));
        assert!(!folder.path().join("peerstore").exists());
    }
}
