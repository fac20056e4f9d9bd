//! The names of the files in a target. Pure functions. Pinfold neither reads nor deletes a file with another name,
//! because file managers, servers and sync tools leave their own files in every folder.

pub const PACKS: &str = "blocks";
pub const INDEXES: &str = "index";
/// The number of hexadecimal digits in the name of a pack, an index or a lock.
const RANDOM_DIGITS: usize = 32;
/// The name of a backup, with `0` for a digit and `f` for a hexadecimal digit.
const BACKUP_NAME: &str = "0000-00-00T00-00-00Z-ffff";
/// The first characters of hidden files, and of those that Windows and the NAS systems of QNAP, Synology and Asustor
/// create, such as `$RECYCLE.BIN`, `@Recycle` and `#snapshot`.
const SYSTEM_MARKS: [char; 4] = ['.', '$', '@', '#'];
/// What else systems put into a folder that its user calls empty, in lower case.
const SYSTEM_FILES: [&str; 21] = [
    // Linux and Android
    "lost+found",
    "aquota.user",
    "aquota.group",
    "quota.user",
    "quota.group",
    "lost.dir",
    // Windows
    "system volume information",
    "recycler",
    "recycled",
    "thumbs.db",
    "ehthumbs.db",
    "desktop.ini",
    "autorun.inf",
    "dfsrprivate",
    // macOS, and its file servers
    "icon\r",
    "network trash folder",
    "temporary items",
    "thevolumesettingsfolder",
    "thefindbycontentfolder",
    // The file servers of NetApp and Buffalo
    "~snapshot",
    "trashbox",
];

pub fn is_random_name(name: &str) -> bool {
    name.len() == RANDOM_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The name of the pack in this file.
pub fn pack_name(file: &str) -> Option<&str> {
    file.strip_suffix(".car").filter(|name| is_random_name(name))
}

/// The name of the pack that the index in this file describes, and the revision of the index.
pub fn index_name(file: &str) -> Option<(&str, u16)> {
    let (name, revision) = match file.split_once(".revision-") {
        Some((name, number)) => (name, number.parse().ok()?),
        None => (file, 0),
    };
    (is_random_name(name) && index_file(name, revision) == file).then_some((name, revision))
}

pub fn index_file(pack: &str, revision: u16) -> String {
    if revision == 0 { pack.to_owned() } else { format!("{pack}.revision-{revision}") }
}

pub fn is_backup_name(name: &str) -> bool {
    let fits = |(byte, pattern): (u8, u8)| match pattern {
        b'0' => byte.is_ascii_digit(),
        b'f' => byte.is_ascii_hexdigit(),
        literal => byte == literal,
    };
    name.len() == BACKUP_NAME.len() && name.bytes().zip(BACKUP_NAME.bytes()).all(fits)
}

/// Whether this is what an interrupted write of a pack has left in a folder: its name, `#` and a number.
pub fn is_unfinished_pack(file: &str) -> bool {
    file.rsplit_once('#').is_some_and(|(file, number)| pack_name(file).is_some() && number.parse::<u64>().is_ok())
}

pub fn is_system_file(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    // Windows puts what a check of the disk has found into FOUND.000, FOUND.001 and so on.
    let is_found = name.strip_prefix("found.").is_some_and(|number| number.parse::<u16>().is_ok());
    name.starts_with(SYSTEM_MARKS) || SYSTEM_FILES.contains(&name.as_str()) || is_found
}
