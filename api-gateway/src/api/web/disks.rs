//! The disks on the page of a peer.

use maud::{Html, html};
use pinfold_common::model::disks::{remarks, state_text};
use pinfold_common::time::Timestamp;
use pinfold_proto::api::PeerDisks;
use pinfold_proto::types::DataDisk;
use pinfold_proto::types::data_disk::State;

use super::controls::{Tone, bar, tag};
use super::text::{count, sentence, size, time};

pub fn section(peer: &PeerDisks, now: Timestamp) -> Html {
    html! {
        @if peer.disks.iter().any(|disk| !disk.folder.is_empty()) {
            section.card aria-labelledby="disks" {
                h2 id="disks" { "Disks" }
                dl {
                    @for disk in &peer.disks {
                        dt { code { (disk.folder) } }
                        dd { (details(disk, now)) }
                    }
                    @if let Some(index) = peer.index.as_ref().filter(|index| peer.disks.iter().all(|disk| disk.folder != index.folder)) {
                        dt { "Index" }
                        dd { (size(index.size_bytes)) " in " code { (index.folder) } }
                    }
                }
                p { "To add or remove a disk, use " code { "ctl disks" } " on the machine of this peer." }
            }
        }
    }
}

fn details(disk: &DataDisk, now: Timestamp) -> Html {
    let tone = match disk.state() {
        State::Working if disk.is_leaving => Tone::Warning,
        State::Working => Tone::Good,
        State::Unknown => Tone::Plain,
        State::ReadOnly | State::Failed | State::Hanging | State::Absent | State::Foreign => Tone::Bad,
    };
    let remarks = remarks(disk);
    html! {
        (tag(tone, state_text(disk)))
        @if disk.size_bytes > 0 {
            (bar(disk.size_bytes.saturating_sub(disk.free_bytes), disk.size_bytes, Tone::Plain))
            small {
                (size(disk.used_bytes)) " of content, " (size(disk.free_bytes)) " of " (size(disk.size_bytes)) " free. "
                @if disk.scrubbed_seconds > 0 {
                    "Scrubbed " (time(Timestamp::from_seconds(disk.scrubbed_seconds), now)) ". "
                }
            }
        }
        @if disk.errors > 0 { " " small { (count(disk.errors, "error")) ". " } }
        @if !remarks.is_empty() { " " small { (sentence(&remarks)) } }
    }
}
