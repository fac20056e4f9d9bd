//! The web page of the cluster, below `/ui/`. The server renders complete pages, and all changes are made with HTML
//! forms, so everything important works without scripts. See `docs/guides/getting-started.md#use-the-web-page`.
//!
//! To add a page, add it to [`routes`] and to [`Web::render`]. [`live`] keeps open pages up to date.

mod access;
mod activity;
mod add;
mod assets;
mod choices;
mod controls;
mod cookies;
mod disks;
mod downloads;
mod files;
mod folders;
mod layout;
mod live;
mod names;
mod observed;
mod overview;
mod paths;
mod peer;
mod peers;
mod picture;
mod pins;
mod privacy;
mod progress;
mod publishing;
mod remarks;
mod respond;
mod routes;
mod survival;
mod text;
mod usage;
mod visitor;

use std::sync::Arc;

use axum::body::Body;
use http::header::{ACCEPT, ALLOW, REFRESH, SET_COOKIE};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use pinfold_common::query::{Plus, Query, unescape};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, Error, Result};
use pinfold_http::Forwarded;
use pinfold_proto::Permission;

use self::cookies::{Cookies, Security};
use self::layout::{Content, Pace, Section, document, notice, problem};
use self::observed::Observed;
use self::respond::Answer;
use self::routes::{Action, Page, ROOT};
use self::visitor::{Visitor, check_form, host_of};
use super::pipeline::ResponseCounters;
use super::revocation::{revocable_request, revocable_response};
use crate::auth::{AccessControl, Denied, Presented, Refusal, User};
use crate::config::Config;
use crate::operations::Operations;

/// Maximum size of a form without files. It may name all entries on the page of a folder.
const MAX_FORM_BYTES: usize = 256 * 1024;
const LOGIN: &str = "/ui/login";
/// Path of the stream with the updates of an open page.
const LIVE: &str = "/ui/live";

pub struct Web {
    operations: Operations,
    access_control: Arc<AccessControl>,
    observed: Observed,
    security: Security,
    /// Configured headers that are added to responses.
    headers: Vec<(HeaderName, HeaderValue)>,
    responses: ResponseCounters,
    shutdown: Shutdown,
}

/// Whether a request is for the web page, and not for the REST API on the same port. Only browsers request `/` as HTML.
pub fn is_for_web_page<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    let accepts_html = || {
        let accepted = request.headers().get_all(ACCEPT).iter();
        accepted.filter_map(|value| value.to_str().ok()).any(|value| value.contains("text/html"))
    };
    path.starts_with(ROOT) || path == "/ui" || path == "/" && request.method() == Method::GET && accepts_html()
}

impl Web {
    pub fn new(config: &Config, operations: Operations, access_control: Arc<AccessControl>, shutdown: Shutdown) -> Web {
        let security = if config.rest.tls.is_some() { Security::Tls } else { Security::None };
        Web {
            operations,
            access_control,
            observed: Observed::default(),
            security,
            headers: config.rest.headers.clone(),
            responses: ResponseCounters::new("web"),
            shutdown,
        }
    }

    pub async fn answer(self: &Arc<Web>, request: Request<Body>) -> Answer {
        let (parts, body) = request.into_parts();
        let head = Request::from_parts(parts, ());
        let path = unescape(head.uri().path(), Plus::IsPlus).unwrap_or_default().into_owned();
        let cookies = Cookies::read(head.headers());
        let asset = assets::find(&path);
        let is_page = asset.is_none();
        let mut answer = match asset {
            Some(asset) => asset,
            None if !path.starts_with(ROOT) => respond::redirect(ROOT),
            None => self.routed(&head, &path, body, &cookies).await,
        };
        respond::protect(&mut answer);
        // Caches may store assets, so the response to a request for an asset must not set a cookie.
        if is_page && let Some(cookie) = cookies.new_visit(self.security(&head)) {
            answer.headers_mut().append(SET_COOKIE, cookie);
        }
        for (name, value) in &self.headers {
            answer.headers_mut().append(name.clone(), value.clone());
        }
        self.responses.count(answer.status());
        answer
    }

    fn security(&self, head: &Request<()>) -> Security {
        let is_https = head.extensions().get::<Forwarded>().is_some_and(|forwarded| forwarded.is_https);
        if is_https { Security::Tls } else { self.security }
    }

    /// The scheme and the host with which the browser has reached the page.
    fn origin(&self, head: &Request<()>) -> String {
        let header = |name| head.headers().get(name).and_then(|value| value.to_str().ok());
        let scheme = if self.security(head) == Security::Tls { "https" } else { "http" };
        let host = head.uri().authority().map(|authority| authority.as_str()).or(header("host")).unwrap_or_default();
        header("origin")
            .filter(|origin| origin.contains("://"))
            .map_or_else(|| format!("{scheme}://{host}"), str::to_owned)
    }

    async fn routed(self: &Arc<Web>, head: &Request<()>, path: &str, body: Body, cookies: &Cookies) -> Answer {
        let form_token = cookies.form_token();
        if path == LOGIN && head.method() == Method::POST {
            return self.handle_login(head, body, &form_token).await;
        }
        let presented = cookies.session.as_deref().map(Presented::token).ok_or(Denied::NothingSent);
        let user = match self.access_control.admit_page(head, presented).await {
            Ok(user) => user,
            Err(refusal) => return self.refuse(head, path, &form_token, refusal),
        };
        let visitor = Visitor { user, form_token, host: host_of(head) };
        let revoked = || self.access_control.revocation(&visitor.user);
        let outcome = match *head.method() {
            Method::GET | Method::HEAD if path.starts_with(routes::FILES) => {
                downloads::serve_file(self, &visitor, &head.clone().into_parts().0).await
            }
            Method::GET | Method::HEAD => self.show(&visitor, path, head.uri().query().unwrap_or_default()).await,
            Method::POST => self.act(&visitor, head, path, revocable_request(body, head.extensions(), revoked())).await,
            _ => return wrong_method(&visitor),
        };
        match outcome {
            Ok(answer) => answer.map(|body| revocable_response(body, revoked())),
            Err(error) => {
                tracing::debug!(method = %head.method(), path, %error, "request failed");
                error_page(&visitor, &error)
            }
        }
    }

    async fn show(self: &Arc<Web>, visitor: &Visitor, path: &str, query: &str) -> Result<Answer> {
        let query = Query::parse(Some(query));
        visitor.user.require_own(Permission::Read)?;
        match path {
            LIVE => return live::follow(self.clone(), visitor.clone(), query.get("page")),
            LOGIN => return Ok(respond::redirect(ROOT)),
            _ => {}
        }
        let page = routes::page(path).ok_or_else(|| Error::not_found("there is no such page"))?;
        if page == Page::Overview && visitor.is_tenant() {
            return Ok(respond::redirect(&format!("{ROOT}pins")));
        }
        if page == Page::Pins
            && let Some(cid) = pins::Search::parse(&query)?.cid()
        {
            return Ok(respond::redirect(&format!("{ROOT}pins/{cid}")));
        }
        let content = self.render(visitor, page, &query).await?;
        Ok(respond::html(StatusCode::OK, document(visitor, &content, notice(query.get("done")))))
    }

    /// Renders the content of a page.
    async fn render(&self, visitor: &Visitor, page: Page<'_>, query: &Query<'_>) -> Result<Content> {
        match page {
            Page::Overview => overview::show(self, visitor).await,
            Page::Pins => pins::show_list(self, visitor, query).await,
            Page::Pin { cid } => pins::show_pin(self, visitor, cid).await,
            Page::Files { cid } => files::show(self, visitor, cid, query).await,
            Page::Changes { cid } => files::show_changes(self, visitor, cid, query).await,
            Page::Unpin { cid } => pins::show_removal(self, visitor, cid).await,
            Page::ChangeMany => pins::show_many(self, visitor, query).await,
            Page::Removed => pins::show_removed(self, visitor, query).await,
            Page::Add => add::show(self, visitor),
            Page::Names => names::show_list(self, visitor).await,
            Page::Name { name } => names::show(self, visitor, name).await,
            Page::Folder { name } => folders::show(self, visitor, name, query).await,
            Page::Entry { name } => folders::show_entry(self, visitor, name, query).await,
            Page::Warnings { name } => publishing::show_warnings(self, visitor, name).await,
            Page::Peers => peers::show(self, visitor).await,
            Page::Peer { peer } => peer::show(self, visitor, peer).await,
            Page::RemovePeer { peer } => peer::show_removal(self, visitor, peer),
            Page::Rebalance => peers::show_rebalance(self, visitor).await,
            Page::Space => usage::show(self, visitor).await,
            Page::Activity => activity::show(self, visitor).await,
            Page::Access => access::show(self, visitor),
            Page::User { name } => access::show_user(self, visitor, name),
        }
    }

    /// Carries out the action of a form.
    async fn act(self: &Arc<Web>, visitor: &Visitor, head: &Request<()>, path: &str, body: Body) -> Result<Answer> {
        let action = routes::action(path).ok_or_else(|| Error::not_found("there is no such form"))?;
        if action == Action::Upload {
            return add::upload(self, visitor, head.headers(), body).await;
        }
        if let Action::Publish { name } = action {
            return publishing::upload(self, visitor, name, head.headers(), body).await;
        }
        if let Action::UploadFiles { name } = action {
            return folders::upload(self, visitor, name, head, body).await;
        }
        let text = read_form(body).await?;
        let form = Query::parse(Some(&text));
        visitor.check_form(form.get("token"))?;
        let page = |content: Content| respond::html(StatusCode::OK, document(visitor, &content, None));
        match action {
            Action::LogOut => Ok(self.log_out(head, &visitor.user).await),
            // Uploads are handled at the start of this function, because they contain files.
            Action::Upload | Action::Publish { .. } | Action::UploadFiles { .. } => {
                Err(Error::internal("an upload was handled like a form without files"))
            }
            Action::Pin => pins::pin_content(self, visitor, &form).await,
            Action::ChangePin { cid } => pins::change(self, visitor, cid, &form).await,
            Action::RetryPin { cid } => pins::retry(self, visitor, cid).await,
            Action::Unpin { cid } => pins::unpin(self, visitor, cid).await,
            Action::Restore { cid } => pins::restore(self, visitor, cid, &form).await,
            Action::ChangeMany => pins::change_many(self, visitor, &form),
            Action::DrainPeer { peer } => peer::drain(self, visitor, peer, peer::Service::End).await,
            Action::KeepPeer { peer } => peer::drain(self, visitor, peer, peer::Service::Continue).await,
            Action::RemovePeer { peer } => peer::remove(self, visitor, peer, &form).await,
            Action::SetPinPrivacy { cid } => privacy::set_of_pin(self, visitor, cid, &form).await.map(page),
            Action::SetNamePrivacy { name } => privacy::set_of_name(self, visitor, name, &form).await.map(page),
            Action::CreateLink => downloads::create_link(self, visitor, &self.origin(head), &form).await.map(page),
            Action::EndLinks => downloads::end_links(self, visitor).await,
            Action::CreateName => names::create(self, visitor, &form).await,
            Action::CreateFolderName => folders::create(self, visitor, &form).await,
            Action::ChangeFiles { name } => folders::change(self, visitor, name, &form).await,
            Action::PruneName { name } => names::prune(self, visitor, name, &form).await,
            Action::Rollback { name } => publishing::roll_back(self, visitor, name, &form).await,
            Action::Promote { name } => publishing::promote(self, visitor, name, &form).await,
            Action::SetSite { name } => publishing::set_site(self, visitor, name, &form).await,
            Action::ApproveList { name } => names::approve(self, visitor, name, &form).await,
            Action::RemoveName { name } => names::remove(self, visitor, name, &form).await,
            Action::Invite => peers::invite(self, visitor).await.map(page),
            Action::Rebalance => peers::rebalance(self, visitor, &form).await,
            Action::Repairs => activity::change_repairs(self, visitor, &form).await,
            Action::Approve => activity::approve(self, visitor, &form).await,
            Action::CancelUpload { id } => usage::cancel_upload(self, visitor, id).await,
            Action::AddUser => access::add_user(self, visitor, head, &form).await,
            Action::ChangeOwnPassword => access::change_own_password(self, visitor, head, &form).await,
            Action::SetPassword { name } => access::set_password(self, visitor, name, &form).await,
            Action::SetAccess { name } => access::set_access(self, visitor, name, &form).await,
            Action::RemoveUser { name } => access::remove_user(self, visitor, name).await,
            Action::CreateToken => access::create_token(self, visitor, &form).await.map(page),
            Action::RevokeToken { id } => access::revoke_token(self, visitor, id).await,
        }
    }

    async fn handle_login(&self, head: &Request<()>, body: Body, form_token: &str) -> Answer {
        let text = match read_form(body).await {
            Ok(text) => text,
            Err(error) => return login_page(form_token, ROOT, Some(&error)),
        };
        let form = Query::parse(Some(&text));
        let next = Some(form.get("next")).filter(|next| next.starts_with(ROOT)).unwrap_or(ROOT);
        if let Err(error) = check_form(form_token, form.get("token")) {
            return login_page(form_token, next, Some(&error));
        }
        let name = form.get("name").trim().to_owned();
        let password = form.get("password").to_owned();
        self.log_in(head, name, password, next).await.unwrap_or_else(|error| login_page(form_token, next, Some(&error)))
    }

    /// Checks a password, creates a session, and redirects the browser to the page `next`. If `user` is empty,
    /// `password` must be a token. The cookie then contains this token, and no session is created.
    async fn log_in(&self, head: &Request<()>, user: String, password: String, next: &str) -> Result<Answer> {
        let session = if user.is_empty() {
            self.admit(head, Presented::token(password.trim())).await?;
            password.trim().to_owned()
        } else {
            let admitted = self.admit(head, Presented::Password { user, password }).await?;
            self.operations.prepare_sessions(&admitted).await?;
            self.access_control.credentials.session_token(&admitted)?.unwrap_or_default()
        };
        let mut answer = respond::redirect(next);
        if let Some(cookie) = cookies::session(&session, self.security(head)) {
            answer.headers_mut().append(SET_COOKIE, cookie);
        }
        Ok(answer)
    }

    /// Checks the credentials in a form.
    async fn admit(&self, head: &Request<()>, presented: Presented<'_>) -> Result<User> {
        self.access_control.admit_page(head, Ok(presented)).await.map_err(|refusal| match refusal {
            Refusal::Denied(Denied::BadPassword) => Error::new(Code::Unauthenticated, "wrong name or password"),
            Refusal::Denied(Denied::BadToken) => {
                Error::new(Code::Unauthenticated, "enter a user name, or a valid token")
            }
            Refusal::Denied(_) | Refusal::Browser(_) => refusal.into(),
        })
    }

    /// Ends the session. Removes the cookie from the browser even if the session cannot be ended.
    async fn log_out(&self, head: &Request<()>, user: &User) -> Answer {
        let mut answer = match self.operations.log_out(user).await {
            Ok(()) => respond::redirect(ROOT),
            Err(error) => {
                let error =
                    error.context("this browser is logged out, but a copy of its cookie stays valid for up to a day");
                respond::html(status_of(&error), layout::plain("Error", &problem(&error)))
            }
        };
        if let Some(cookie) = cookies::session("", self.security(head)) {
            answer.headers_mut().append(SET_COOKIE, cookie);
        }
        answer
    }

    /// Answers a refused request: with the login page if credentials are missing or wrong, and otherwise with an error.
    fn refuse(&self, head: &Request<()>, path: &str, form_token: &str, refusal: Refusal) -> Answer {
        let is_login_needed = match refusal {
            Refusal::Denied(Denied::NothingSent | Denied::BadPassword | Denied::BadToken) => true,
            Refusal::Denied(Denied::Suspended | Denied::Ambiguous | Denied::TooManyAttempts(_) | Denied::TryAgain)
            | Refusal::Browser(_) => false,
        };
        if !is_login_needed {
            let is_starting = refusal == Refusal::Denied(Denied::TryAgain);
            let error = Error::from(refusal);
            let mut answer = respond::html(status_of(&error), layout::plain("Error", &problem(&error)));
            if is_starting && head.method() == Method::GET {
                // The peer has just started, and does not know the users yet. The browser opens the page again after
                // this number of seconds.
                answer.headers_mut().insert(REFRESH, HeaderValue::from_static("2"));
            }
            return answer;
        }
        if !self.access_control.credentials.has_users() {
            return respond::html(StatusCode::UNAUTHORIZED, layout::no_users());
        }
        let is_page = head.method() == Method::GET && path != LIVE;
        let address = head.uri().path_and_query().filter(|_| is_page).map_or(ROOT, |address| address.as_str());
        login_page(form_token, address, None)
    }
}

async fn read_form(body: Body) -> Result<String> {
    let unreadable = |_| Error::invalid(format!("the form is incomplete, or has more than {MAX_FORM_BYTES} bytes"));
    let bytes = axum::body::to_bytes(body, MAX_FORM_BYTES).await.map_err(unreadable)?;
    String::from_utf8(bytes.into()).map_err(|_| Error::invalid("the form is not in UTF-8"))
}

fn status_of(error: &Error) -> StatusCode {
    match error.code {
        Code::Rejected => StatusCode::CONFLICT,
        code => StatusCode::from_u16(code.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

fn error_page(visitor: &Visitor, error: &Error) -> Answer {
    let section = Section::Other;
    let pace = Pace::Never;
    let content = Content { title: "Error".to_owned(), section, pace, markup: problem(error) };
    respond::html(status_of(error), document(visitor, &content, None))
}

fn wrong_method(visitor: &Visitor) -> Answer {
    let mut answer = error_page(visitor, &Error::invalid("only the methods GET and POST are allowed here"));
    *answer.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, POST"));
    answer
}

fn login_page(form_token: &str, next: &str, error: Option<&Error>) -> Answer {
    let status = error.map_or(StatusCode::UNAUTHORIZED, status_of);
    respond::html(status, layout::login(form_token, next, error.map(|error| error.message.as_str())))
}
