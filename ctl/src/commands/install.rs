//! `ctl install`: sets up this machine to start a peer at boot.

use std::path::{Path, PathBuf};

use pinfold_common::files;

use crate::client::{Failure, Outcome};
use crate::local::on_path;
use crate::output;

/// Folder of the programs, as written in the unit files of `deploy/systemd`.
const PROGRAMS: &str = "/usr/bin/";
/// Path of a unit that the Debian package installs, relative to the root folder.
const PACKAGED_UNIT: &str = "usr/lib/systemd/system/pinfold.service";
/// The units cannot access these folders, because systemd hides them.
const HIDDEN_FOLDERS: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// Path of the peer's environment variables, relative to the root folder.
const SETTINGS: &str = "etc/default/pinfold";
/// The line of [`ENVIRONMENT`] that chooses the IPFS node of a new peer, and its replacement for `--kubo`.
const NEW_EMBEDDED_PEER: &str = "PINFOLD_NEW_PEER=\"--ipfs embedded\"";
const NEW_KUBO_PEER: &str = "PINFOLD_NEW_PEER=\"--ipfs kubo\"";
const COMMON: &str = include_str!("../../../deploy/systemd/common.conf");
const SERVICES: [(&str, &str); 5] = [
    ("pinfold.service", include_str!("../../../deploy/systemd/pinfold.service")),
    ("pinfold-consensus.service", include_str!("../../../deploy/systemd/pinfold-consensus.service")),
    ("pinfold-monitor.service", include_str!("../../../deploy/systemd/pinfold-monitor.service")),
    ("pinfold-connector.service", include_str!("../../../deploy/systemd/pinfold-connector.service")),
    ("pinfold-gateway.service", include_str!("../../../deploy/systemd/pinfold-gateway.service")),
];
const TARGET: &str = include_str!("../../../deploy/systemd/pinfold.target");
const SYSTEM_USER: &str = include_str!("../../../deploy/systemd/sysusers.conf");
const ENVIRONMENT: &str = include_str!("../../../deploy/systemd/environment");
const KUBO_UNIT: &str = include_str!("../../../deploy/systemd/ipfs.service");
const KUBO_USER: &str = include_str!("../../../deploy/systemd/ipfs-sysusers.conf");
const UNIT_OF_ONE_USER: &str = include_str!("../../../deploy/systemd/user.service");

const NEXT_STEPS: &str = "
next steps:
  sudo systemd-sysusers                   # creates the user pinfold
  sudo nano /etc/default/pinfold          # set the zone and the data disk, or a cluster to join
  sudo systemctl enable --now pinfold     # starts the peer now and at every boot
To run each service in a unit of its own, enable pinfold.target instead of pinfold.
";
const NEXT_STEPS_WITH_KUBO: &str = "
next steps:
  sudo systemd-sysusers                        # creates the users pinfold and ipfs
  sudo systemctl enable --now ipfs pinfold     # starts both now and at every boot
docs/guides/kubo.md lists settings of Kubo for large repositories.
";
const NEXT_STEPS_OF_ONE_USER: &str = "
next steps:
  systemctl --user enable --now pinfold     # starts the peer
  loginctl enable-linger                    # keeps it running after you log out
";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Install {
    /// Write systemd units. Enable `pinfold` to run the peer as one unit, or `pinfold.target` to run each of its
    /// services as a separate unit
    Systemd(InstallSystemd),
}

#[derive(Clone, Debug, clap::Args)]
pub struct InstallSystemd {
    /// Write a unit for your own user (`systemctl --user`) that uses the configuration in ~/.ipfs-cluster
    #[arg(long)]
    pub user: bool,
    /// Also write a unit that runs the Kubo daemon (`ipfs` on the PATH), and let a new peer use it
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

/// A file to install.
struct NewFile {
    path: PathBuf,
    text: String,
    mode: u32,
    /// Whether users are expected to edit this file. If so, an existing file is kept.
    is_setting: bool,
}

pub fn run(command: Install) -> Outcome {
    match command {
        Install::Systemd(arguments) => systemd(&arguments),
    }
}

fn systemd(arguments: &InstallSystemd) -> Outcome {
    let programs = programs(arguments)?;
    let packaged_unit = arguments.root.join(PACKAGED_UNIT);
    let mut files = match arguments.user {
        true => vec![user_file(&programs)?],
        false if programs == PROGRAMS && packaged_unit.exists() => {
            // Write no units to /etc, because they would override the units of later package versions.
            output::note(format_args!("kept {}, which belongs to the Debian package", packaged_unit.display()));
            Vec::new()
        }
        false => system_files(&arguments.root, &programs),
    };
    if arguments.kubo {
        files.extend(kubo_files(&arguments.root)?);
    }
    if arguments.dry_run {
        let text: String = files.iter().map(|file| format!("# {}\n{}\n", file.path.display(), file.text)).collect();
        return output::print(&text);
    }
    for file in &files {
        install(file).map_err(|error| Failure::local(format!("writing {}", file.path.display()), error))?;
    }
    if arguments.kubo {
        let path = arguments.root.join(SETTINGS);
        choose_kubo(&path).map_err(|error| Failure::local(format!("writing {}", path.display()), error))?;
    }
    if arguments.user {
        output::note(NEXT_STEPS_OF_ONE_USER.trim_end());
    } else if arguments.root == Path::new("/") {
        let next_steps = if arguments.kubo { NEXT_STEPS_WITH_KUBO } else { NEXT_STEPS };
        output::note(next_steps.trim_end());
    }
    Ok(())
}

/// Returns the folder of the programs, with a slash at the end.
fn programs(arguments: &InstallSystemd) -> Outcome<String> {
    let failed = |message: &str| Failure::local("finding the programs", message);
    let own = || Some(std::env::current_exe().ok()?.parent()?.to_owned());
    let folder = arguments.programs.clone().or_else(own).ok_or_else(|| failed("use --programs"))?;
    let text = unit_path(&folder)?;
    if !arguments.user && HIDDEN_FOLDERS.iter().any(|hidden| folder.starts_with(hidden)) {
        return Err(failed(&format!(
            "system services cannot run programs in {text}; copy ctl, consensus-svc, monitor-svc, ipfs-connector and \
             api-gateway to /usr/local/bin, and run /usr/local/bin/ctl install systemd"
        )));
    }
    Ok(format!("{}/", text.trim_end_matches('/')))
}

/// Returns the path as text for a unit. Fails if it contains characters that would have to be escaped.
fn unit_path(path: &Path) -> Outcome<&str> {
    let text = path.to_str().filter(|text| text.starts_with('/') && !text.contains([' ', '"', '\'', '\\', '%', '$']));
    text.ok_or_else(|| {
        let message = format!("{} must be an absolute path without spaces and special characters", path.display());
        Failure::local("finding the programs", message)
    })
}

fn system_files(root: &Path, programs: &str) -> Vec<NewFile> {
    let units = root.join("etc/systemd/system");
    let file = |path: PathBuf, text: String| NewFile { path, text, mode: 0o644, is_setting: false };
    let services =
        SERVICES.map(|(name, text)| file(units.join(name), format!("{}\n{COMMON}", text.replace(PROGRAMS, programs))));
    let mut files = Vec::from(services);
    files.push(file(units.join("pinfold.target"), TARGET.to_owned()));
    files.push(file(root.join("etc/sysusers.d/pinfold.conf"), SYSTEM_USER.to_owned()));
    // Only the owner may read this file, because it can contain the cluster secret.
    let settings = file(root.join(SETTINGS), ENVIRONMENT.to_owned());
    files.push(NewFile { mode: files::PRIVATE, is_setting: true, ..settings });
    files
}

/// Returns the systemd unit and the system user of the Kubo daemon. An existing unit is kept, because the user may have
/// written it.
fn kubo_files(root: &Path) -> Outcome<[NewFile; 2]> {
    let failed = |message: &str| Failure::local("finding Kubo", message);
    let program = on_path("ipfs").ok_or_else(|| failed("`ipfs` is not on the PATH"))?;
    if HIDDEN_FOLDERS.iter().any(|hidden| program.starts_with(hidden)) {
        return Err(failed(&format!("system services cannot run {}; copy it to /usr/local/bin", program.display())));
    }
    let unit = KUBO_UNIT.replace("/usr/bin/ipfs", unit_path(&program)?);
    let file = |path: &str, text: String| NewFile { path: root.join(path), text, mode: 0o644, is_setting: true };
    Ok([file("etc/systemd/system/ipfs.service", unit), file("etc/sysusers.d/ipfs.conf", KUBO_USER.to_owned())])
}

/// Makes Kubo the IPFS node of a new peer, unless the user has changed that setting. An existing peer ignores it.
fn choose_kubo(path: &Path) -> std::io::Result<()> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    if !text.contains(NEW_EMBEDDED_PEER) {
        return Ok(());
    }
    let text = text.replace(NEW_EMBEDDED_PEER, NEW_KUBO_PEER);
    install(&NewFile { path: path.to_owned(), text, mode: files::PRIVATE, is_setting: false })
}

fn user_file(programs: &str) -> Outcome<NewFile> {
    let home = std::env::home_dir().ok_or_else(|| Failure::local("finding your home directory", "HOME is not set"))?;
    let configured = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let configuration = configured.unwrap_or_else(|| home.join(".config"));
    let path = configuration.join("systemd/user/pinfold.service");
    Ok(NewFile { path, text: UNIT_OF_ONE_USER.replace(PROGRAMS, programs), mode: 0o644, is_setting: false })
}

fn install(file: &NewFile) -> std::io::Result<()> {
    let path = file.path.display();
    let existing = match std::fs::read_to_string(&file.path) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if existing.is_some_and(|text| file.is_setting || text == file.text) {
        output::note(format_args!("kept {path}"));
        return Ok(());
    }
    if let Some(folder) = file.path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    files::write_atomically(&file.path, file.text.as_bytes(), file.mode)?;
    output::note(format_args!("wrote {path}"));
    Ok(())
}
