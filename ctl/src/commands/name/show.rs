//! `ctl name ls` and `ctl name history`.

use pinfold_common::model::names::keeps_by_time;
use pinfold_common::model::names::text;
use pinfold_common::model::phrases::{copies, user_name};
use pinfold_common::time::Timestamp;
use pinfold_proto::api::{ListNamesRequest, NameRequest};
use pinfold_proto::types::{Name, NameVersion};

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output::{self, Cell, Table, Tone, count, size_text};

pub async fn ls(client: &Client, encoding: Encoding) -> Outcome {
    let names = client.names().list(ListNamesRequest::default()).await?.into_inner().names;
    if encoding == Encoding::Json {
        return output::print_all_json(&names.iter().map(text::to_json).collect::<Vec<_>>());
    }
    if names.is_empty() {
        output::note("there are no names; create one with `ctl publish <name> <folder>`");
    }
    let mut table = Table::new(&["NAME", "KIND", "VERSION", "CID", "CHANGED", "NOTE"]);
    for name in &names {
        let current = name.versions.first().cloned().unwrap_or_default();
        let note = match (text::has_problem(name), &name.pending) {
            (true, _) => Cell::new(format!("see `ctl name history {}`", name.name), Tone::Bad),
            (false, Some(pending)) => format!("version {} is pending", pending.number).into(),
            (false, None) => other_names(name).into(),
        };
        let kind = if name.private { format!("{}, private", text::kind(name)) } else { text::kind(name).to_owned() };
        let number = current.number.to_string();
        let changed = text::ago(current.time, Timestamp::now());
        table.add(vec![
            (&name.name).into(),
            kind.into(),
            number.into(),
            text::cid(&current.cid).into(),
            changed.into(),
            note,
        ])?;
    }
    table.finish()
}

/// The domains of a name, and what its key is called in Kubo's API.
fn other_names(name: &Name) -> String {
    let mut others = name.domains.clone();
    if !name.key_name.is_empty() {
        others.push(format!("key {:?}", name.key_name));
    }
    others.join(", ")
}

pub async fn history(client: &Client, encoding: Encoding, name: String) -> Outcome {
    let name = client.names().get(NameRequest { name }).await?.into_inner();
    describe(encoding, &name)?;
    if encoding == Encoding::Json || name.versions.is_empty() && name.pending.is_none() && name.previews.is_empty() {
        return Ok(());
    }
    output::print("\n")?;
    let mut table = Table::new(&["VERSION", "CID", "SIZE", "PUBLISHED", "STATE", "NOTE"]);
    for preview in &name.previews {
        table.add(version_cells(&NameVersion { number: 0, ..preview.clone() }, "preview"))?;
    }
    if let Some(pending) = &name.pending {
        table.add(version_cells(pending, "pending"))?;
    }
    for (at, version) in name.versions.iter().enumerate() {
        let state = match (at, version.kept) {
            (0, _) => "current",
            (_, true) => "pinned",
            (_, false) => "unpinned",
        };
        table.add(version_cells(version, state))?;
    }
    table.finish()
}

fn version_cells(version: &NameVersion, state: &str) -> Vec<Cell> {
    let size = if version.size_bytes == 0 { "-".to_owned() } else { size_text(version.size_bytes) };
    let by = if version.user.is_empty() { String::new() } else { format!(" by {}", version.user) };
    let published = text::ago(version.time, Timestamp::now()) + &by;
    let number = if version.number == 0 { "-".to_owned() } else { version.number.to_string() };
    let note = match (version.restores, version.message.as_str()) {
        (0, "") if version.burst.is_some() => "edited".to_owned(),
        (0, message) => message.to_owned(),
        (restored, "") => format!("back to version {restored}"),
        (restored, message) => format!("back to version {restored}: {message}"),
    };
    let cid = text::cid(&version.cid);
    vec![number.into(), cid.into(), size.into(), published.into(), state.into(), output::one_line(&note).into()]
}

pub fn warn(warnings: &[String]) {
    for warning in warnings {
        output::note(format_args!("warning: {}", output::one_line(warning)));
    }
}

/// Prints the settings and the problems of a name.
pub fn describe(encoding: Encoding, name: &Name) -> Outcome {
    if encoding == Encoding::Json {
        return output::print_json(&text::to_json(name));
    }
    let min = name.replication_factor_min;
    let max = name.replication_factor_max;
    let each = if min == 0 || max == 0 { String::new() } else { format!(", each with {}", copies(min, max)) };
    let owner =
        if name.owner.is_empty() { String::new() } else { format!(" belongs to {}, and", user_name(&name.owner)) };

    let mut lines = vec![format!("{}{owner} keeps up to {}{each}.", name.name, count(name.keep, "version"))];
    if keeps_by_time(name) {
        lines.push("It is edited, so further versions stay for seven days.".to_owned());
    }
    if name.private {
        lines.push("It is private: reading needs a login, or a link from `ctl link`.".to_owned());
    } else if let Some(link) = text::link(name) {
        lines.push(format!("IPNS name: {link}"));
    }
    if name.site {
        lines.push("It is a site: each new version is checked.".to_owned());
    }
    if !name.domains.is_empty() {
        lines.push(format!("Domains: {}", name.domains.join(", ")));
    }
    if let Some(sharing) = &name.sharing {
        lines.push(match sharing.filters.as_slice() {
            [] => "Lists all pins.".to_owned(),
            filters => format!("Lists the pins with {}.", filters.join(" and ")),
        });
    }
    if let Some(following) = &name.following {
        lines.push(text::following(following, Timestamp::now()));
    }
    if let Some(mirroring) = &name.mirroring
        && let Some(part) = &mirroring.part
    {
        lines.push(text::part(part));
    }
    lines.extend(text::warnings(name));
    output::print(&lines.iter().map(|line| output::one_line(line) + "\n").collect::<String>())
}
