//! Tells the user when a pin ends, and what an upload has changed of an earlier pin of the same bytes.

use pinfold_common::Cid;
use pinfold_common::model::phrases::{copies, relative_text};
use pinfold_common::model::request::{Expiry, Request};
use pinfold_common::time::Timestamp;
use pinfold_proto::api::{self, PinRequest};
use pinfold_proto::types::OwnerOptions;

use crate::output;

/// Such as `2027-01-02T10:06:00Z (6 minutes from now)`.
fn date(seconds: i64, now: Timestamp) -> String {
    // The request was made a moment ago, and six minutes should not be shown as five.
    let offset_seconds = seconds - now.seconds;
    let offset_ms = (offset_seconds + offset_seconds / 50).saturating_mul(1000);
    format!("{} ({})", Timestamp::from_seconds(seconds), relative_text(offset_ms))
}

/// `seconds` is 0 if `what` never ends.
pub fn expiry(what: &str, seconds: i64) {
    if seconds != 0 && !output::is_original() {
        output::note(format_args!("{what} will expire on {}", date(seconds, Timestamp::now())));
    }
}

/// The expiry that a request has asked for, or else that of its pin.
pub fn expiry_of(request: &PinRequest, item: &api::PinnedItem) {
    let of_pin = item.pin.as_ref().and_then(|pin| pin.options.as_ref()).map(|options| options.expire_at_seconds);
    expiry("the pin", request.expire_at_seconds.or(of_pin).unwrap_or(0));
}

/// `file_name` is the name of what was uploaded, if that is known.
pub fn upload(root: &Cid, done: &api::Done, file_name: Option<&str>) {
    let request = |entry: &OwnerOptions| Request::of_entry(entry, entry.labels.clone().unwrap_or_default());
    let Some(now) = done.request.as_ref().map(request) else {
        let options = done.pin.as_ref().and_then(|pin| pin.options.as_ref());
        return expiry("the pin", options.map_or(0, |options| options.expire_at_seconds));
    };
    expiry("the pin", now.needs.expiry.stored());
    if let Some(earlier) = done.earlier_request.as_ref().map(request) {
        changes(root, &earlier, &now, file_name, Timestamp::now()).iter().for_each(output::note);
    }
    for other in &done.other_roots {
        let requests = other.earlier_request.as_ref().map(request).zip(other.request.as_ref().map(request));
        if let Some((root, (earlier, now))) = Cid::try_from(other.root.as_slice()).ok().zip(requests) {
            changes(&root, &earlier, &now, None, Timestamp::now()).iter().for_each(output::note);
        }
    }
    if done.more_pinned_roots > 0 {
        let roots = output::count(done.more_pinned_roots, "further root");
        output::note(format_args!("you had pinned {roots} before; these pins now have the options of this upload too"));
    }
}

fn label(request: &Request) -> &str {
    if request.labels.name.is_empty() { &request.labels.file_name } else { &request.labels.name }
}

/// The text as one word of a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", output::one_line(text).replace('\'', r"'\''"))
}

fn changes(root: &Cid, earlier: &Request, now: &Request, file_name: Option<&str>, time: Timestamp) -> Vec<String> {
    if earlier.needs.expiry.has_passed(time.seconds) {
        return Vec::new();
    }
    let known_as = if label(earlier).is_empty() { String::new() } else { format!(" as {}", quoted(label(earlier))) };
    // From an administrator, the CID alone would change the requests of all users.
    let own_pin = match now.owner.as_str() {
        "" => root.to_string(),
        user => format!("{root} --owner={}", quoted(user)),
    };
    let note = |change: String, undo: String| {
        format!(
            "warning: you had pinned the same bytes{known_as}, and {change}; to change that, run: ctl pin add {own_pin} {undo}"
        )
    };

    let mut notes = Vec::new();
    if !label(earlier).is_empty() && label(earlier) != label(now) {
        let change = format!("that pin is now named {}", quoted(label(now)));
        notes.push(note(change, format!("--name={}", quoted(&earlier.labels.name))));
    } else if now.labels.name.is_empty() && file_name.is_some_and(|name| !label(now).is_empty() && name != label(now)) {
        notes.push(format!("you had pinned the same bytes{known_as}; there is one pin, and it keeps that name"));
    }

    let asked_before =
        earlier.needs.expiry.seconds().map_or("never".to_owned(), |at| Timestamp::from_seconds(at).to_string());
    if now.needs.expiry < earlier.needs.expiry {
        notes.push(note("that pin now expires earlier".to_owned(), format!("--expire-in {asked_before}")));
    } else if now.needs.expiry == earlier.needs.expiry && now.needs.expiry != Expiry::Never {
        notes.push(note("the expiry of that pin still holds".to_owned(), "--expire-in never".to_owned()));
    }

    let (min, max) = (earlier.needs.copies.min_factor(), earlier.needs.copies.max_factor());
    // -1 stands for all peers, and becomes the largest number.
    if now.needs.copies.min_factor().cast_unsigned() < min.cast_unsigned() {
        let change = format!("that pin now has fewer copies than before ({})", copies(min, max));
        notes.push(note(change, format!("--replication-min={min} --replication-max={max}")));
    }
    notes
}
