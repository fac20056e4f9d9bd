//! The command `ctl config get`.

use pinfold_common::Error;
use pinfold_common::config::File;
use pinfold_common::config::in_effect::{self, Setting};
use pinfold_common::model::zone;
use serde_json::{Value, json};

use super::{FACTORS, REPLICATION, ZONE, key_named, load};
use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::output;

pub fn run(global: &Global, name: &str, is_effective: bool) -> Outcome {
    let failed = |error: Error| Failure::local(format!("reading {name}"), error);
    let (file, problems) = load(global).map_err(failed)?;
    let configured = look_up(&file, name, |key| {
        let key = key_named(key)?;
        match problems.iter().find(|problem| problem.message.contains(key.path)) {
            Some(problem) if !is_effective => Err(problem.clone()),
            Some(_) | None => Setting::of(&file, key),
        }
    });
    let configured = configured.map_err(failed)?;
    if !is_effective {
        return match global.encoding() {
            Encoding::Json => output::print_json(&configured.value),
            Encoding::Text => output::print(&format!("{}\n", text(&configured.value))),
        };
    }

    let started = in_effect::load(file.folder());
    let never_started = || Error::not_found("no value is in effect, because this release has not started the peer yet");
    let setting = look_up(&file, name, |key| started.get(key_named(key)?.path).cloned().ok_or_else(never_started));
    let Setting { value, origin } = setting.map_err(failed)?;
    if global.encoding() == Encoding::Json {
        return output::print_json(&json!({"value": value, "origin": origin, "configured": configured.value}));
    }
    output::print(&format!("{} ({origin})\n", text(&value)))?;
    if configured.value != value {
        output::note(format_args!("The configuration now has {} ({}).", text(&configured.value), configured.origin));
    }
    Ok(())
}

/// Also understands the names that stand for other keys.
fn look_up(file: &File, name: &str, setting: impl Fn(&str) -> Result<Setting, Error>) -> Result<Setting, Error> {
    match name {
        ZONE => {
            let tags = setting(zone::TAGS_KEY)?;
            let zone = zone::configured(&file.clone().try_with(zone::TAGS_KEY, tags.value)?)?;
            Ok(Setting { value: json!(zone.unwrap_or_default()), origin: tags.origin })
        }
        REPLICATION => {
            let (min, max) = (setting(FACTORS[0])?, setting(FACTORS[1])?);
            let value =
                if min.value == max.value { min.value } else { json!(format!("{} to {}", min.value, max.value)) };
            let origin = if min.origin == max.origin { min.origin } else { format!("{}, {}", min.origin, max.origin) };
            Ok(Setting { value, origin })
        }
        _ => setting(name),
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
