//! What a user sees of a pin. Contains only pure functions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pinfold_proto::types::Pin;

use crate::model::pin_owner::payer;
use crate::model::privacy::{has_private_request, public_part};
use crate::model::request::{NOBODY, Request, set_labels};
use crate::model::requests::Requests;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Viewer {
    /// Sees all pins as they are stored.
    #[default]
    Anonymous,
    /// Sees all pins, each with the labels of this user's request if there is one.
    User(String),
    /// Sees the pins as if no other user had a request.
    Tenant(String),
    /// Has no login, and sees the pins as if they had no private requests.
    Stranger,
}

impl Viewer {
    pub fn tenant(&self) -> Option<&str> {
        match self {
            Viewer::Tenant(user) => Some(user),
            Viewer::Anonymous | Viewer::User(_) | Viewer::Stranger => None,
        }
    }

    /// Returns `None` if the pin is hidden.
    pub fn sees<'a>(&self, pin: &'a Pin) -> Option<Cow<'a, Pin>> {
        match self {
            Viewer::Tenant(user) => part_of_user(pin, user).map(|part| Cow::Owned(without_history(part))),
            Viewer::User(user) if has_several_labels(pin) => {
                let mut shown = pin.clone();
                show_own_labels(&mut shown, &Requests::of(pin), user);
                Some(Cow::Owned(shown))
            }
            Viewer::Stranger if has_private_request(pin) => public_part(pin.clone()).map(Cow::Owned),
            Viewer::Anonymous | Viewer::User(_) | Viewer::Stranger => Some(Cow::Borrowed(pin)),
        }
    }

    /// Like [`Viewer::sees`], without a copy.
    pub fn show(&self, pin: Pin) -> Option<Pin> {
        match self.sees(&pin)? {
            Cow::Owned(shown) => Some(shown),
            Cow::Borrowed(_) => Some(pin),
        }
    }
}

pub fn has_several_labels(pin: &Pin) -> bool {
    pin.owner_options.iter().any(|entry| entry.labels.is_some())
}

/// The revision also changes with the requests of others.
fn without_history(part: Pin) -> Pin {
    Pin { revision: 0, ..part }
}

fn show_own_labels(pin: &mut Pin, requests: &Requests, user: &str) {
    if let Some(labels) = requests.shown_to(user).map(|own| own.labels.clone()) {
        set_labels(pin, labels);
        requests.record_in(pin);
    }
}

fn part(pin: &Pin, own: Vec<Request>, user: &str) -> Pin {
    let own = Requests(own);
    let mut part = own.part_of(pin);
    if own.0.len() > 1 {
        show_own_labels(&mut part, &own, user);
    }
    part
}

/// Returns a pin with only the requests of one user. `None` if there are none.
pub fn part_of_user(pin: &Pin, user: &str) -> Option<Pin> {
    let is_mentioned =
        pin.owners.iter().any(|owner| payer(owner) == user) || pin.owner_options.iter().any(|entry| entry.user == user);
    if !is_mentioned && !user.is_empty() {
        return None;
    }
    let own: Vec<Request> = Requests::of(pin).of_user(user).cloned().collect();
    (!own.is_empty()).then(|| part(pin, own, user))
}

/// Returns what each user of a pin would see as a tenant. Pin objects whose users are unknown count for the empty name.
pub fn parts_by_user(pin: &Pin) -> BTreeMap<String, Pin> {
    let mut by_user: BTreeMap<String, Vec<Request>> = BTreeMap::new();
    for request in Requests::of(pin).0 {
        let user = if request.is_unattributed() { NOBODY } else { request.owner.payer() };
        by_user.entry(user.to_owned()).or_default().push(request);
    }
    by_user.into_iter().map(|(user, own)| (user.clone(), without_history(part(pin, own, &user)))).collect()
}
