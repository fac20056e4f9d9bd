//! Command-line arguments and their help texts. Commands and flags keep the names that they have in
//! `ipfs-cluster-ctl`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use pinfold_common::ids::{Cid, PeerId, parse_cid, parse_peer_id};
use pinfold_common::invitation::INVITATION_VARIABLE;
use pinfold_common::time::{Timestamp, parse_go_duration};
use pinfold_proto::types;

use crate::filter::Condition;

const AFTER_HELP: &str = "\
Exit codes: 0 success; 1 local or network error; 2 the cluster returned an error; 62 --wait timed out.

First steps:
  ctl up                        run a local cluster of three peers with a web page
  ctl add --wait picture.jpg    add a file and wait until it is pinned
  ctl status <cid>              show the status of a CID on each peer
  ctl get <cid>                 save the file on this machine";

/// Heading of the options that every command has. Help texts list them after the options of the command itself.
const GLOBAL_OPTIONS: &str = "Global options";

/// Default API address: a peer on this machine.
pub const DEFAULT_HOST: &str = "/ip4/127.0.0.1/tcp/9094";

/// Manages a Pinfold cluster, which keeps content pinned on a set of IPFS nodes.
#[derive(Debug, Parser)]
#[command(name = "ctl", version, after_help = AFTER_HELP, propagate_version = true)]
pub struct Cli {
    #[command(flatten, next_help_heading = GLOBAL_OPTIONS)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Clone, Debug, Args)]
pub struct Global {
    /// API address of the peer to contact, as a multiaddress or host:port. If you list several, separated by commas,
    /// `ctl` contacts the first peer that responds
    #[arg(
        short = 'l',
        long,
        env = "PINFOLD_HOST",
        default_value = DEFAULT_HOST,
        value_delimiter = ',',
        global = true
    )]
    pub host: Vec<String>,
    /// Output format. -o does the same, except in `get`, `export` and `debug bundle`, where it sets the output path
    /// [default: table on a terminal, otherwise text]
    #[arg(id = "global-format", long = "enc", visible_alias = "encoding", value_name = "FORMAT", global = true)]
    pub format: Option<Format>,
    /// Request timeout in seconds; 0 for no timeout
    #[arg(short = 't', long, default_value_t = 0, global = true)]
    pub timeout: u64,
    /// API credentials as user:password. If only the user is given, `ctl` asks for the password
    #[arg(long, env = "CLUSTER_CREDENTIALS", hide_env_values = true, global = true)]
    pub basic_auth: Option<String>,
    /// API token, as printed by `ctl token create`
    #[arg(long, env = "PINFOLD_TOKEN", hide_env_values = true, global = true)]
    pub token: Option<String>,
    /// Connect to the API over TLS
    #[arg(short = 's', long, global = true)]
    pub https: bool,
    /// Connect over TLS, and trust only the certificates in this PEM file: the API's own certificate, or that of the
    /// authority that signed it
    #[arg(long, env = "PINFOLD_CA_CERT", value_name = "FILE", global = true)]
    pub ca_cert: Option<PathBuf>,
    /// Connect over TLS without verifying the API's certificate. An attacker on the network could then steal your
    /// credentials
    #[arg(long, global = true, conflicts_with = "ca_cert")]
    pub no_check_certificate: bool,
    /// Configuration folder of the peer on this machine. Used by commands such as `init`, `daemon` and `doctor`
    /// [default: ~/.ipfs-cluster]
    #[arg(short = 'c', long = "config", env = "IPFS_CLUSTER_PATH", value_name = "FOLDER", global = true)]
    pub config: Option<PathBuf>,
}

impl Global {
    pub fn encoding(&self) -> Encoding {
        match self.format {
            Some(Format::Json | Format::Jsonl) => Encoding::Json,
            Some(Format::Table | Format::Text) | None => Encoding::Text,
        }
    }

    /// Whether to connect to the API over TLS.
    pub fn uses_tls(&self) -> bool {
        self.https || self.ca_cert.is_some() || self.no_check_certificate
    }
}

/// The formats of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Tables that fit the terminal
    Table,
    /// Text in the format of `ipfs-cluster-ctl`, for scripts
    Text,
    /// Indented JSON
    Json,
    /// JSON with one object per line
    Jsonl,
}

/// Whether a command prints text or JSON. [`Style`](crate::output::Style) determines the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Text,
    Json,
}

/// ID of the flag `-o`.
const FORMAT_FLAG: &str = "format-of-output";

impl Cli {
    /// The definition of the command line. Every command has `-o FORMAT`, unless it uses `-o` for something else.
    pub fn definition() -> clap::Command {
        with_format_flag(Cli::command())
    }

    /// Parses the arguments. The first one is the name of the program.
    pub fn parse_arguments(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, clap::Error> {
        let mut definition = Cli::definition();
        let matches = definition.try_get_matches_from_mut(arguments)?;
        let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut definition))?;
        cli.global.format = format_flag(&matches).or(cli.global.format);
        // `doctor` examines only one peer. If both --config and PINFOLD_HOST name one, --config takes precedence.
        if matches!(cli.command, Command::Doctor)
            && matches.value_source("config") == Some(ValueSource::CommandLine)
            && matches.value_source("host") == Some(ValueSource::EnvVariable)
        {
            cli.global.host = vec![DEFAULT_HOST.to_owned()];
        }
        Ok(cli)
    }
}

fn with_format_flag(command: clap::Command) -> clap::Command {
    let uses_flag = |arg: &Arg| arg.get_short() == Some('o') || arg.get_long() == Some("output");
    let subcommands: Vec<String> = command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
    let flag = Arg::new(FORMAT_FLAG)
        .short('o')
        .long("output")
        .value_name("FORMAT")
        .value_parser(clap::value_parser!(Format))
        .hide_possible_values(true)
        .help_heading(GLOBAL_OPTIONS)
        .help("Same as --enc");
    let command = if command.get_arguments().any(uses_flag) { command } else { command.arg(flag) };
    subcommands.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_format_flag))
}

/// Returns the format that the last `-o` flag selects. The flag may be anywhere after the name of the program.
fn format_flag(matches: &ArgMatches) -> Option<Format> {
    let of_subcommand = matches.subcommand().and_then(|(_, matches)| format_flag(matches));
    of_subcommand.or_else(|| matches.try_get_one::<Format>(FORMAT_FLAG).ok().flatten().copied())
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a local cluster with several peers on this machine
    Up(Up),
    /// Run a peer in the foreground, and restart its services if they fail
    Daemon(Daemon),
    /// Create a peer's configuration (service.json) and identity (identity.json)
    Init(Init),
    /// Show and check the configuration of the local peer
    #[command(subcommand)]
    Config(Config),
    /// Create a new peer that joins a cluster, and run it.
    ///
    /// To get an invitation, run `ctl peers invite` on an existing peer. If the new peer will run under systemd or in a
    /// container, use `ctl init --join` instead, or set PINFOLD_INVITATION.
    Join(Join),
    /// Find problems with a peer and its cluster, and explain how to solve them.
    ///
    /// By default, examines the local peer, even if it is stopped. With --host, examines the running peer at that
    /// address. The exit code is 1 if a problem needs action.
    Doctor,
    /// Collect information for a bug report
    #[command(subcommand)]
    Debug(Debug),
    /// Set up this machine to start a peer at boot
    #[command(subcommand)]
    Install(Install),
    /// Convert a stopped IPFS Cluster peer to Pinfold, with its configuration, identity and pins.
    ///
    /// Run this command on one peer first, then with --join on each of the others. All content stays on the IPFS nodes,
    /// and the files of IPFS Cluster are kept. To return to IPFS Cluster with the current pins, use --undo.
    ///
    /// If the command is interrupted, run it again.
    Migrate(Migrate),
    /// Import pins from a hosted pinning service or a Kubo node.
    ///
    /// The cluster fetches the content from the old service or node, which must stay online until the command ends. If
    /// the command is interrupted, run it again: pins that already exist keep their options. If some content cannot be
    /// fetched, the command lists it and ends with exit code 2, and the cluster keeps trying.
    #[command(subcommand)]
    Import(Import),
    /// Show the ID, the addresses and the IPFS node of the contacted peer
    Id,
    /// Show the version of the contacted peer
    Version,
    /// List, add, drain and remove peers of the cluster
    #[command(subcommand)]
    Peers(Peers),
    /// Change the cluster secret, which all peers share
    #[command(subcommand)]
    Secret(Secret),
    /// Add files and folders to IPFS, and pin them in the cluster.
    ///
    /// If the content is already pinned, only the options that you specify are changed.
    Add(Add),
    /// Download a file or a folder from the cluster.
    ///
    /// You can contact any peer, even if the content is stored on others. `ctl` verifies that every block matches its
    /// CID. To resume an interrupted download, run the same command again.
    Get(Get),
    /// Write the content of a file to standard output, as in `ctl cat <cid>/notes.txt | less`
    Cat {
        /// CID of the file, or a path to it, such as <cid>/notes.txt
        path: ContentPath,
    },
    /// List the files and subfolders of a folder, with their CIDs and sizes
    Ls {
        /// CID of the folder, or a path to it, such as <cid>/photos
        path: ContentPath,
    },
    /// Export content as a CAR file, which `ctl add --format car` and other IPFS software can read
    Export(Export),
    /// Pin, unpin and list content; `ctl pin <cid>` is short for `ctl pin add <cid>`
    Pin(Box<Pin>),
    /// Show the status of pins on each peer
    Status(Status),
    /// Show changes to pins and their status as they happen, until you press Ctrl-C.
    ///
    /// If the connection breaks, the command reconnects and continues after the last change.
    Watch(Watch),
    /// Retry failed pin and unpin operations
    Recover(Recover),
    /// Inspect and control automatic re-replication
    #[command(subcommand)]
    Repin(Repin),
    /// Distribute pins evenly across the peers
    Rebalance(Rebalance),
    /// List and approve unpin operations that the cluster has held back as possible mistakes
    Approve(Approve),
    /// Maintain the IPFS nodes of the cluster
    #[command(subcommand)]
    Ipfs(Ipfs),
    /// Show cluster health: replication, peers and alerts
    Health(HealthPage),
    /// Show and change the log levels of running peers
    #[command(subcommand)]
    Log(Log),
    /// Export the pinset of a running peer; for a stopped peer, use `consensus-svc state export`
    #[command(subcommand)]
    State(State),
    /// Create, list and restore backups of a peer's state
    #[command(subcommand)]
    Backup(Backup),
    /// Manage the cluster's users. Once there is a user, every request needs credentials
    #[command(subcommand)]
    User(User),
    /// Manage the API tokens that programs use to log in
    #[command(subcommand)]
    Token(Token),
    /// Print a shell completion script.
    ///
    /// For bash, add this line to ~/.bashrc: source <(ctl completions bash)
    Completions { shell: clap_complete::Shell },
    /// Write the man pages of all commands to a folder
    #[command(name = "man-pages")]
    ManPages {
        /// Folder for the pages, which is created if it does not exist
        folder: PathBuf,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Import {
    /// Import pins from a service that supports the IPFS Pinning Service API, such as Pinata or Filebase
    Service(ImportService),
    /// Import the pins of a Kubo node
    Kubo(ImportKubo),
}

#[derive(Clone, Debug, Args)]
pub struct ImportService {
    /// URL of the service's API (https://…), the same as for `ipfs pin remote service add`
    pub url: String,
    /// File that contains your access token for the service
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub options: ImportOptions,
}

#[derive(Clone, Debug, Args)]
pub struct ImportKubo {
    /// Address of the Kubo node's RPC API, as a multiaddress, host:port or URL
    #[arg(default_value = "/ip4/127.0.0.1/tcp/5001")]
    pub address: String,
    /// File that contains the access token, if the Kubo node requires one (API.Authorizations)
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub options: ImportOptions,
}

#[derive(Clone, Debug, Args)]
pub struct ImportOptions {
    /// Number of copies of each pin; -1 for a copy on every peer [default: the configured replication factors]
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    /// List what would be pinned, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait until the cluster has fetched the content
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait until the cluster has fetched the content; 0 for no limit
    #[arg(long, value_parser = duration, default_value = "0s", value_name = "DURATION", conflicts_with = "no_wait")]
    pub wait_timeout: Duration,
}

/// What a user or a token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// View pins, peers and their status, and read content
    Read,
    /// Everything that `read` allows; also add and pin content, and unpin one's own pins
    Pin,
    /// Everything
    Admin,
}

impl From<Role> for types::Role {
    fn from(role: Role) -> types::Role {
        match role {
            Role::Read => types::Role::Read,
            Role::Pin => types::Role::Pin,
            Role::Admin => types::Role::Admin,
        }
    }
}

#[derive(Clone, Debug, Subcommand)]
pub enum User {
    /// Add a user. The command asks for the password, or reads it from standard input if that is not a terminal
    Add(UserAdd),
    /// Change a user's password, and log the user out. Only administrators can change the passwords of other users
    Passwd {
        /// Name of the user
        name: String,
    },
    /// List all users
    Ls,
    /// Remove a user and revoke the user's tokens. The user's pins stay
    Rm {
        /// Name of the user
        name: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct UserAdd {
    /// User name, which may contain letters, digits, and the characters . _ @ -
    pub name: String,
    /// Permissions of the user. Required for all but the first user, who is always an administrator
    #[arg(long)]
    pub role: Option<Role>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Token {
    /// Create a token and print it. Save the token, because it cannot be shown again
    Create(TokenCreate),
    /// List all tokens, without their secrets
    Ls,
    /// Revoke a token on all peers
    Revoke {
        /// ID of the token, as shown by `ctl token ls`
        id: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct TokenCreate {
    /// Permissions of the token, which never exceed those of its owner
    #[arg(long)]
    pub role: Role,
    /// Time until the token expires, such as 30d or 12h, or `never`
    #[arg(long, value_name = "DURATION", default_value = "90d")]
    pub expires_in: Lifetime,
    /// Description, such as the name of the program that uses the token
    #[arg(long, default_value = "", hide_default_value = true)]
    pub name: String,
    /// User on whose behalf the token acts [default: the user who creates it]
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    Limited(Duration),
    Unlimited,
}

impl std::str::FromStr for Lifetime {
    type Err = String;

    fn from_str(text: &str) -> Result<Lifetime, String> {
        const DAY_SECONDS: u64 = 24 * 3600;
        if text == "never" {
            return Ok(Lifetime::Unlimited);
        }
        let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
        match days {
            Some(days) => Ok(Lifetime::Limited(Duration::from_secs(u64::from(days) * DAY_SECONDS))),
            None => duration(text).map(Lifetime::Limited),
        }
    }
}

#[derive(Clone, Debug, Subcommand)]
pub enum Log {
    /// Show the log levels of all peers, or change them until the peers restart.
    ///
    /// For example, `ctl log level raft:debug --for 10m` logs elections and replication in detail for ten minutes. To
    /// change the levels permanently, set logging.level in service.json.
    Level(LogLevel),
}

#[derive(Clone, Debug, Args)]
pub struct LogLevel {
    /// New log levels, such as `debug` for all components, `raft:debug` for one, or `warn,raft:info`; `default`
    /// restores the configured levels
    pub levels: Option<String>,
    /// Restore the configured levels after this time, such as 10m
    #[arg(long = "for", value_parser = duration, value_name = "DURATION", requires = "levels")]
    pub duration: Option<Duration>,
    /// Show or change only the levels of the contacted peer
    #[arg(long)]
    pub local: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum State {
    /// Write all pins as JSON, one per line, in the format that `consensus-svc state import` reads
    Export(StateExport),
}

#[derive(Clone, Debug, Args)]
pub struct StateExport {
    /// Write to this file instead of standard output. The file appears only when the export is complete
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Wait until the contacted peer has the latest changes, so that the export includes them
    #[arg(long)]
    pub consistent: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Backup {
    /// Back up the pinset, the users, the list of peers and the configuration to the contacted peer's disk
    Create(BackupCreate),
    /// List the contacted peer's backups, newest first
    Ls,
    /// Restore a backup on the local peer, which must be stopped. This creates a new cluster, which the other peers
    /// must join again
    Restore(BackupRestore),
}

#[derive(Clone, Debug, Args)]
pub struct BackupCreate {
    /// Include the cluster secret, the passwords in service.json and the peer's private key. Protect such a backup like
    /// a password
    #[arg(long)]
    pub with_keys: bool,
}

#[derive(Clone, Debug, Args)]
pub struct BackupRestore {
    /// Folder of the backup, or its name as shown by `ctl backup ls`
    pub backup: PathBuf,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Up {
    /// Number of peers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub peers: u16,
    /// Folder for the cluster's data. Use the same folder again to continue with this cluster
    #[arg(long, default_value = ".pinfold")]
    pub folder: PathBuf,
    /// IPFS nodes to use: `embedded`; `kubo`, which starts a Kubo daemon for each peer; or `kubo=<address>,…` for
    /// daemons that already run
    #[arg(long, default_value = "embedded")]
    pub ipfs: String,
    /// Create peers that do not fetch content from the public IPFS network. Existing peers keep their settings
    #[arg(long)]
    pub offline: bool,
    /// Default number of copies of each pin [default: 2, or 1 for a single peer]
    #[arg(long, value_name = "N")]
    pub replication: Option<u16>,
    /// Number to add to all default ports of a new cluster. The API of the first peer gets port 9094 + OFFSET, that of
    /// the second 9104 + OFFSET, and so on
    #[arg(long, default_value_t = 0, value_name = "OFFSET")]
    pub port_offset: u16,
}

#[derive(Clone, Debug, Args)]
pub struct Daemon {
    /// Join the cluster of these peers, given as /ip4/…/tcp/9096/p2p/<peer ID> and separated by commas
    #[arg(short = 'j', long, env = "PINFOLD_BOOTSTRAP", value_delimiter = ',')]
    pub bootstrap: Vec<String>,
    /// Has no effect, because the peer always upgrades its data when it starts. Accepted for compatibility with
    /// ipfs-cluster-service
    #[arg(short = 'u', long)]
    pub upgrade: bool,
}

#[derive(Clone, Debug, Args)]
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
    /// Do nothing if the folder already has a configuration. Otherwise, create one without the settings from
    /// `CLUSTER_…` variables (except the secret), because the peer reads these variables at every start
    #[arg(long, conflicts_with = "force")]
    pub if_missing: bool,
    /// Multiaddresses of the other peers that create the cluster together with this one, ending in /p2p/<peer ID> and
    /// separated by commas
    #[arg(long, value_delimiter = ',')]
    pub peers: Vec<String>,
    #[command(flatten)]
    pub machine: Machine,
    /// Accepted for compatibility with ipfs-cluster-service; must be raft
    #[arg(long, default_value = "raft", hide = true)]
    pub consensus: String,
}

/// Options of `ctl init` and `ctl join` that describe the machine of the new peer.
#[derive(Clone, Debug, Args)]
pub struct Machine {
    /// Type of IPFS node: kubo or embedded
    #[arg(long, default_value = "kubo")]
    pub ipfs: String,
    /// Offset added to all ports
    #[arg(long, default_value_t = 0)]
    pub port_offset: u16,
    /// Set a value in service.json, as JSON or plain text, such as cluster.peername=peer1; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Join {
    /// Invitation from `ctl peers invite` [default: read the invitation from standard input]
    #[arg(env = INVITATION_VARIABLE, hide_env_values = true)]
    pub invitation: Option<String>,
    #[command(flatten)]
    pub machine: Machine,
}

#[derive(Clone, Debug, Args)]
pub struct Migrate {
    /// Folder of the IPFS Cluster peer, whose files stay unchanged [default: the folder of --config]
    #[arg(long, value_name = "FOLDER")]
    pub from: Option<PathBuf>,
    /// Show what the migration would change, without changing anything
    #[arg(long, conflicts_with = "undo")]
    pub dry_run: bool,
    /// Join the cluster of a peer that has already been migrated: /ip4/…/tcp/9096/p2p/<peer ID>
    #[arg(long, value_name = "ADDRESS")]
    pub join: Option<String>,
    /// File that contains the output of `ipfs-cluster-service state export`. Required if that program is not installed
    /// here
    #[arg(long, value_name = "FILE", conflicts_with = "undo")]
    pub pinset: Option<PathBuf>,
    /// Set a value in service.json, as JSON or plain text, such as cluster.peername=peer1; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", conflicts_with = "undo")]
    pub set: Vec<String>,
    /// Expiry times to ignore, separated by commas. Pins with one of these expiry times then never expire
    #[arg(long, value_name = "TIME,…", value_delimiter = ',', value_parser = Timestamp::parse, conflicts_with = "undo")]
    pub never_expire: Vec<Timestamp>,
    /// Return this peer to IPFS Cluster, with the current pins
    #[arg(long)]
    pub undo: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Config {
    /// Show all settings with their values, and where each value comes from: service.json, an environment variable, or
    /// the default. Secrets are hidden
    Show {
        /// Show and explain only these keys or sections, such as `repin` or `cluster.peername`
        keys: Vec<String>,
    },
    /// Check the configuration for errors and for settings without effect. The exit code is 1 if the peer could not
    /// start
    Check,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Debug {
    /// Write an archive with versions, settings, logs, metrics and the findings of `ctl doctor`, without secrets.
    ///
    /// Also works while the peer is stopped. Prints a list of the files in the archive.
    Bundle(Bundle),
}

#[derive(Clone, Debug, Args)]
pub struct Bundle {
    /// File to write [default: pinfold-debug-<time>.tar.gz in the current folder]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Install {
    /// Write systemd units. Enable `pinfold` to run the peer as one unit, or `pinfold.target` to run each of its
    /// services as a separate unit
    Systemd(InstallSystemd),
}

#[derive(Clone, Debug, Args)]
pub struct InstallSystemd {
    /// Write a unit for your own user (`systemctl --user`) that uses the configuration in ~/.ipfs-cluster
    #[arg(long)]
    pub user: bool,
    /// Also write a unit that runs the Kubo daemon (`ipfs` on the PATH)
    #[arg(long, conflicts_with = "user")]
    pub kubo: bool,
    /// Print the files instead of writing them
    #[arg(long)]
    pub dry_run: bool,
    /// Folder to use instead of /, for example to build a disk image
    #[arg(long, value_name = "FOLDER", default_value = "/", conflicts_with = "user")]
    pub root: PathBuf,
    /// Folder that contains Pinfold's programs on the machine where the units run [default: the folder of this program]
    #[arg(long, value_name = "FOLDER")]
    pub programs: Option<PathBuf>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Peers {
    /// List all peers with their addresses and IPFS nodes
    Ls,
    /// Print the command that adds a new machine to the cluster.
    ///
    /// The printed command contains the cluster secret. Treat it like a password: anyone who has it can join the
    /// cluster, until you change the secret with `ctl secret rotate`.
    Invite,
    /// Add a running peer to the cluster. The peer must not have any pins yet
    Add {
        /// ID of the peer
        peer: PeerIdArg,
        /// Multiaddress of the new peer's consensus service (/ip4/…/tcp/9096); not needed if the contacted peer has it
        /// in cluster.peer_addresses
        address: Option<String>,
    },
    /// Remove a peer from the cluster after copying its pins to other peers.
    ///
    /// The cluster carries out the removal even if this command is interrupted. `ctl peers undrain` cancels the
    /// removal.
    Rm {
        /// ID of the peer
        peer: PeerIdArg,
        /// Remove the peer at once, even if it has the only copy of a pin
        #[arg(long)]
        force: bool,
    },
    /// Print a hash of the contacted peer's pinset, and its log index. If two peers print different hashes for the same
    /// index, their pinsets differ
    Digest,
    /// Move all pins from a peer to other peers, and place no new pins on it. The peer stays a member
    Drain {
        /// ID of the peer
        peer: PeerIdArg,
    },
    /// Stop draining a peer, and cancel its removal if one is pending
    Undrain {
        /// ID of the peer
        peer: PeerIdArg,
    },
    /// Announce planned downtime of a peer, during which its pins are not copied to other peers
    Maintenance {
        /// ID of the peer
        peer: PeerIdArg,
        /// Expected downtime, starting now, such as 2h or 30m
        #[arg(long = "for", value_parser = duration, value_name = "DURATION", required_unless_present = "end")]
        duration: Option<Duration>,
        /// End the maintenance now
        #[arg(long, conflicts_with = "duration")]
        end: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Secret {
    /// Replace the cluster secret on all peers while the cluster runs.
    ///
    /// Anyone who has the secret can join the cluster. If you no longer trust a peer, remove it with `ctl peers rm`,
    /// and then change the secret.
    ///
    /// If this command is interrupted, the cluster continues the change. Run the command again to see the progress. The
    /// change ends only when every peer has the new secret, so start or remove peers that are offline. Until then, the
    /// old secret stays valid.
    ///
    /// Each peer saves the new secret in its service.json. If a peer gets its secret from the environment variable
    /// CLUSTER_SECRET instead, the command fails and names that peer. The old secret then stays in use.
    Rotate,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Repin {
    /// Show the progress of re-replication, the number of pins that lack copies, and the unavailable peers
    Status,
    /// Pause re-replication until `ctl repin resume`
    Pause,
    /// Resume re-replication after a pause, or after it stopped because too many peers were unavailable
    Resume,
    /// Limit how many pins the whole cluster re-replicates per second
    Rate {
        /// Maximum number of pins per second, at least 1, or "default" for the configured rate
        pins_per_second: Rate,
    },
    /// List the pins that have too few copies and cannot get more at the moment, with the reason
    Ls,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each pin keeps its number of copies: an old copy is removed only after the new one is complete. \
                          Pins move at the rate set with `ctl repin rate`, and only while no pin is under-replicated. \
                          Pins that are replicated to every peer do not move."
)]
pub struct Rebalance {
    #[command(flatten)]
    pub action: RebalanceAction,
    /// With --apply: return at once instead of showing the progress
    #[arg(long, requires = "apply")]
    pub no_wait: bool,
}

#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct RebalanceAction {
    /// Show how many pins each peer holds and how many would move, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Start rebalancing and show the progress
    #[arg(long)]
    pub apply: bool,
    /// Stop rebalancing. Copies that have already started are still completed
    #[arg(long)]
    pub stop: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    Default,
    PerSecond(u32),
}

impl std::str::FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        match text.parse::<u32>() {
            Ok(rate @ 1..) => Ok(Rate::PerSecond(rate)),
            _ if text == "default" => Ok(Rate::Default),
            Ok(_) | Err(_) => {
                Err("must be `default` or a number of at least 1; to stop re-replication, use `ctl repin pause`"
                    .to_owned())
            }
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct HealthPage {
    /// If no subcommand is given, `ctl health` prints a summary.
    #[command(subcommand)]
    pub command: Option<Health>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Health {
    /// Show whether each service of the contacted peer is ready. On the machine of the peer, this needs no credentials
    Ready,
    /// List the names of all metrics, or show the latest values of one metric
    Metrics {
        /// Metric to show. If omitted, the names of all metrics are listed
        name: Option<String>,
    },
    /// List alerts about the peers, newest first, including resolved ones
    Alerts,
    /// Print the connections between peers and IPFS nodes as a Graphviz graph
    Graph(HealthGraph),
}

#[derive(Clone, Debug, Args)]
pub struct HealthGraph {
    /// Write to this file instead of standard output
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Include IPFS nodes that do not belong to the cluster
    #[arg(long)]
    pub all_ipfs_peers: bool,
}

#[derive(Clone, Debug, Args)]
pub struct PinOptions {
    /// Minimum number of copies; 0 for the configured default, -1 for a copy on every peer
    #[arg(long, alias = "rmin", allow_negative_numbers = true, value_name = "N")]
    pub replication_min: Option<i32>,
    /// Maximum number of copies
    #[arg(long, alias = "rmax", allow_negative_numbers = true, value_name = "N")]
    pub replication_max: Option<i32>,
    /// IDs of preferred peers, separated by commas. If they are not available, other peers store the content
    #[arg(long, visible_alias = "allocs", value_delimiter = ',', value_name = "PEER,…")]
    pub allocations: Vec<PeerIdArg>,
    /// Name of the pin; "" for no name
    #[arg(short, long)]
    pub name: Option<String>,
    /// Unpin automatically after this time, such as 12h or 1h30m; "never" for no expiry
    #[arg(long, value_name = "DURATION")]
    pub expire_in: Option<Expiry>,
    /// IPFS nodes to fetch the content from: multiaddresses with /p2p/<peer ID>, separated by commas; "" for none
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS,…")]
    pub origins: Option<Vec<String>>,
    /// Metadata as key=value; repeatable
    #[arg(long, value_parser = key_value, value_name = "KEY=VALUE")]
    pub metadata: Vec<(String, String)>,
}

/// When a pin expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Never,
    After(Duration),
}

impl std::str::FromStr for Expiry {
    type Err = String;

    fn from_str(text: &str) -> Result<Expiry, String> {
        if text == "never" { Ok(Expiry::Never) } else { duration(text).map(Expiry::After) }
    }
}

#[derive(Clone, Debug, Args)]
pub struct Wait {
    /// With --wait: number of peers to wait for; 0 for the pin's minimum number of copies, -1 for all peers of the pin
    #[arg(long, visible_alias = "wl", default_value_t = 0, allow_negative_numbers = true, value_name = "N")]
    pub wait_limit: i32,
    /// With --wait: maximum time to wait; 0 for no limit
    #[arg(long, visible_alias = "wt", value_parser = duration, default_value = "0s", value_name = "DURATION")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Args)]
pub struct Add {
    /// Files, folders and http(s) URLs to add, or - for standard input
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
    /// Add folders with their contents
    #[arg(short, long)]
    pub recursive: bool,
    /// Wait until the content is pinned
    #[arg(long)]
    pub wait: bool,
    /// Print only CIDs
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the CID of the root
    #[arg(short = 'Q', long)]
    pub quieter: bool,
    /// Wrap everything in one folder
    #[arg(short, long)]
    pub wrap_with_directory: bool,
    /// Store the permissions of files and folders; disables raw leaves
    #[arg(long)]
    pub preserve_mode: bool,
    /// Store the modification times of files, folders and symlinks; disables raw leaves
    #[arg(long)]
    pub preserve_mtime: bool,
    /// Include files whose names begin with a dot
    #[arg(short = 'H', long)]
    pub hidden: bool,
    /// Upload only to the contacted peer. The other peers then fetch the content over IPFS
    #[arg(long)]
    pub local: bool,
    /// Store the blocks without pinning them
    #[arg(long)]
    pub no_pin: bool,
    /// Input format: unixfs for files and folders, or car for a CAR file with one root
    #[arg(long, default_value = "unixfs")]
    pub format: String,
    /// DAG layout: balanced or trickle
    #[arg(long, default_value = "balanced")]
    pub layout: String,
    /// Chunking algorithm: size-N, rabin, rabin-AVERAGE, rabin-MIN-AVERAGE-MAX, buzhash
    #[arg(long, default_value = "size-262144", value_name = "CHUNKER")]
    pub chunker: String,
    /// Store file data in raw blocks; the default for CID version 1
    #[arg(long)]
    pub raw_leaves: bool,
    /// CID version: 0 or 1
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1))]
    pub cid_version: u32,
    /// Hash function; any other than sha2-256 implies CID version 1
    #[arg(long, default_value = "sha2-256")]
    pub hash: String,
    #[command(flatten)]
    pub options: PinOptions,
    #[command(flatten)]
    pub waiting: Wait,
}

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub struct Pin {
    #[command(subcommand)]
    pub command: Option<PinCommand>,
    #[command(flatten)]
    pub add: PinAdd,
}

#[derive(Clone, Debug, Subcommand)]
pub enum PinCommand {
    /// Pin a CID or a path, or change an existing pin.
    ///
    /// If the CID is already pinned, only the options that you specify change. To clear an option, use --name "",
    /// --expire-in never, --origins "" or --clear-metadata.
    Add(PinAdd),
    /// Unpin a CID, a path, or all pins that match --filter
    Rm(PinRm),
    /// Change the options of all pins that match --filter.
    ///
    /// For example, `ctl pin set --filter name=backup-* --replication 3` changes the number of copies of these pins,
    /// and keeps their other options. To change a single pin, use `ctl pin add`.
    Set(PinSet),
    /// Pin a new version of some content, with the options of the existing pin. IPFS nodes fetch only the changed
    /// blocks
    Update(PinUpdate),
    /// List all pins, search for pins, or show one pin.
    ///
    /// If you specify several conditions, a pin must meet all of them. For example, `ctl pin ls --name-contains backup
    /// --status pin_error` lists the backups that could not be pinned. Search results begin with the newest pin.
    Ls(Box<PinLs>),
    /// Explain the status of a pin on each peer, and how to fix problems
    Explain(PinExplain),
    /// Hash every block of a pin on every holder, and repair the copies.
    ///
    /// Blocks that are missing or damaged are fetched from other peers. If that fails, the command names the files that
    /// are affected. It exits with 1 unless every holder has a complete copy afterwards.
    Verify {
        /// CID of the pin
        cid: CidArg,
    },
}

#[derive(Clone, Debug, Args)]
pub struct PinAdd {
    /// Content to pin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH")]
    pub target: Option<String>,
    /// Pin all CIDs in this file, or from standard input if FILE is -. Each line contains a CID, optionally followed by
    /// a name
    #[arg(long, value_name = "FILE", conflicts_with_all = ["target", "no_status", "wait_limit"])]
    pub from_file: Option<PathBuf>,
    /// With --from-file: list what would be pinned, without changing anything
    #[arg(long, requires = "from_file")]
    pub dry_run: bool,
    /// Number of copies; 0 for the configured default, -1 for a copy on every peer. Sets both --replication-min and
    /// --replication-max
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    /// Pin mode: `recursive`, or `direct` for only a single block [default: recursive]
    #[arg(long, value_parser = ["recursive", "direct"])]
    pub mode: Option<String>,
    #[command(flatten)]
    pub options: PinOptions,
    /// Remove the pin's existing metadata before applying --metadata
    #[arg(long)]
    pub clear_metadata: bool,
    #[command(flatten)]
    pub result: PinResult,
}

/// Options shared by the commands that change a single pin.
#[derive(Clone, Debug, Args)]
pub struct PinResult {
    /// Print the pin's options and allocations instead of its status
    #[arg(long, visible_alias = "ns")]
    pub no_status: bool,
    /// Wait until the IPFS nodes have pinned or unpinned the content
    #[arg(short, long)]
    pub wait: bool,
    #[command(flatten)]
    pub waiting: Wait,
}

#[derive(Clone, Debug, Args)]
pub struct PinRm {
    /// Content to unpin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH", required_unless_present = "filter", conflicts_with = "filter")]
    pub target: Option<String>,
    /// Unpin all pins that match name=PATTERN or meta.<key>=PATTERN, where * stands for any text. If this option is
    /// repeated, a pin must match every pattern
    #[arg(long, value_name = "FIELD=PATTERN", conflicts_with_all = ["no_status", "wait"])]
    pub filter: Vec<Condition>,
    /// With --filter: list what would be unpinned, without changing anything
    #[arg(long, requires = "filter")]
    pub dry_run: bool,
    /// With --filter: unpin without asking for confirmation
    #[arg(short, long, requires = "filter")]
    pub force: bool,
    #[command(flatten)]
    pub result: PinResult,
}

#[derive(Clone, Debug, Args)]
pub struct PinSet {
    /// Change all pins that match name=PATTERN or meta.<key>=PATTERN, where * stands for any text. If this option is
    /// repeated, a pin must match every pattern
    #[arg(long, value_name = "FIELD=PATTERN", required = true)]
    pub filter: Vec<Condition>,
    /// List the matching pins, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Number of copies; 0 for the configured default, -1 for a copy on every peer. Sets both --replication-min and
    /// --replication-max
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    #[command(flatten)]
    pub options: PinOptions,
    /// Remove the existing metadata before applying --metadata
    #[arg(long)]
    pub clear_metadata: bool,
}

#[derive(Clone, Debug, Args)]
pub struct PinUpdate {
    /// CID of the existing pin, which stays pinned
    pub existing: CidArg,
    /// New content to pin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH")]
    pub target: String,
    /// Name of the new pin. If empty, the name of the existing pin is used
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub name: String,
    /// Time after which the new pin expires, such as 12h or 1h30m
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub expire_in: Option<Duration>,
    #[command(flatten)]
    pub result: PinResult,
}

#[derive(Clone, Debug, Args)]
pub struct PinExplain {
    /// CID of the pin
    pub cid: CidArg,
}

#[derive(Clone, Debug, Args)]
pub struct Approve {
    /// Approve the removal of these CIDs. Without CIDs or --all, the command only lists the removals that need approval
    pub cids: Vec<CidArg>,
    /// Approve all unpin operations that need approval
    #[arg(long, conflicts_with = "cids")]
    pub all: bool,
    /// List or approve only the unpin operations of this peer
    #[arg(long)]
    pub peer: Option<PeerIdArg>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Ipfs {
    /// Run garbage collection on all IPFS nodes.
    ///
    /// Garbage collection removes the blocks that no pin needs. It keeps running uploads, and the blocks of pins that
    /// are not complete yet.
    Gc(IpfsGc),
    /// Print a Peering section for Kubo's configuration. It keeps the cluster's Kubo nodes connected to each other
    Peering,
}

#[derive(Clone, Debug, Args)]
pub struct IpfsGc {
    /// Run garbage collection only on the contacted peer's IPFS node
    #[arg(long)]
    pub local: bool,
}

#[derive(Clone, Debug, Args)]
pub struct PinLs {
    /// CID of the pin to show. If omitted, all pins are listed
    pub cid: Option<CidArg>,
    /// Types of pins to list: all, pin, meta-pin, clusterdag-pin, shard-pin
    #[arg(long, default_value = "all")]
    pub filter: String,
    #[command(flatten)]
    pub conditions: Conditions,
}

/// The conditions of a search.
#[derive(Clone, Debug, Default, PartialEq, Args)]
#[group(conflicts_with = "cid")]
pub struct Conditions {
    /// List only pins with exactly this name
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// List only pins whose name begins with this text
    #[arg(long, value_name = "TEXT")]
    pub name_prefix: Option<String>,
    /// List only pins whose name contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    pub name_contains: Option<String>,
    /// List only pins with this metadata; repeatable
    #[arg(long, value_parser = key_value, value_name = "KEY=VALUE")]
    pub metadata: Vec<(String, String)>,
    /// List only pins with this status on at least one peer: pinned, pinning, pin_queued, pin_error, …; `error` for all
    /// errors, `queued` for all queued operations. Separate several statuses with commas
    #[arg(long, value_name = "STATUS,…")]
    pub status: Option<String>,
    /// List only pins that have or need a copy on this peer. With --status, only the status on this peer counts
    #[arg(long, value_name = "PEER")]
    pub peer: Option<PeerIdArg>,
    /// List only pins whose last change by a user was at or after this time, such as 2026-01-31T00:00:00Z
    #[arg(long, value_parser = Timestamp::parse, value_name = "TIME")]
    pub since: Option<Timestamp>,
    /// List only pins whose last change by a user was at or before this time
    #[arg(long, value_parser = Timestamp::parse, value_name = "TIME")]
    pub until: Option<Timestamp>,
}

#[derive(Clone, Debug, Args)]
pub struct Watch {
    /// Begin after the event with this ID, which `ctl watch -o json` prints; 0 to list all pins first
    #[arg(long, value_name = "ID")]
    pub after: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Status {
    /// CIDs to show. If omitted, all pins are listed
    pub cids: Vec<CidArg>,
    /// Ask only the contacted peer
    #[arg(long)]
    pub local: bool,
    /// Show only pins with one of these statuses, separated by commas: pinned, pinning, pin_queued, pin_error, …;
    /// `error` for all errors, `queued` for all queued operations
    #[arg(long, default_value = "", hide_default_value = true)]
    pub filter: String,
}

#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// CID whose failed operation to retry. If omitted, all failed operations are retried
    pub cid: Option<CidArg>,
    /// Retry only on the contacted peer
    #[arg(long)]
    pub local: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Get {
    /// CID of a file or a folder, or a path such as <cid>/photos/one.jpg
    pub path: ContentPath,
    /// Destination: a file is saved as DIR/<name>, and a folder as DIR [default: ./<name>, where <name> is the last part
    /// of PATH]
    #[arg(short, long, value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// Replace existing files whose content differs
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Export {
    /// CID of the content, or a path such as <cid>/photos
    pub path: ContentPath,
    /// Write to this file instead of standard output. The file appears only when the export is complete
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// A path to content: `<cid>` or `<cid>/a/b`, with or without `/ipfs/` at the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentPath {
    pub root: Cid,
    pub segments: Vec<String>,
}

impl std::str::FromStr for ContentPath {
    type Err = String;

    fn from_str(text: &str) -> Result<ContentPath, String> {
        if text.starts_with("/ipns/") {
            return Err("IPNS names are not supported; use the CID that the name points to".to_owned());
        }
        let mut segments = text.strip_prefix("/ipfs/").unwrap_or(text).split('/');
        let root = parse_cid(segments.next().unwrap_or_default()).map_err(|error| error.message)?;
        let segments = segments.filter(|segment| !segment.is_empty()).map(str::to_owned).collect();
        Ok(ContentPath { root, segments })
    }
}

impl std::fmt::Display for ContentPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.root)?;
        self.segments.iter().try_for_each(|segment| write!(f, "/{segment}"))
    }
}

#[derive(Clone, Debug)]
pub struct CidArg(pub Cid);

impl std::str::FromStr for CidArg {
    type Err = String;

    fn from_str(text: &str) -> Result<CidArg, String> {
        parse_cid(text).map(CidArg).map_err(|error| error.message)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct PeerIdArg(pub PeerId);

impl std::str::FromStr for PeerIdArg {
    type Err = String;

    fn from_str(text: &str) -> Result<PeerIdArg, String> {
        parse_peer_id(text.trim()).map(PeerIdArg).map_err(|error| error.message)
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    parse_go_duration(text).map_err(|error| error.message)
}

fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("must be key=value".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<Cli, clap::Error> {
        Cli::parse_arguments(words.iter().map(OsString::from))
    }

    #[test]
    fn every_command_has_a_flag_for_its_format_except_those_that_write_files() {
        for words in [&["ctl", "pin", "ls", "-o", "jsonl"][..], &["ctl", "-o", "jsonl", "pin", "ls"]] {
            assert_eq!(parse(words).unwrap().global.format, Some(Format::Jsonl), "{words:?}");
        }
        let get = parse(&["ctl", "--enc", "json", "get", "bafkqaaa", "-o", "photos"]).unwrap();
        assert_eq!(get.global.encoding(), Encoding::Json);
        let Command::Get(arguments) = get.command else { panic!() };
        assert_eq!(arguments.output, Some("photos".into()));
        assert_eq!(parse(&["ctl", "id"]).unwrap().global.format, None);
    }

    #[test]
    fn help_lists_the_options_of_a_command_before_the_global_ones() {
        let help = parse(&["ctl", "get", "--help"]).unwrap_err().to_string();
        let [own, heading, global] = ["--force", GLOBAL_OPTIONS, "--host"].map(|text| help.find(text).unwrap());
        assert!(own < heading && heading < global, "{help}");
    }

    #[test]
    fn the_command_tree_is_valid_and_pin_defaults_to_pin_add() {
        Cli::definition().debug_assert();
        let cid = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";
        for words in [vec!["ctl", "pin", cid], vec!["ctl", "pin", "add", cid], vec!["ctl", "pin", cid, "-r", "-1"]] {
            let cli = Cli::try_parse_from(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            let Command::Pin(pin) = cli.command else { panic!() };
            let add = match pin.command {
                Some(PinCommand::Add(add)) => add,
                Some(other) => panic!("{other:?}"),
                None => pin.add,
            };
            assert_eq!(add.target.as_deref(), Some(cid));
        }
        assert!(Cli::try_parse_from(["ctl", "status", "nonsense"]).is_err());
    }

    #[test]
    fn token_lifetimes_can_be_given_in_days() {
        let parse = |text: &str| text.parse::<Lifetime>().ok();
        assert_eq!(parse("30d"), Some(Lifetime::Limited(Duration::from_secs(30 * 24 * 3600))));
        assert_eq!(parse("12h"), Some(Lifetime::Limited(Duration::from_secs(12 * 3600))));
        assert_eq!(
            (parse("never"), parse("d"), parse("-1d"), parse("")),
            (Some(Lifetime::Unlimited), None, None, None)
        );
    }
}
