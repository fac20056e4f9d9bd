//! The frame of all pages: head, navigation and messages.

use maud::{DOCTYPE, Html, html};
use pinfold_common::{Code, Error};
use pinfold_proto::Permission;

use super::assets::{ICON, SCRIPT, STYLE};
use super::controls::{self, token};
use super::routes::ROOT;
use super::text::sentence;
use super::visitor::Visitor;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Overview,
    Pins,
    Names,
    Peers,
    Space,
    Activity,
    Access,
    /// A page that is not in the navigation.
    Other,
}

/// The sections in the navigation, with their paths below [`ROOT`].
const SECTIONS: [(Section, &str, &str); 7] = [
    (Section::Overview, "", "Overview"),
    (Section::Pins, "pins", "Pins"),
    (Section::Names, "names", "Names"),
    (Section::Peers, "peers", "Peers"),
    (Section::Space, "space", "Space"),
    (Section::Activity, "activity", "Activity"),
    (Section::Access, "access", "Access"),
];

/// When the content of an open page may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    Never,
    /// When a pin or its status changes.
    WithPins,
    /// At any time.
    Always,
}

/// What a page shows.
pub struct Content {
    pub title: String,
    pub section: Section,
    pub pace: Pace,
    pub markup: Html,
}

/// Messages about completed actions. After an action, the browser is redirected to a page whose address names the
/// message. Reloading that page does not repeat the action.
const NOTICES: [(&str, &str); 33] = [
    ("files-added", "The files are stored."),
    ("folder-made", "The folder has been made."),
    ("files-moved", "Moved."),
    ("renamed", "Renamed."),
    ("files-deleted", "Deleted. Earlier versions keep what they had."),
    ("brought-back", "Brought back."),
    ("pruned", "The earlier versions have been removed."),
    ("published", "Published. The name points to the new version."),
    ("publishing", "The name moves when the new version has enough complete copies."),
    ("links-ended", "All your download links and upload links have ended."),
    ("name-removed", "The name has been removed, and its versions are unpinned."),
    ("restored", "The pin is back. The peers now check their copies."),
    ("cancelled", "The upload is cancelled, and no longer counts towards a quota."),
    ("added", "Added. The content is stored and pinned."),
    ("pinned", "Pinned. The peers now fetch the content."),
    ("changed", "Changed."),
    ("retried", "The failed attempts are being repeated."),
    ("unpinned", "Unpinned. The peers now remove the copies that are no longer needed."),
    ("draining", "The peer gets no new pins, and its pins move to other peers."),
    ("kept", "The peer stays, and gets new pins again."),
    ("removing", "The removal has begun. It is complete when other peers have copied the pins."),
    ("removed", "The peer has been removed."),
    ("rebalancing", "Pins are moving from the fullest peers to the emptiest ones."),
    ("stopped", "Stopped. Copies that are already being made will be completed."),
    ("paused", "Paused. Nothing is copied until you resume."),
    ("resumed", "Resumed."),
    ("approving", "Approved. It takes a while to remove all of these copies."),
    ("approved", "Approved. The peers now remove these copies."),
    ("user-added", "The user can log in."),
    ("user-removed", "The user and their tokens can no longer log in. Their pins stay."),
    ("password", "The password has been changed. All sessions of this user have ended."),
    ("revoked", "The token no longer works."),
    ("first-user", "From now on, every request needs a password or a token."),
];

/// Returns the message with this name.
pub fn notice(name: &str) -> Option<&'static str> {
    NOTICES.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
}

pub fn document(visitor: &Visitor, content: &Content, notice: Option<&str>) -> Html {
    let is_live = content.pace != Pace::Never;
    frame(
        &content.title,
        &html! {
            (header(visitor, content.section))
            main id="content" tabindex="-1" {
                @if let Some(notice) = notice { p.notice role="status" { (notice) } }
                // Screen readers announce the warning only if the element around it exists before the warning appears.
                div role="status" {
                    p.notice.bad id="offline" hidden { "No connection to this peer. What you see may be outdated." }
                }
                div id="live" data-live[is_live] { (content.markup) }
            }
        },
    )
}

/// A page without navigation, for visitors who have not logged in.
pub fn plain(title: &str, markup: &Html) -> Html {
    frame(title, &html! { main.narrow id="content" tabindex="-1" { (markup) } })
}

fn frame(title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Pinfold" }
                link rel="icon" type="image/svg+xml" href=(ICON.url());
                link rel="stylesheet" href=(STYLE.url());
                script src=(SCRIPT.url()) defer {}
            }
            body { a.skip href="#content" { "Skip to the content" } (body) }
        }
    }
}

fn header(visitor: &Visitor, section: Section) -> Html {
    let is_open =
        |section| !visitor.is_tenant() || ![Section::Overview, Section::Peers, Section::Activity].contains(&section);
    html! {
        header {
            a.brand href=(ROOT) { img src=(ICON.url()) alt="" width="22" height="22"; "Pinfold" }
            nav aria-label="Main" {
                @for (known, path, name) in SECTIONS.into_iter().filter(|(known, ..)| is_open(*known)) {
                    a href={ (ROOT) (path) } aria-current=[(known == section).then_some("page")] { (name) }
                }
            }
            form.find role="search" action={ (ROOT) "pins" } {
                input type="search" name="q" aria-label="Find a pin by name, CID or metadata" placeholder="Find a pin"
                    aria-keyshortcuts="/" data-shortcut="/";
            }
            @if visitor.may(Permission::Pin) { a.button.primary href={ (ROOT) "add" } { "Add" } }
            @if !visitor.user.name().is_empty() {
                form.who method="post" action={ (ROOT) "logout" } {
                    (token(visitor))
                    button.quiet title={ "Logged in as " (visitor.user.name()) } { "Log out" }
                }
            }
        }
    }
}

/// Describes why a request failed.
pub fn problem(error: &Error) -> Html {
    let title = match error.code {
        Code::OutcomeUnknown => "The outcome is unknown",
        Code::Unavailable | Code::UnknownMember | Code::Exhausted => "Temporarily unavailable",
        Code::PermissionDenied | Code::Unauthenticated => "Not allowed",
        Code::NotFound => "Not found",
        Code::InvalidArgument
        | Code::Rejected
        | Code::NotEnoughPeers
        | Code::Removed
        | Code::StorageFull
        | Code::OverQuota
        | Code::Incompatible
        | Code::Internal => "The request failed",
    };
    let advice = match error.code {
        Code::OutcomeUnknown => "The change may still take effect. Before you try again, check whether it did.",
        Code::Unavailable | Code::UnknownMember | Code::Exhausted if error.message.contains("try again") => {
            "Nothing was changed."
        }
        Code::Unavailable | Code::UnknownMember | Code::Exhausted => "Nothing was changed. Try again in a moment.",
        Code::InvalidArgument | Code::Rejected | Code::NotEnoughPeers => {
            "To correct your input, go back in the browser."
        }
        Code::PermissionDenied
        | Code::Unauthenticated
        | Code::NotFound
        | Code::Removed
        | Code::StorageFull
        | Code::OverQuota
        | Code::Incompatible
        | Code::Internal => "",
    };
    html! {
        h1 { (title) }
        p.lead id="problem" { (sentence(&error.message)) }
        @if !advice.is_empty() { p { (advice) } }
    }
}

/// The page for visitors from other machines while the cluster has no users. Only people on the machine of a peer can
/// add the first user.
pub fn no_users() -> Html {
    plain(
        "No users",
        &html! {
            section.card {
                h1 { img src=(ICON.url()) alt="" width="28" height="28"; "Pinfold" }
                p { "The cluster has no users yet, so you can open this page only on the machine where the peer runs." }
                p {
                    "To add the first user, run " code { "ctl user add <name>" }
                    " on that machine. Then reload this page."
                }
            }
        },
    )
}

pub fn login(form_token: &str, next: &str, error: Option<&str>) -> Html {
    plain(
        "Log in",
        &html! {
            section.card {
                h1 { img src=(ICON.url()) alt="" width="28" height="28"; "Pinfold" }
                @if let Some(error) = error { p.notice.bad role="alert" { (sentence(error)) } }
                form.fields method="post" action={ (ROOT) "login" } {
                    input type="hidden" name="token" value=(form_token);
                    input type="hidden" name="next" value=(next);
                    (controls::input("User", "name", &[("autocomplete", "username")]))
                    (controls::input("Password", "password",
                        &[("type", "password"), ("autocomplete", "current-password"), ("required", "")]))
                    button.primary { "Log in" }
                    small { "To log in with a token, leave the user empty, and enter the token as the password." }
                }
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_says_only_once_to_try_again() {
        for message in ["the peer is starting", "the peer is starting; try again"] {
            let page = problem(&Error::unavailable(message)).into_string();
            assert_eq!(page.to_lowercase().matches("try again").count(), 1, "{page}");
            assert!(page.contains("Nothing was changed."), "{page}");
        }
    }
}
