//! The command `ctl config show`.

use std::fmt::Write as _;

use pinfold_common::config::keys::{Key, SECTIONS, Section, Use, environment_name};
use pinfold_common::config::{File, Origin, closest_name, displayed_value};
use serde_json::json;

use super::load;
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::output;

pub fn run(global: &Global, wanted: &[String]) -> Outcome {
    let failed = |error: pinfold_common::Error| Failure::local("reading the configuration", error);
    let (file, problems) = load(global).map_err(failed)?;
    for problem in problems {
        output::note(format_args!("ignored: {problem}"));
    }
    let keys = selected(wanted)?;
    match global.encoding() {
        Encoding::Text if wanted.is_empty() => output::print(&table(&file, &keys).map_err(failed)?),
        Encoding::Text => output::print(&explanations(&file, &keys).map_err(failed)?),
        Encoding::Json => {
            let settings = keys.iter().map(|key| json(&file, key)).collect::<Result<Vec<_>, _>>();
            output::print_json(&settings.map_err(failed)?)
        }
    }
}

/// Returns the keys with the given names, and all keys in sections with these names. Without names, returns all keys
/// that have an effect.
fn selected(wanted: &[String]) -> Outcome<Vec<&'static Key>> {
    let all = || Key::all().filter(|key| matches!(key.usage, Use::Shown | Use::Hidden));
    if wanted.is_empty() {
        return Ok(all().collect());
    }
    let mut keys = Vec::new();
    for name in wanted {
        let before = keys.len();
        keys.extend(Key::find(name));
        keys.extend(all().filter(|key| key.path.strip_prefix(name).is_some_and(|rest| rest.starts_with('.'))));
        if keys.len() == before {
            let hint = closest_name(name).map(|known| format!("; did you mean {known}?")).unwrap_or_default();
            return Err(Failure::local(format!("showing {name}"), format!("no such key{hint}")));
        }
    }
    Ok(keys)
}

fn table(file: &File, keys: &[&Key]) -> pinfold_common::Result<String> {
    let mut text = String::new();
    for key in keys {
        match missing_section(file, key) {
            None => writeln!(text, "{} = {} ({})", key.path, displayed_value(file, key)?, origin(file, key)),
            // Print a missing section only once, not for each of its keys.
            Some(section) if text.contains(&format!("\n{}: ", section.path)) => Ok(()),
            Some(section) => writeln!(text, "{}: section missing, so {}", section.path, section.if_missing),
        }
        .map_err(|error| pinfold_common::Error::internal(error.to_string()))?;
    }
    Ok(text)
}

fn explanations(file: &File, keys: &[&Key]) -> pinfold_common::Result<String> {
    let mut text = String::new();
    for key in keys {
        let description = key.description().replace('`', "");
        let shown = match key.usage {
            Use::Ignored => format!("{}: has no effect\n  {description}\n", key.path),
            Use::Alias(of) => format!("{}: old name of {of}\n", key.path),
            Use::Shown | Use::Hidden => {
                let value = displayed_value(file, key)?;
                let origin = origin(file, key);
                let missing = match missing_section(file, key) {
                    None => String::new(),
                    Some(section) => format!("  Without effect: the section {} is missing.\n", section.path),
                };
                format!(
                    "{} = {value} ({origin})\n  {description}\n{missing}  Type: {}. Default: {}. Variable: {}\n",
                    key.path,
                    key.kind.name(),
                    key.default,
                    environment_name(key.path)
                )
            }
        };
        text.push_str(&shown);
    }
    Ok(text)
}

pub fn json(file: &File, key: &Key) -> pinfold_common::Result<serde_json::Value> {
    let default: serde_json::Value = serde_json::from_str(key.default).unwrap_or_default();
    Ok(json!({
        "key": key.path,
        "value": displayed_value(file, key)?,
        "origin": origin(file, key),
        "default": default,
        "variable": environment_name(key.path),
        "description": key.description(),
    }))
}

fn origin<'a>(file: &'a File, key: &Key) -> &'a str {
    match file.origin(key.path) {
        Origin::Default => "default",
        Origin::File => "service.json",
        Origin::Variable(name) => name,
    }
}

/// Returns the section of a key if this section is missing in the configuration. The key then has no effect.
fn missing_section(file: &File, key: &Key) -> Option<&'static Section> {
    let section = SECTIONS.iter().find(|section| section.path == key.split().0)?;
    (!section.if_missing.is_empty() && !file.is_present(section.path)).then_some(section)
}
