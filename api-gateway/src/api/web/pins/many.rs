//! Changes all pins that match a search. First shows a preview, and then the progress.
//!
//! The response is a page that grows while the pins are changed, so memory does not grow with the number of pins. If
//! the browser leaves the page, the change stops.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::StatusCode;
use maud::{Html, html};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::copies;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::FoundPin;
use pinfold_proto::consensus::{UnpinCall, pin_result};
use pinfold_proto::types::{self, PinType};
use tokio::time::{Instant, sleep};

use super::list::{conditions, search_fields, table};
use super::search::{Search, Show};
use crate::api::web::Web;
use crate::api::web::choices::{Choices, copies_field};
use crate::api::web::controls::{confirmation, hidden, require_confirmation, token};
use crate::api::web::layout::{Content, Pace, Section, document};
use crate::api::web::respond::{Answer, streamed_html};
use crate::api::web::routes::ROOT;
use crate::api::web::text::{count, number, sentence};
use crate::api::web::visitor::Visitor;
use crate::auth::User;
use crate::cluster::fanout::Scope;
use crate::operations::{Objects, Operations, SearchPage};

/// Number of pins that are read and changed at once.
const BATCH: u64 = 500;
/// Maximum number of concurrent requests for changes that need one request per pin.
const PARALLEL: usize = 16;
/// Number of pins that the preview reads at once.
const COUNTED_AT_ONCE: u64 = 1000;
/// Maximum time for which the preview counts pins.
const COUNTING_TIME: Duration = Duration::from_millis(300);
/// Maximum number of pins that the preview shows.
const MAX_SHOWN: usize = 10;
/// Maximum number of errors that the result shows.
const MAX_ERRORS: usize = 20;
/// Maximum time for which a request is repeated while the cluster has no leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Name of the form field with the number of pins in the preview.
const PREVIEWED: &str = "previewed";
/// Marks the place in the page where the progress appears.
const PROGRESS: &str = "<!-- progress -->";

#[derive(Clone, Debug, PartialEq)]
enum Change {
    Unpin,
    Retry,
    Copies(Choices),
}

impl Change {
    /// Parses the field `change`. Returns `None` if the user has not chosen a change yet.
    fn parse(form: &Query<'_>) -> Result<Option<Change>> {
        Ok(Some(match form.get("change") {
            "" => return Ok(None),
            "unpin" => Change::Unpin,
            "retry" => Change::Retry,
            "copies" => {
                let choices = Choices::new(form.get("copies"), "", "", Timestamp::now())?;
                if choices.factors.is_none() {
                    return Err(Error::invalid("copies: choose a number"));
                }
                Change::Copies(choices)
            }
            _ => return Err(Error::invalid("change: not one of the choices")),
        }))
    }

    const fn name(&self) -> &'static str {
        match self {
            Change::Unpin => "unpin",
            Change::Retry => "retry",
            Change::Copies(_) => "copies",
        }
    }

    /// The verb for headings and buttons.
    const fn verb(&self) -> &'static str {
        match self {
            Change::Unpin => "Unpin",
            Change::Retry => "Retry",
            Change::Copies(_) => "Change",
        }
    }

    /// Says what the change does. An administrator unpins for all users, unless the search is for one owner.
    fn consequence(&self, visitor: &Visitor, search: &Search) -> String {
        match self {
            Change::Unpin => {
                let others =
                    if visitor.may(Permission::Admin) && search.owner.is_empty() { "even if" } else { "unless" };
                format!(
                    "The peers remove their copies, {others} other users need them. You can restore the pins until \
                     their content is deleted, usually after 7 days."
                )
            }
            Change::Retry => "Failed attempts are repeated at once. Nothing else changes.".to_owned(),
            Change::Copies(choices) => {
                let (min, max) = choices.factors.unwrap_or_default();
                format!("Each pin gets {}. Peers fetch or remove copies as needed.", copies(min, max))
            }
        }
    }
}

/// Whether a change applies to a pin. After a pin has been unpinned, only the removal of its copies can be retried.
fn applies_to(change: Option<&Change>, found: &FoundPin) -> bool {
    match change {
        None | Some(Change::Retry) => true,
        Some(Change::Unpin | Change::Copies(_)) => !found.unpinned,
    }
}

/// The preview of a change, with the matching pins. If the user has not chosen a change yet, the page offers all
/// changes.
pub async fn show(web: &Web, visitor: &Visitor, query: &Query<'_>) -> Result<Content> {
    visitor.user.require_own(Permission::Pin)?;
    let (mut search, change) = parse(query)?;
    // Exclude pins that are added after the preview.
    search.until = search.until.or(Some(Timestamp::now().seconds));
    let Preview { matching, number, shown } = preview(web, visitor, &search, change.as_ref()).await?;
    let title = match &change {
        None => format!("Change {matching}"),
        Some(change) => format!("{} {matching}?", change.verb()),
    };
    let members = web.operations.storing_peers(&visitor.user);
    let markup = html! {
        h1 { (title) }
        p.lead {
            @if search.is_everything() {
                @if visitor.is_tenant() { "This includes all of your pins. " }
                @else { "This includes every pin of the cluster. " }
            }
            a href={ (ROOT) "pins?" (search.address()) } { "See the whole list" }
        }
        @if shown.is_empty() {
            p.empty { "No pin matches." }
        } @else if let Some(change) = &change {
            (confirm(visitor, &search, change, number))
        } @else {
            div.columns {
                (choice(&search, "copies", "Change the number of copies", &copies_field(Some((2, 2)), members)))
                (choice(&search, "retry", "Retry failed attempts", &html! {}))
                (choice(&search, "unpin", "Unpin", &html! {}))
            }
        }
        @if !shown.is_empty() {
            section.card {
                h2 { @if shown.len() < MAX_SHOWN { "These pins" } @else { "The " (MAX_SHOWN) " newest pins" } }
                (table(&shown, &[], Timestamp::now()))
            }
        }
    };
    Ok(Content { title, section: Section::Pins, pace: Pace::Never, markup })
}

/// Parses a search, and the change to make to the pins that it finds.
fn parse(query: &Query<'_>) -> Result<(Search, Option<Change>)> {
    let mut search = Search::parse(query)?;
    let change = Change::parse(query)?;
    if change == Some(Change::Retry) && search.show == Show::All {
        search.show = Show::Failed;
    }
    Ok((search, change))
}

/// The pins that match a search.
struct Preview {
    /// The number of matching pins, in words.
    matching: String,
    /// The exact number of matching pins. `None` if there are too many to count them quickly.
    number: Option<u64>,
    /// The newest matching pins.
    shown: Vec<FoundPin>,
}

async fn preview(web: &Web, visitor: &Visitor, search: &Search, change: Option<&Change>) -> Result<Preview> {
    let started = Instant::now();
    let query = conditions(web, visitor, search).await?;
    let mut number = 0;
    let mut shown = Vec::new();
    let mut after = String::new();
    loop {
        let page = SearchPage { after, limit: COUNTED_AT_ONCE };
        let found = web.operations.search(&visitor.user, &query, page).await?;
        let pins: Vec<FoundPin> = found.pins.into_iter().filter(|pin| applies_to(change, pin)).collect();
        number += pins.len() as u64;
        shown.extend(pins.into_iter().take(MAX_SHOWN - shown.len()));
        if found.next.is_empty() {
            return Ok(Preview { matching: count(number, "pin"), number: Some(number), shown });
        }
        if started.elapsed() > COUNTING_TIME {
            let all = web.observed.pins(&web.operations, &visitor.user).await.filter(|_| search.is_everything());
            let matching = all.map_or_else(|| format!("more than {}", count(number, "pin")), |all| count(all, "pin"));
            return Ok(Preview { matching, number: None, shown });
        }
        after = found.next;
    }
}

fn choice(search: &Search, name: &str, label: &str, fields: &Html) -> Html {
    html! {
        section.card {
            h2 { (label) }
            form.fields action={ (ROOT) "pins/change" } {
                (search_fields(search))
                (hidden("change", name))
                (fields)
                button { "Preview" }
            }
        }
    }
}

/// The form that carries out a change. `number` is the exact number of pins in the preview.
fn confirm(visitor: &Visitor, search: &Search, change: &Change, number: Option<u64>) -> Html {
    let copies = match change {
        Change::Unpin | Change::Retry => None,
        Change::Copies(choices) => choices.copies_field(),
    };
    let class = if *change == Change::Unpin { "danger" } else { "primary" };
    html! {
        section.card {
            p { (change.consequence(visitor, search)) }
            form.fields method="post" action={ (ROOT) "pins/change" } {
                (token(visitor))
                (search_fields(search))
                (hidden("change", change.name()))
                @if let Some((name, value)) = copies { (hidden(name, &value)) }
                @if let Some(number) = number { (hidden(PREVIEWED, &number.to_string())) }
                (confirmation("Apply to all matching pins"))
                div.actions {
                    button class=(class) { (change.verb()) " them" }
                    a.button href={ (ROOT) "pins?" (search.address()) } { "Cancel" }
                }
            }
        }
    }
}

/// Carries out a change. The response ends when the change is complete.
pub fn change(web: &Arc<Web>, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    visitor.user.require_own(Permission::Pin)?;
    require_confirmation(form.get("confirm"))?;
    let (search, change) = parse(form)?;
    let change = change.ok_or_else(|| Error::invalid("change: missing"))?;
    // Retries do no harm, so they also include pins that have failed since the preview.
    let previewed = Some(form.get(PREVIEWED)).filter(|number| !number.is_empty() && change != Change::Retry);
    let allowed = match previewed {
        Some(number) => number.parse::<u64>().map_err(|_| Error::invalid("previewed: not a number"))?,
        None => u64::MAX,
    };
    let markup = html! {
        h1 { "Changing pins" }
        p.lead { "Keep this page open until the change is complete. If the change stops early, start it again." }
        div.steps role="status" { (Html::from_already_escaped_const(PROGRESS)) }
        p { a href={ (ROOT) "pins?" (search.address()) } { "Back to the list" } }
    };
    let content = Content { title: "Changing pins".to_owned(), section: Section::Pins, pace: Pace::Never, markup };
    let page = document(visitor, &content, None).into_string();
    let (start, end) = page.split_once(PROGRESS).unwrap_or((&page, ""));
    let start = Bytes::from(start.to_owned());
    let end = Bytes::from(end.to_owned());
    let run = Run::new(web.clone(), visitor.clone(), search, change, allowed);
    let steps = stream::unfold(Some(run), |run| async move {
        let mut run = run?;
        let is_done = run.step().await;
        let text = Bytes::from(run.report(is_done).into_string());
        Some((text, (!is_done).then_some(run)))
    });
    let parts = stream::iter([start]).chain(steps).chain(stream::iter([end]));
    Ok(streamed_html(StatusCode::OK, Body::from_stream(parts.map(Ok::<_, std::convert::Infallible>))))
}

/// A change in progress.
struct Run {
    web: Arc<Web>,
    visitor: Visitor,
    search: Search,
    change: Change,
    /// Maximum number of pins that may still be changed.
    allowed: u64,
    /// Position after the pins that have already been processed.
    after: String,
    changed: u64,
    failed: u64,
    /// The first errors, with their pins.
    errors: Vec<String>,
    /// Whether an error has ended the change before all pins were changed.
    is_interrupted: bool,
}

impl Run {
    fn new(web: Arc<Web>, visitor: Visitor, search: Search, change: Change, allowed: u64) -> Run {
        Run {
            web,
            visitor,
            search,
            change,
            allowed,
            after: String::new(),
            changed: 0,
            failed: 0,
            errors: Vec::new(),
            is_interrupted: false,
        }
    }

    /// Changes the next batch of pins. Returns true after the last batch, and after an error.
    async fn step(&mut self) -> bool {
        match self.next_batch().await {
            Ok(is_last) => is_last,
            Err(error) => {
                self.is_interrupted = true;
                self.errors.insert(0, sentence(&error.message));
                true
            }
        }
    }

    async fn next_batch(&mut self) -> Result<bool> {
        let query = persistently(|| conditions(&self.web, &self.visitor, &self.search)).await?;
        let operations = &self.web.operations;
        let found = persistently(|| {
            let page = SearchPage { after: self.after.clone(), limit: BATCH };
            operations.search(&self.visitor.user, &query, page)
        });
        let found = found.await?;
        // Skip pins of other types. They are parts of content that IPFS Cluster has split into shards, and change
        // together with this content. After a pin has been unpinned, its type can be unknown.
        let is_data = |pin: &types::Pin| pin.r#type() == PinType::Data;
        let is_changed = |found: &FoundPin| {
            applies_to(Some(&self.change), found) && (found.unpinned || found.pin.as_ref().is_some_and(is_data))
        };
        let pins: Vec<types::Pin> = found.pins.into_iter().filter(is_changed).filter_map(|found| found.pin).collect();
        self.allowed = allowed_after(self.allowed, pins.len())?;
        match self.change.clone() {
            Change::Copies(choices) => self.change_copies(&choices, pins).await?,
            Change::Unpin | Change::Retry => self.change_each(pins).await?,
        }
        self.after = found.next;
        Ok(self.after.is_empty())
    }

    async fn change_copies(&mut self, choices: &Choices, pins: Vec<types::Pin>) -> Result<()> {
        if pins.is_empty() {
            return Ok(());
        }
        let owner = Some(self.search.owner.clone()).filter(|owner| !owner.is_empty());
        let requester = owner.map(|user| types::Requester { user, ..types::Requester::default() });
        let request = |pin: &types::Pin| -> Result<types::PinRequest> {
            Ok(types::PinRequest { requester: requester.clone(), ..choices.change(&cid_from_bytes(&pin.cid)?)?.into() })
        };
        let requests: Vec<types::PinRequest> = pins.iter().map(request).collect::<Result<_>>()?;
        let request_key = rand::random::<u128>().to_be_bytes().to_vec();
        let operations = &self.web.operations;
        let reply = persistently(|| operations.pin_many(&self.visitor.user, requests.clone(), request_key.clone()));
        let results = reply.await?.results;
        for (pin, result) in pins.iter().zip(results) {
            let outcome = match result.result {
                Some(pin_result::Result::Failure(failure)) => Err(Error::internal(failure.message)),
                Some(pin_result::Result::Pin(_)) | None => Ok(()),
            };
            self.record(pin, outcome);
        }
        Ok(())
    }

    /// Sends one request for each pin. Stops if the cluster does not answer, because the next requests would fail too.
    async fn change_each(&mut self, pins: Vec<types::Pin>) -> Result<()> {
        let operations = self.web.operations.clone();
        let user = self.visitor.user.clone();
        let change = self.change.clone();
        let owner = self.search.owner.clone();
        let mut outcomes = stream::iter(pins)
            .map(move |pin| change_one(operations.clone(), user.clone(), change.clone(), owner.clone(), pin))
            .buffer_unordered(PARALLEL);
        while let Some((pin, outcome)) = outcomes.next().await {
            if let Err(error) = &outcome
                && is_outage(error)
            {
                return Err(error.clone());
            }
            self.record(&pin, outcome);
        }
        Ok(())
    }

    fn record(&mut self, pin: &types::Pin, outcome: Result<()>) {
        let Err(error) = outcome else {
            self.changed += 1;
            return;
        };
        self.failed += 1;
        if self.errors.len() < MAX_ERRORS {
            let name = pin.options.as_ref().map(|options| options.name.clone()).filter(|name| !name.is_empty());
            let cid = || cid_from_bytes(&pin.cid).map(|cid| cid.to_string()).unwrap_or_default();
            self.errors.push(format!("{}: {}", name.unwrap_or_else(cid), error.message));
        }
    }

    /// Reports the progress so far. The page contains all reports, but its style sheet hides all except the last one.
    fn report(&self, is_done: bool) -> Html {
        let failed = if self.failed == 0 { String::new() } else { format!(", {} failed", number(self.failed)) };
        html! {
            div {
                p {
                    strong {
                        @if self.is_interrupted { "Stopped early: " }
                        @else if is_done { "Done: " }
                        @else { "Working: " }
                    }
                    (count(self.changed, "pin")) " changed" (failed) "."
                }
                @if is_done && !self.errors.is_empty() { ul { @for error in &self.errors { li { (error) } } } }
            }
        }
    }
}

/// `owner` is empty unless the search is for the pins of one user.
async fn change_one(
    operations: Operations,
    user: User,
    change: Change,
    owner: String,
    pin: types::Pin,
) -> (types::Pin, Result<()>) {
    let outcome = match cid_from_bytes(&pin.cid) {
        Err(error) => Err(error),
        Ok(cid) => match change {
            Change::Unpin if !owner.is_empty() => {
                persistently(|| operations.unpin_for(&user, &cid, &owner, Objects::Keep, UnpinCall::default()))
                    .await
                    .map(drop)
            }
            Change::Unpin => persistently(|| operations.unpin(&user, &cid, Vec::new())).await.map(drop),
            Change::Retry | Change::Copies(_) => operations.recover(&user, &cid, Scope::AllPeers).await.map(drop),
        },
    };
    match outcome {
        // Another user has removed the pin in the meantime.
        Err(error) if error.code == Code::NotFound => (pin, Ok(())),
        outcome => (pin, outcome),
    }
}

/// Returns how many pins may still be changed after a batch. Fails if the batch contains more pins than the user has
/// confirmed. More pins can match at any time. For example, if a peer stops responding, all of its pins have an
/// unreachable copy.
fn allowed_after(allowed: u64, batch: usize) -> Result<u64> {
    let refused = || Error::rejected("more pins match now than in the preview; open the preview again, and check them");
    allowed.checked_sub(batch as u64).ok_or_else(refused)
}

/// Whether an error means that the cluster cannot answer any request now.
fn is_outage(error: &Error) -> bool {
    error.code.is_retryable() || error.code == Code::OutcomeUnknown
}

/// Repeats a request while the cluster has no leader. The request must be safe to repeat.
async fn persistently<T, F: Future<Output = Result<T>>>(mut send: impl FnMut() -> F) -> Result<T> {
    let started = Instant::now();
    loop {
        match send().await {
            Err(error) if is_outage(&error) && started.elapsed() < RETRY_TIMEOUT => sleep(RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Result<Option<Change>> {
        Change::parse(&Query::parse(Some(text)))
    }

    #[test]
    fn a_change_needs_all_of_its_options() {
        assert_eq!(of("").unwrap(), None);
        assert_eq!(of("change=unpin").unwrap(), Some(Change::Unpin));
        let copies = of("change=copies&copies=3").unwrap().unwrap();
        let visitor = Visitor { user: User::Anyone, form_token: String::new(), host: String::new() };
        let everything = Search::parse(&Query::parse(None)).unwrap();
        assert_eq!(
            copies.consequence(&visitor, &everything),
            "Each pin gets 3 copies. Peers fetch or remove copies as needed."
        );
        let unpin = Change::Unpin.consequence(&visitor, &everything);
        assert!(unpin.contains("even if other users need them"), "administrators unpin for everyone: {unpin}");
        assert!(of("change=copies").is_err() && of("change=nope").is_err());
    }

    #[test]
    fn no_more_pins_are_changed_than_the_preview_has_shown() {
        assert_eq!(allowed_after(5, 3).and_then(|left| allowed_after(left, 2)), Ok(0));
        assert!(allowed_after(5, 6).is_err() && allowed_after(0, 1).is_err());
    }

    #[test]
    fn retries_concern_only_pins_that_have_failed() {
        let show = |text: &str| parse(&Query::parse(Some(text))).unwrap().0.show;
        assert_eq!(show("change=retry"), Show::Failed);
        assert_eq!([show("change=unpin"), show("change=retry&show=removing")], [Show::All, Show::Removing]);
    }

    #[test]
    fn failed_removals_can_be_retried_after_the_pin_has_left_the_pinset() {
        let unpinned = FoundPin { unpinned: true, ..FoundPin::default() };
        assert!(applies_to(None, &unpinned) && applies_to(Some(&Change::Retry), &unpinned));
        assert!(!applies_to(Some(&Change::Unpin), &unpinned));
        assert!(applies_to(Some(&Change::Unpin), &FoundPin::default()));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_repeated_only_while_that_can_help() {
        let mut answers = vec![Ok(5), Err(Error::unavailable("no leader")), Err(Error::outcome_unknown("late"))];
        assert_eq!(persistently(|| std::future::ready(answers.pop().unwrap())).await, Ok(5));
        let refused = || Err::<(), _>(Error::rejected("no"));
        assert_eq!(persistently(|| std::future::ready(refused())).await, refused());
        let silent = || Err::<(), _>(Error::unavailable("no leader"));
        assert_eq!(persistently(|| std::future::ready(silent())).await, silent());
    }
}
