//! The overview page: the state of the cluster in one sentence, key figures, the peers, what needs attention, and what
//! the cluster would survive.

use maud::{Html, html};
use pinfold_common::Result;
use pinfold_common::time::Timestamp;
use pinfold_proto::Permission;

use super::controls::{Tone, bar, percent, tag};
use super::layout::{Content, Pace, Section};
use super::picture::{PeerRow, Picture, PinCount};
use super::routes::ROOT;
use super::text::{count, number, size, time};
use super::visitor::Visitor;
use super::{Web, add, remarks, survival};

/// Percentage of used disk space at which the bar of a disk changes its colour.
const NEARLY_FULL: u64 = 85;

pub async fn show(web: &Web, visitor: &Visitor) -> Result<Content> {
    let (picture, survived) = tokio::join!(
        web.observed.picture(&web.operations, &visitor.user),
        web.observed.survival(&web.operations, &visitor.user)
    );
    let picture = picture?;
    let (tone, headline) = picture.headline();
    let markup = html! {
        h1.headline { span class=(tone.mark()) {} span role="status" { (headline) } }
        p.lead { (picture.lead()) }
        (publicity(&picture))
        (figures(&picture))
        div.columns {
            section.card aria-labelledby="peers" {
                h2 id="peers" { a href={ (ROOT) "peers" } { "Peers" } }
                (peer_table(&picture.peers()))
            }
            div {
                (remarks::card(&picture.findings()))
                (last_backup(&picture))
                @if visitor.may(Permission::Pin) { (add::short_form(visitor)) }
            }
        }
        (survival::card(survived.as_ref()))
    };
    Ok(Content { title: headline, section: Section::Overview, pace: Pace::Always, markup })
}

fn publicity(picture: &Picture) -> Html {
    let peers = picture.summary().into_iter().flat_map(|summary| &summary.peers);
    let public: Vec<&str> = peers.filter(|peer| peer.public).map(|peer| peer.peername.as_str()).collect();
    html! {
        @if !public.is_empty() {
            p.notice id="public" {
                strong { "This cluster is public." }
                " Anybody can find and read the pins of all users on the IPFS network, through " (public.join(", ")) "."
            }
        }
    }
}

fn figures(picture: &Picture) -> Html {
    let summary = picture.summary().filter(|summary| summary.pins_error.is_empty());
    let of = |pins: Option<u64>| match (pins, summary.is_some_and(|summary| summary.at_least)) {
        (None, _) | (Some(0), true) => PinCount::Unknown,
        (Some(pins), true) => PinCount::AtLeast(pins),
        (Some(pins), false) => PinCount::Exactly(pins),
    };
    let pins = summary.map_or(PinCount::Unknown, |summary| PinCount::Exactly(summary.pins));
    let space = html! { (size(picture.used_bytes())) " of disk used on " (count(picture.view.peerset.storing().count() as u64, "peer")) };
    let few = of(summary.map(|summary| summary.under_replicated));
    let lost = of(summary.map(|summary| summary.lost));
    let text = |text: &str| html! { (text) };
    let note = |pins: PinCount, if_none: &str, if_any: &str| match pins {
        PinCount::Exactly(0) => text(if_none),
        PinCount::Unknown => text("not known yet"),
        PinCount::Exactly(_) | PinCount::AtLeast(_) => text(if_any),
    };
    let failures = match summary.map_or(0, |summary| summary.unavailable) {
        0 => note(picture.resources.failed, "nothing is stuck", "will be retried"),
        pins => text(&format!("{} never available", number(pins))),
    };
    html! {
        ul.figures {
            (figure("pins", pins, "pins", Tone::Plain, &space))
            (figure("pins?show=few", few, "too few copies", Tone::Warning, &note(few, "all have enough", "below their minimum")))
            (figure("pins?show=lost", lost, "lost", Tone::Bad, &note(lost, "nothing is missing", "no complete copy is in reach")))
            (figure("pins?show=failed", picture.resources.failed, "failed", Tone::Warning, &failures))
        }
    }
}

/// A number of pins with a link to their list. `tone` applies if the number is not 0.
fn figure(path: &str, pins: PinCount, label: &str, tone: Tone, note: &Html) -> Html {
    let (value, is_any) = match pins {
        PinCount::Unknown => ("–".to_owned(), false),
        PinCount::Exactly(pins) => (number(pins), pins > 0),
        PinCount::AtLeast(pins) => (format!("{}+", number(pins)), true),
    };
    let class = tone.text().filter(|_| is_any);
    html! {
        li.card {
            a href={ (ROOT) (path) } { strong class=[class] { (value) } span { (label) } }
            small { (note) }
        }
    }
}

pub fn peer_table(peers: &[PeerRow<'_>]) -> Html {
    let has_queues = peers.iter().any(|peer| peer.queue.is_some());
    html! {
        table {
            thead {
                tr {
                    th scope="col" { "Peer" }
                    th scope="col" { "State" }
                    th.number.wide scope="col" { "Pins" }
                    th scope="col" { "Disk" }
                    @if has_queues { th.number.wide scope="col" { "Queue" } }
                }
            }
            tbody {
                @for peer in peers {
                    tr id={ "peer-" (peer.info.peer_id.to_string()) } {
                        th scope="row" {
                            a href={ (ROOT) "peers/" (peer.info.peer_id.to_string()) } { (peer.name) }
                            @if peer.is_leader { " " small { "leader" } }
                            @if let Some(zone) = peer.zone { " " small { "in " (zone) } }
                        }
                        td { (tag(peer.tone, &peer.state)) }
                        td.number.wide { (peer.disk.map_or_else(|| "–".to_owned(), |disk| number(disk.pinned_items))) }
                        td { (disk_of(peer)) }
                        @if has_queues {
                            td.number.wide { (peer.queue.map_or_else(|| "–".to_owned(), number)) }
                        }
                    }
                }
            }
        }
    }
}

pub fn disk_of(peer: &PeerRow<'_>) -> Html {
    if peer.info.witness {
        return html! { span.soft { "witness" } };
    }
    let Some(disk) = peer.disk.filter(|disk| disk.capacity_bytes > 0) else { return html! { "–" } };
    let is_nearly_full = percent(disk.used_bytes, disk.capacity_bytes) >= NEARLY_FULL;
    let tone = if is_nearly_full { Tone::Warning } else { Tone::Plain };
    html! {
        (bar(disk.used_bytes, disk.capacity_bytes, tone))
        small { (size(disk.used_bytes)) " of " (size(disk.capacity_bytes)) }
    }
}

/// Empty if the cluster neither has nor expects a backup with content.
fn last_backup(picture: &Picture) -> Html {
    let backups = picture.summary().and_then(|summary| summary.backups.as_ref());
    html! {
        @if let Some(backups) = backups.filter(|backups| backups.last_good_seconds > 0 || backups.max_age_seconds > 0) {
            section.card aria-labelledby="backup" {
                h2 id="backup" { "Last good backup with content" }
                @if backups.last_good_seconds > 0 {
                    p { (time(Timestamp::from_seconds(backups.last_good_seconds), picture.now)) }
                } @else {
                    p.soft { "There is none yet." }
                }
            }
        }
    }
}
