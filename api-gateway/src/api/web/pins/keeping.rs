//! Who keeps a pin, and so what a visitor can achieve by unpinning it.

use maud::{Html, html};
use pinfold_common::model::names::{holder, holding_name, payer, pinned};
use pinfold_common::{Code, Result};
use pinfold_proto::Permission;
use pinfold_proto::types::Pin;

use crate::api::web::Web;
use crate::api::web::publishing::page_of;
use crate::api::web::visitor::Visitor;

#[derive(Default)]
pub struct Keeping {
    /// The names that need the pin as one of their versions. Nobody can unpin it for them.
    names: Vec<String>,
    /// The users behind its other requests.
    users: Vec<String>,
    has_objects: bool,
}

impl Keeping {
    pub async fn of(web: &Web, visitor: &Visitor, pin: &Pin) -> Result<Keeping> {
        let mut keeping = Keeping { has_objects: pin.objects > 0, ..Keeping::default() };
        for owner in &pin.owners {
            let name = match holding_name(owner) {
                Some(label) => match web.operations.name(&visitor.user, label).await {
                    Err(error) if error.code == Code::NotFound => None,
                    name => Some(name?),
                },
                None => None,
            };
            match name.filter(|name| holder(name).user == *owner && pinned(name).any(|cid| **cid == pin.cid)) {
                Some(name) => keeping.names.push(name.name),
                None => keeping.users.push(payer(owner).to_owned()),
            }
        }
        if pin.owners.is_empty() && !keeping.has_objects {
            keeping.users.push(String::new());
        }
        Ok(keeping)
    }

    pub fn is_only_version(&self) -> bool {
        !self.names.is_empty() && self.users.is_empty() && !self.has_objects
    }

    pub fn allows_unpin(&self, visitor: &Visitor) -> bool {
        self.users.iter().any(|user| visitor.may(Permission::Admin) || user == visitor.user.name())
    }

    pub fn note(&self) -> Html {
        html! {
            @for name in &self.names {
                p { "This is a version of " a href=(page_of(name)) { (name) } ", and stays as long as that name keeps it." }
            }
        }
    }

    /// An administrator also unpins it for other users, but neither for names nor for clients of the Pinning Service API.
    pub fn consequence_of_removal(&self, visitor: &Visitor) -> &'static str {
        let is_shared = self.users.iter().any(|user| user != visitor.user.name());
        match (is_shared, visitor.may(Permission::Admin)) {
            _ if !self.names.is_empty() => "The peers keep their copies, because a name needs the content.",
            _ if self.has_objects => {
                "The peers keep their copies, because the content is also pinned with the Pinning Service API."
            }
            (true, false) => "The peers keep their copies, because other users have pinned the content too.",
            (true, true) => {
                "The peers remove their copies, even though other users have pinned the content too. You can restore the \
                 pin until they have deleted the content."
            }
            (false, _) => "The peers remove their copies. You can restore the pin until they have deleted the content.",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::User;

    #[test]
    fn an_administrator_is_told_what_an_unpin_does_to_others() {
        let visitor = Visitor { user: User::Anyone, form_token: String::new(), host: String::new() };
        let of = |users: &[&str], names: &[&str], has_objects| {
            let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
            Keeping { users: owned(users), names: owned(names), has_objects }
        };
        let says = |keeping: Keeping, start| keeping.consequence_of_removal(&visitor).starts_with(start);
        assert!(says(of(&[""], &[], false), "The peers remove their copies."));
        assert!(says(of(&["ann", "bob"], &[], false), "The peers remove their copies, even though other users"));
        assert!(says(of(&["ann"], &[], true), "The peers keep their copies"));
        assert!(says(of(&["ann"], &["blog"], false), "The peers keep their copies"));
        assert!(!of(&[], &["blog"], false).allows_unpin(&visitor));
    }
}
