//! Users and tokens.

use http::Request;
use maud::{Html, html};
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::AddUserRequest;
use pinfold_proto::types::{self, Role};

use super::Web;
use super::controls::{button, button_for, input, select, token};
use super::layout::{Content, Pace, Section};
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::text::time;
use super::visitor::Visitor;
use crate::api::web::downloads;
use crate::auth::{Denied, Presented, Refusal};

const DAY_SECONDS: i64 = 24 * 3600;
/// The lifetimes that users can choose for a new token: the number of days, and the label.
const TOKEN_DAYS: [(&str, &str); 4] =
    [("7", "in a week"), ("30", "in 30 days"), ("90", "in 90 days"), ("365", "in a year")];
const DEFAULT_TOKEN_DAYS: &str = "90";
const NEW_PASSWORD: [(&str, &str); 4] =
    [("type", "password"), ("autocomplete", "new-password"), ("minlength", "8"), ("required", "")];
/// The roles that forms offer: the name, and what users with this role may do.
const ROLES: [(Role, &str, &str); 4] = [
    (Role::Read, "read", "see everything"),
    (Role::Pin, "pin", "add and pin"),
    (Role::Tenant, "tenant", "add and pin, and see only their own pins"),
    (Role::Admin, "admin", "do everything"),
];

fn parse_role(text: &str) -> Result<Role> {
    let found = ROLES.iter().find(|(_, name, _)| *name == text).map(|(role, ..)| *role);
    found.ok_or_else(|| Error::invalid("role: not one of the choices"))
}

/// What users with a role may do.
fn rights(role: Role) -> &'static str {
    ROLES.iter().find(|(known, ..)| *known == role).map_or("do nothing", |(.., rights)| *rights)
}

fn role_field(current: Role) -> Html {
    let options = ROLES.map(|(_, name, rights)| (name.to_owned(), rights.to_owned()));
    let current = ROLES.iter().find(|(known, ..)| *known == current).map_or("", |(_, name, _)| name);
    select("Permissions", "role", &options, current)
}

/// The roles that users can give to their own tokens.
fn own_role_field(visitor: &Visitor) -> Html {
    let mut options = vec![("read".to_owned(), "read".to_owned())];
    if visitor.may(Permission::Pin) {
        options.insert(0, ("pin".to_owned(), rights(Role::Pin).to_owned()));
    }
    select("Permissions", "role", &options, &options[0].0)
}

pub fn show(web: &Web, visitor: &Visitor) -> Result<Content> {
    let markup = html! {
        h1 { "Access" }
        @if visitor.user.name().is_empty() {
            (first_user(visitor))
        } @else {
            p.lead { "You are logged in as " strong { (visitor.user.name()) } "." }
            @if visitor.may(Permission::Admin) {
                @let users = web.operations.users(&visitor.user)?;
                div.columns {
                    div { (user_list(visitor, &users)) (own_password(visitor)) }
                    (token_list(web, visitor, &users)?)
                }
            } @else if visitor.user.require_admin_or_person().is_ok() {
                div.columns { (own_password(visitor)) (token_list(web, visitor, &[])?) }
            } @else {
                (own_password(visitor))
            }
        }
        @if visitor.may(Permission::Pin) { div.actions { (downloads::end_links_button(visitor)) } }
    };
    Ok(Content { title: "Access".to_owned(), section: Section::Access, pace: Pace::Never, markup })
}

fn first_user(visitor: &Visitor) -> Html {
    html! {
        p.lead { "The cluster has no users yet, so everyone on this machine has full access." }
        section.card {
            h2 { "Add the first user" }
            p {
                "The first user is an administrator. From then on, every request to every peer needs a password or a \
                 token. This includes requests from programs that already use the API."
            }
            form.fields method="post" action={ (ROOT) "access/users" } {
                (token(visitor))
                (input("Name", "name", &[("autocomplete", "username"), ("required", "")]))
                (input("Password, at least 8 characters", "password", &NEW_PASSWORD))
                div.actions { button.primary { "Add and log in" } }
            }
        }
    }
}

fn user_list(visitor: &Visitor, users: &[types::User]) -> Html {
    html! {
        section.card aria-labelledby="users" {
            h2 id="users" { "Users" }
            ul.rows {
                @for user in users {
                    li {
                        a href={ (ROOT) "access/users/" (user.name) } { (user.name) }
                        small { @if user.suspended { "suspended" } @else { "may " (rights(user.role())) } }
                    }
                }
            }
            details {
                summary { "Add a user" }
                form.fields method="post" action={ (ROOT) "access/users" } {
                    (token(visitor))
                    (input("Name", "name", &[("autocomplete", "off"), ("required", "")]))
                    (input("Password, at least 8 characters", "password", &NEW_PASSWORD))
                    (role_field(Role::Pin))
                    div.actions { button.primary { "Add user" } }
                }
            }
        }
    }
}

/// `users` are those for whom the visitor may create tokens; empty if only for the visitor.
fn token_list(web: &Web, visitor: &Visitor, users: &[types::User]) -> Result<Html> {
    let now = Timestamp::now();
    let tokens = web.operations.tokens(&visitor.user)?;
    let owners: Vec<(String, String)> = users.iter().map(|user| (user.name.clone(), user.name.clone())).collect();
    let days = TOKEN_DAYS.map(|(days, text)| (days.to_owned(), text.to_owned()));
    Ok(html! {
        section.card aria-labelledby="tokens" {
            h2 id="tokens" { "Tokens" }
            p.soft { "Use tokens for programs, and for displays that always show the cluster." }
            ul.rows {
                @for listed in &tokens {
                    @let name = if listed.name.is_empty() { &listed.id } else { &listed.name };
                    @let path = format!("{ROOT}access/tokens/{}/revoke", listed.id);
                    li {
                        span {
                            strong { (name) } " "
                            small {
                                "of " (listed.owner) ", may "
                                @if !listed.names.is_empty() { "publish " (listed.names.join(", ")) }
                                @else if listed.role() == Role::Read { "read" }
                                @else { (rights(listed.role())) }
                                ", "
                                @if listed.expire_at_seconds == 0 { "never expires" }
                                @else { "expires " (time(Timestamp::from_seconds(listed.expire_at_seconds), now)) }
                            }
                        }
                        (button_for(visitor, &path, "Revoke", name, "danger", &[]))
                    }
                }
            }
            details {
                summary { "Create a token" }
                form.fields method="post" action={ (ROOT) "access/tokens" } {
                    (token(visitor))
                    (input("What it is for", "name", &[("autocomplete", "off"), ("required", "")]))
                    @if users.is_empty() {
                        (own_role_field(visitor))
                    } @else {
                        (select("On behalf of", "owner", &owners, visitor.user.name()))
                        (role_field(Role::Pin))
                    }
                    @if visitor.may(Permission::Pin) {
                        (input("Only publish these names (optional)", "names", &[("autocomplete", "off")]))
                    }
                    (select("Expires", "days", &days, DEFAULT_TOKEN_DAYS))
                    div.actions { button.primary { "Create" } }
                }
            }
        }
    })
}

fn own_password(visitor: &Visitor) -> Html {
    html! {
        section.card aria-labelledby="password" {
            h2 id="password" { "Your password" }
            form.fields method="post" action={ (ROOT) "access/password" } {
                (token(visitor))
                (input("Current password", "current",
                    &[("type", "password"), ("autocomplete", "current-password"), ("required", "")]))
                (input("New password, at least 8 characters", "password", &NEW_PASSWORD))
                div.actions { button { "Change" } }
            }
        }
    }
}

/// Changes or removes one user.
pub fn show_user(web: &Web, visitor: &Visitor, name: &str) -> Result<Content> {
    let users = web.operations.users(&visitor.user)?;
    let user = users.iter().find(|user| user.name == name);
    let user = user.ok_or_else(|| Error::not_found(format!("there is no user {name:?}")))?;
    let path = format!("{ROOT}access/users/{name}");
    let markup = html! {
        h1 { (name) }
        p.lead {
            "May " (rights(user.role()))
            @if let Some(at) = user.created { " · added " (time(at.into(), Timestamp::now())) }
        }
        @if user.suspended { p.notice.bad { "Suspended: the password and the tokens are refused. The pins stay." } }
        div.columns {
            section.card aria-labelledby="access" {
                h2 id="access" { "Access" }
                form.fields method="post" action={ (path) "/access" } {
                    (token(visitor))
                    (role_field(user.role()))
                    label.check { input type="checkbox" name="suspended" value="true" checked[user.suspended]; "Suspended" }
                    div.actions { button { "Save" } }
                }
            }
            section.card aria-labelledby="password" {
                h2 id="password" { "New password" }
                form.fields method="post" action={ (path) "/password" } {
                    (token(visitor))
                    p { "Replace the password if the user has forgotten it. This ends all sessions of the user." }
                    (input("Password, at least 8 characters", "password", &NEW_PASSWORD))
                    div.actions { button { "Set password" } }
                }
            }
            section.card aria-labelledby="remove" {
                h2 id="remove" { "Remove the user" }
                p { "The user and their tokens lose access to all peers within seconds. Their pins stay." }
                (button(visitor, &format!("{path}/remove"), "Remove", "danger", &[]))
            }
        }
    };
    Ok(Content { title: name.to_owned(), section: Section::Access, pace: Pace::Never, markup })
}

/// Adds a user. The first user is also logged in, because every request needs credentials from then on.
pub async fn add_user(web: &Web, visitor: &Visitor, head: &Request<()>, form: &Query<'_>) -> Result<Answer> {
    let is_first = visitor.user.name().is_empty();
    // The form for the first user has no role, because that user is always an administrator.
    let role = if is_first { Role::Unspecified } else { parse_role(form.get("role"))? };
    let name = form.get("name").trim().to_owned();
    let password = form.get("password").to_owned();
    let request =
        AddUserRequest { name: name.clone(), role: role.into(), password: password.clone(), give_back: false };
    web.operations.add_user(&visitor.user, request).await?;
    if !is_first {
        return Ok(redirect(&format!("{ROOT}access?done=user-added")));
    }
    web.log_in(head, name, password, &format!("{ROOT}access?done=first-user")).await
}

/// Changes the visitor's own password. This requires the current password, so that nobody can take over an account in a
/// browser that was left open.
pub async fn change_own_password(web: &Web, visitor: &Visitor, head: &Request<()>, form: &Query<'_>) -> Result<Answer> {
    let name = visitor.user.name().to_owned();
    let current = Presented::Password { user: name.clone(), password: form.get("current").to_owned() };
    let user = web.access_control.admit_page(head, Ok(current)).await.map_err(|refusal| match refusal {
        Refusal::Denied(Denied::BadPassword) => Error::invalid("the current password is wrong"),
        Refusal::Denied(_) | Refusal::Browser(_) => refusal.into(),
    })?;
    let password = form.get("password").to_owned();
    web.operations.set_password(&user, name.clone(), password.clone()).await?;
    web.log_in(head, name, password, &format!("{ROOT}access?done=password")).await
}

/// Replaces the password of any user.
pub async fn set_password(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    visitor.user.require(Permission::Admin)?;
    web.operations.set_password(&visitor.user, name.to_owned(), form.get("password").to_owned()).await?;
    Ok(redirect(&format!("{ROOT}access?done=password")))
}

pub async fn set_access(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    visitor.user.require(Permission::Admin)?;
    let role = parse_role(form.get("role"))?.into();
    let change = types::AccessChange {
        name: name.to_owned(),
        role,
        suspended: Some(form.is_true("suspended")),
        default_privacy: None,
    };
    web.operations.set_access(&visitor.user, change).await?;
    Ok(redirect(&format!("{ROOT}access/users/{name}?done=changed")))
}

pub async fn remove_user(web: &Web, visitor: &Visitor, name: &str) -> Result<Answer> {
    web.operations.remove_user(&visitor.user, name.to_owned()).await?;
    Ok(redirect(&format!("{ROOT}access?done=user-removed")))
}

/// Creates a token, and shows it once.
pub async fn create_token(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Content> {
    let days = form.get("days");
    let is_known = TOKEN_DAYS.iter().any(|(known, _)| *known == days);
    let days: i64 =
        days.parse().ok().filter(|_| is_known).ok_or_else(|| Error::invalid("days: not one of the choices"))?;
    let new = types::Token {
        name: form.get("name").trim().to_owned(),
        owner: form.get("owner").to_owned(),
        role: parse_role(form.get("role"))?.into(),
        expire_at_seconds: Timestamp::now().seconds + days * DAY_SECONDS,
        names: form.get("names").split([',', ' ']).filter(|name| !name.is_empty()).map(str::to_owned).collect(),
        ..types::Token::default()
    };
    let created = web.operations.create_token(&visitor.user, new).await?.text();
    let markup = html! {
        h1 { "The new token" }
        p.lead { "Copy the token now. The cluster stores only its hash, so it cannot be shown again." }
        pre tabindex="0" { code { (created) } }
        p { "Programs send the token with each request: " code { "Authorization: Bearer <token>" } }
        p { "To log in to this page with the token, leave the user empty, and enter the token as the password." }
        div.actions {
            button type="button" data-copy=(created) hidden { "Copy" }
            a.button href={ (ROOT) "access" } { "Done" }
        }
    };
    Ok(Content { title: "The new token".to_owned(), section: Section::Access, pace: Pace::Never, markup })
}

pub async fn revoke_token(web: &Web, visitor: &Visitor, id: &str) -> Result<Answer> {
    web.operations.revoke_token(&visitor.user, id.to_owned()).await?;
    Ok(redirect(&format!("{ROOT}access?done=revoked")))
}
