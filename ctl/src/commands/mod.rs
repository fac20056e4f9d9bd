//! One file per subcommand. A command connects to the API, calls it and prints the result.

mod add;
mod approve;
mod backup;
mod cat;
mod completions;
mod config;
mod daemon;
mod debug;
mod diff;
mod disks;
mod doctor;
mod export;
mod files;
mod gateway;
mod get;
mod health;
mod help;
mod id;
mod import;
mod init;
mod install;
mod invited;
mod ipfs;
mod join;
mod link;
mod log;
mod ls;
mod migrate;
mod mirror;
mod name;
mod new_disk;
pub mod original;
mod peers;
mod pin;
mod privacy;
mod program;
mod publish;
mod rebalance;
mod recover;
mod rejoin;
mod repin;
mod secret;
mod share;
mod state;
mod status;
mod token;
mod unfinished;
mod up;
mod uploads;
mod usage;
mod user;
mod version;
mod wait;
mod watch;
mod workers;

use crate::cli::Global;
use crate::client::{self, Failure, Outcome};

use crate::commands::config::Config;
use crate::commands::debug::Debug;
use crate::commands::health::Health;
use crate::commands::ipfs::Ipfs;
use crate::commands::log::Log;
use crate::commands::peers::Peers;
use crate::commands::pin::PinCommand;
use crate::commands::secret::Secret;
use crate::commands::state::State;
use crate::commands::token::Token;
use crate::commands::user::User;
use crate::output::Stdout;
use crate::output::{self, Style};

pub use program::{Cli, Command};

/// Changes the user or the environment of this process, if the command needs that. No other thread may run yet.
pub fn prepare_process(cli: &Cli) {
    if let Command::Backup(command) = &cli.command {
        backup::installed::prepare(&cli.global, command);
    }
}

/// Runs one command, prints its failure if there is one, and returns the exit code.
pub async fn run(cli: Cli) -> u8 {
    let global = cli.global.clone();
    output::set_style(Style::of(global.format));
    let stdout = stdout_of(&cli.command);
    exit_code(&global, stdout, dispatch(cli).await).await
}

fn stdout_of(command: &Command) -> Stdout {
    let has_content = match command {
        Command::Cat { .. } => true,
        Command::Ls(arguments) => arguments.sha256,
        Command::Export(arguments) => arguments.output.is_none(),
        Command::State(State::Export(arguments)) => arguments.file.is_none(),
        _ => false,
    };
    if has_content { Stdout::Content } else { Stdout::Results }
}

/// Returns the exit code for the result of a command. Prints the failure, if there is one.
async fn exit_code(global: &Global, stdout: Stdout, result: Outcome) -> u8 {
    match result {
        Ok(()) => 0,
        Err(failure) => {
            let failure = crate::peer_names::in_failure(global, client::explain(global, failure).await).await;
            output::report(global.encoding(), stdout, &failure)
        }
    }
}

async fn dispatch(cli: Cli) -> Outcome {
    let global = cli.global;
    let encoding = global.encoding();
    match cli.command {
        Command::Up(arguments) => up::run(arguments).await,
        Command::Daemon(arguments) => daemon::run(&global, arguments).await,
        Command::Init(arguments) => init::run(&global, arguments),
        Command::Config(Config::Show { keys }) => config::show::run(&global, &keys),
        Command::Config(Config::Get { key, effective }) => config::get::run(&global, &key, effective),
        Command::Config(Config::Set { key, value, more }) => {
            config::set::run(&global, [vec![key, value], more].concat()).await
        }
        Command::Config(Config::Check) => config::check::run(&global).await,
        Command::Join(arguments) => join::run(&global, arguments),
        Command::Rejoin(arguments) => rejoin::run(&global, arguments).await,
        Command::Doctor(arguments) => doctor::run(&global, arguments).await,
        Command::Debug(Debug::Bundle(arguments)) => debug::bundle(&global, arguments).await,
        Command::Install(command) => install::run(command),
        Command::Migrate(arguments) => migrate::run(&global, &arguments).await,
        Command::Import(command) => import::run(&global.connect().await?, encoding, command).await,
        Command::Id => id::run(&global.connect().await?, encoding).await,
        Command::Version => version::run(&global.connect().await?, encoding).await,
        Command::Peers(Peers::Ls) => peers::ls::run(&global.connect().await?, encoding).await,
        Command::Peers(Peers::Invite(arguments)) => {
            peers::invite::run(&global, &global.connect().await?, arguments).await
        }
        Command::Peers(Peers::Invitations { withdraw }) => {
            peers::invitations::run(&global.connect().await?, encoding, withdraw).await
        }
        Command::Peers(Peers::Connect { hosts }) => peers::connect::run(&global, hosts).await,
        Command::Peers(Peers::Digest) => peers::digest::run(&global.connect().await?, encoding).await,
        Command::Peers(Peers::Add { peer, address }) => {
            peers::add::run(&global.connect().await?, encoding, &peer, address).await
        }
        Command::Peers(Peers::Rm { peer, force }) => {
            let mode = if force { peers::rm::Mode::Immediate } else { peers::rm::Mode::AfterDraining };
            let client = global.connect().await?;
            peers::rm::run(&client, encoding, &peer.id(&client).await?, mode).await
        }
        Command::Peers(Peers::Drain { peer }) => {
            let client = global.connect().await?;
            peers::drain::start(&client, encoding, &peer.id(&client).await?).await
        }
        Command::Peers(Peers::Undrain { peer }) => {
            let client = global.connect().await?;
            peers::drain::stop(&client, encoding, &peer.id(&client).await?).await
        }
        Command::Peers(Peers::Maintenance { peer, duration, end: _ }) => {
            let client = global.connect().await?;
            peers::maintenance::run(&client, encoding, &peer.id(&client).await?, duration).await
        }
        Command::Secret(Secret::Rotate) => secret::rotate(&global.connect().await?, encoding).await,
        Command::Rebalance(arguments) => rebalance::run(&global.connect().await?, encoding, &arguments).await,
        Command::Usage => usage::run(&global.connect().await?, encoding).await,
        Command::Uploads(command) => uploads::run(&global.connect().await?, encoding, command).await,
        Command::Repin(command) => repin::run(&global.connect().await?, encoding, command).await,
        Command::Add(arguments) => add::run(&global.connect().await?, encoding, *arguments).await,
        Command::Publish(arguments) => publish::run(&global.connect().await?, encoding, *arguments).await,
        Command::Name(command) => name::run(&global.connect().await?, encoding, command).await,
        Command::Files(command) => files::run(&global.connect().await?, encoding, command).await,
        Command::Link(arguments) => link::run(&global, arguments).await,
        Command::Share(arguments) => share::run(&global.connect().await?, encoding, arguments).await,
        Command::Mirror(arguments) => mirror::run(&global, arguments).await,
        Command::Get(arguments) => get::run(&global.connect().await?, encoding, arguments).await,
        Command::Cat { path } => cat::run(&global.connect().await?, &path).await,
        Command::Ls(arguments) => ls::run(&global.connect().await?, encoding, arguments).await,
        Command::Diff(arguments) => diff::run(&global.connect().await?, encoding, arguments).await,
        Command::Export(arguments) => export::run(&global.connect().await?, arguments).await,
        Command::Pin(arguments) => {
            let command = arguments.command.unwrap_or(PinCommand::Add(arguments.add));
            let client = global.connect().await?;
            let existing = command.existing_pin();
            let done = match command {
                PinCommand::Add(add) => pin::add::run(&client, encoding, add).await,
                PinCommand::Follow(follow) => pin::follow::run(&client, encoding, follow).await,
                PinCommand::Rm(rm) => pin::rm::run(&client, encoding, rm).await,
                PinCommand::Restore(restore) => pin::removed::restore(&client, encoding, restore).await,
                PinCommand::Set(set) => pin::set::run(&client, encoding, set).await,
                PinCommand::Update(update) => pin::update::run(&client, encoding, update).await,
                PinCommand::Move(moving) => pin::relocate::run(&client, encoding, moving).await,
                PinCommand::Ls(ls) => pin::ls::run(&client, encoding, *ls).await,
                PinCommand::Explain(explain) => pin::explain::run(&client, encoding, explain).await,
                PinCommand::Verify(verify) => pin::verify::run(&client, encoding, verify).await,
            };
            if let Some(cid) = existing.filter(|_| done.is_err()) {
                pin::note_other_version(&client, &cid).await;
            }
            done
        }
        Command::Status(arguments) => status::run(&global.connect().await?, encoding, arguments).await,
        Command::Watch(arguments) => watch::run(&global, arguments).await,
        Command::Recover(arguments) => recover::run(&global.connect().await?, encoding, arguments).await,
        Command::Approve(arguments) => approve::run(&global.connect().await?, encoding, arguments).await,
        Command::Ipfs(Ipfs::Gc(arguments)) => ipfs::gc::run(&global.connect().await?, encoding, arguments).await,
        Command::Ipfs(Ipfs::Scrub(arguments)) => ipfs::scrub::run(&global.connect().await?, encoding, arguments).await,
        Command::Ipfs(Ipfs::Peering) => ipfs::peering::run(&global.connect().await?).await,
        Command::Disks(command) => disks::run(&global, &global.connect().await?, command).await,
        Command::NewDisk(arguments) => new_disk::run(&global, &global.connect().await?, arguments).await,
        Command::Workers(arguments) => workers::run(&global.connect().await?, encoding, arguments).await,
        Command::Log(Log::Level(arguments)) => log::level(&global.connect().await?, encoding, arguments).await,
        Command::State(State::Export(arguments)) => state::export(&global.connect().await?, arguments).await,
        Command::Backup(command) => backup::run(&global, command).await,
        Command::User(command) => {
            let client = global.connect().await?;
            match command {
                User::Add(arguments) => user::add(&client, arguments).await,
                User::Passwd { name } => user::passwd(&client, name).await,
                User::Set(arguments) => user::set(&client, arguments).await,
                User::Ls => user::ls(&client, encoding).await,
                User::Rm(arguments) => user::rm(&client, encoding, arguments).await,
            }
        }
        Command::Completions { shell } => completions::print(shell),
        Command::ManPages { folder } => completions::write_man_pages(&folder),
        Command::Token(command) => {
            let client = global.connect().await?;
            match command {
                Token::Create(arguments) => token::create(&client, encoding, arguments).await,
                Token::Ls => token::ls(&client, encoding).await,
                Token::Revoke { id } => token::revoke(&client, id).await,
            }
        }
        Command::Health(page) => match page.command {
            None if page.without.is_empty() => {
                health::summary::run(&global.connect().await?, encoding, page.check).await
            }
            None => health::without::run(&global.connect().await?, encoding, page.without).await,
            Some(_) if page.check || !page.without.is_empty() => {
                Err(Failure::local("parsing arguments", "--check and --without cannot be used with a subcommand"))
            }
            Some(Health::Ready) => health::ready::run(&global).await,
            Some(Health::Metrics { name }) => health::metrics::run(&global.connect().await?, encoding, name).await,
            Some(Health::Alerts { test: true }) => health::alerts::test(&global.connect().await?).await,
            Some(Health::Alerts { test: false }) => health::alerts::run(&global.connect().await?, encoding).await,
            Some(Health::Graph(graph)) => health::graph::run(&global.connect().await?, graph).await,
        },
    }
}
