//! The options of a pin that people choose in forms: the number of copies, the expiry and the name.

use maud::{Html, html};
use pinfold_common::model::phrases::copies;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::pin::{MAX_NAME_BYTES, PinRequest};
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::{api, types};

use super::controls::{input, select};

const COPIES: &str = "copies";
const EXPIRY: &str = "expires";
const NAME: &str = "name";
/// The value for an option that the user has not chosen. Existing pins keep their option, and new pins get the default.
const KEEP: &str = "";
const EVERYWHERE: &str = "-1";
const NEVER: &str = "never";
/// Users can always choose up to this number of copies, even if there are fewer peers.
const MIN_CHOICES: i32 = 3;
const MAX_CHOICES: i32 = 20;
const DAY_SECONDS: i64 = 24 * 3600;
const EXPIRIES: [(i64, &str); 5] =
    [(1, "in a day"), (7, "in a week"), (30, "in 30 days"), (90, "in 90 days"), (365, "in a year")];

/// The options that the user has chosen. All others are `None`: existing pins keep them, and new pins get the defaults.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Choices {
    /// The minimum and the maximum number of copies; -1 stands for all peers.
    pub factors: Option<(i32, i32)>,
    /// Unix time; 0 if the pin never expires.
    pub expire_at_seconds: Option<i64>,
    pub name: Option<String>,
    pub privacy: Option<Privacy>,
}

impl Choices {
    pub fn parse(form: &Query<'_>, now: Timestamp) -> Result<Choices> {
        let choices = Choices::new(form.get(COPIES), form.get(EXPIRY), form.get(NAME), now)?;
        Ok(Choices { privacy: parse_privacy(form.get(PRIVACY_FIELD))?, ..choices })
    }

    pub fn new(copies: &str, expires: &str, name: &str, now: Timestamp) -> Result<Choices> {
        let factors = match copies {
            KEEP => None,
            text => Some(parse_factors(text).ok_or_else(|| Error::invalid("copies: choose one of the numbers"))?),
        };
        let expire_at_seconds = match expires {
            KEEP => None,
            NEVER => Some(0),
            text => {
                let days = text.parse::<i64>().ok().filter(|days| EXPIRIES.iter().any(|(known, _)| known == days));
                let days = days.ok_or_else(|| Error::invalid("expires: choose one of the times"))?;
                Some(now.seconds + days * DAY_SECONDS)
            }
        };
        if name.len() > MAX_NAME_BYTES {
            return Err(Error::invalid(format!("name: {} bytes, at most {MAX_NAME_BYTES} allowed", name.len())));
        }
        let name = Some(name.trim().to_owned()).filter(|name| !name.is_empty());
        Ok(Choices { factors, expire_at_seconds, name, privacy: None })
    }

    pub fn request(&self, cid: &Cid) -> Result<PinRequest> {
        let (min, max) = self.factors.unzip();
        let request = api::PinRequest {
            cid: cid.to_bytes(),
            replication_factor_min: min,
            replication_factor_max: max,
            name: self.name.clone(),
            expire_at_seconds: self.expire_at_seconds,
            private: self.privacy.map(Privacy::is_private),
            ..api::PinRequest::default()
        };
        request.try_into()
    }

    /// Like [`Choices::request`], but what was not chosen stays as it is even if the pin belongs to other users.
    pub fn change(&self, cid: &Cid) -> Result<PinRequest> {
        let mut request = self.request(cid)?;
        request.kept.inherit = true;
        Ok(request)
    }

    /// The hidden field that passes the chosen number of copies on to the next form.
    pub fn copies_field(&self) -> Option<(&'static str, String)> {
        self.factors.map(|(min, max)| (COPIES, factors_value(min, max)))
    }
}

/// Parses `3`, or `2-3` for a minimum and a maximum.
fn parse_factors(text: &str) -> Option<(i32, i32)> {
    if text == EVERYWHERE {
        return Some((-1, -1));
    }
    let (min, max) = text.split_once('-').unwrap_or((text, text));
    let min = min.parse().ok()?;
    let max = max.parse().ok()?;
    (1 <= min && min <= max).then_some((min, max))
}

fn factors_value(min: i32, max: i32) -> String {
    if min == max { min.to_string() } else { format!("{min}-{max}") }
}

/// A drop-down list for the number of copies. `current` is the minimum and the maximum of an existing pin.
pub fn copies_field(current: Option<(i32, i32)>, peers: Option<usize>) -> Html {
    let most = peers.and_then(|peers| i32::try_from(peers).ok()).unwrap_or(MIN_CHOICES).clamp(MIN_CHOICES, MAX_CHOICES);
    let mut choices = vec![(-1, -1)];
    choices.extend((1..=most).map(|copies| (copies, copies)));
    choices.extend((2..=most).map(|copies| (copies - 1, copies)));
    choices.extend(current.filter(|current| !choices.contains(current)));
    let first = (KEEP.to_owned(), "default".to_owned());
    let options = choices.into_iter().map(|(min, max)| (factors_value(min, max), copies(min, max)));
    let options: Vec<(String, String)> = current.is_none().then_some(first).into_iter().chain(options).collect();
    select("Copies", COPIES, &options, &current.map_or(KEEP.to_owned(), |(min, max)| factors_value(min, max)))
}

/// A drop-down list for the expiry. `existing` has the options of the pin that is being changed.
pub fn expiry_field(existing: Option<&types::PinOptions>) -> Html {
    let never = (NEVER.to_owned(), "never".to_owned());
    let keep = (KEEP.to_owned(), "unchanged".to_owned());
    let is_limited = existing.is_some_and(|options| options.expire_at_seconds != 0);
    let times = EXPIRIES.iter().map(|(days, text)| (days.to_string(), (*text).to_owned()));
    let options: Vec<(String, String)> = is_limited.then_some(keep).into_iter().chain([never]).chain(times).collect();
    select("Expires", EXPIRY, &options, if is_limited { KEEP } else { NEVER })
}

pub fn name_field(current: &str) -> Html {
    html! { (input("Name", NAME, &[("value", current), ("maxlength", "1000"), ("autocomplete", "off")])) }
}

pub const PRIVACY_FIELD: &str = "privacy";

pub fn parse_privacy(value: &str) -> Result<Option<Privacy>> {
    match value {
        "" => Ok(None),
        "private" => Ok(Some(Privacy::Private)),
        "public" => Ok(Some(Privacy::Public)),
        _ => Err(Error::invalid("privacy: choose private or public")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_were_not_chosen_keep_their_values() {
        let now = Timestamp::from_seconds(1000);
        assert_eq!(Choices::new("", "", " ", now).unwrap(), Choices::default());
        let choices = Choices::new("2-3", "7", " a b ", now).unwrap();
        assert_eq!(choices.factors, Some((2, 3)));
        assert_eq!((choices.expire_at_seconds, choices.name.as_deref()), (Some(1000 + 7 * DAY_SECONDS), Some("a b")));
        assert_eq!(Choices::new("-1", "never", "", now).unwrap().factors, Some((-1, -1)));
        let cid = pinfold_common::ids::parse_cid("bafkqaaa").unwrap();
        let request = choices.request(&cid).unwrap();
        assert!(request.kept.metadata && !request.kept.name && !request.kept.replication_factor_min);
        for (copies, expires) in [("0", ""), ("3-2", ""), ("x", ""), ("-2", ""), ("", "0"), ("", "soon")] {
            assert!(Choices::new(copies, expires, "", now).is_err(), "{copies} {expires}");
        }
    }

    #[test]
    fn the_current_number_of_copies_is_selected_even_if_it_is_unusual() {
        let markup = copies_field(Some((2, 7)), Some(3)).into_string();
        assert!(markup.contains("<option value=\"2-7\" selected>2 to 7 copies</option>"), "{markup}");
        assert!(copies_field(None, Some(3)).into_string().contains("<option value=\"\" selected>default</option>"));
    }
}
