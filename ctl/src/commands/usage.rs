//! `ctl usage`: shows what takes up the space.

use pinfold_common::formats::json::usage_json;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::{forecast, owners, user_name};
use pinfold_common::model::pin::label;
use pinfold_proto::types::{PeerUsage, Pin, UsageCall, UserUsage};

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output::{self, Cell, Table, Tone, count, number_text, size_text};

const BAR_WIDTH: u64 = 10;

pub async fn run(client: &Client, encoding: Encoding) -> Outcome {
    let mut usage = client.cluster().usage(UsageCall {}).await?.into_inner();
    if encoding == Encoding::Json {
        return output::print_json(&usage_json(&usage)?);
    }
    let content = size_text(usage.content_bytes);
    let copies = size_text(usage.copy_bytes);
    let unmeasured = if usage.unmeasured == 0 {
        String::new()
    } else {
        format!(", without {} of unknown size", count(usage.unmeasured, "pin"))
    };
    output::print(&format!("{content} in {}{unmeasured}; {copies} with all copies\n", count(usage.pins, "pin")))?;
    // Tenants see neither the peers nor their growth.
    if !usage.peers.is_empty() {
        output::print(&format!("{}\n", forecast(usage.growth)))?;
    }

    usage.peers.sort_by(|one, other| one.peername.cmp(&other.peername));
    let peers = usage.peers.iter().map(peer_cells).collect();
    print_table(&["PEER", "DISK", "FILL", "PINS", "SIZE"], peers)?;

    usage.users.sort_by_key(|user| std::cmp::Reverse(user.charged_bytes));
    let users = usage.users.iter().map(user_cells).collect();
    print_table(&["USER", "WITH COPIES", "QUOTA", "PINS", "SIZE"], users)?;

    let largest = usage.largest.iter().map(pin_cells).collect::<Outcome<_>>()?;
    print_table(&["LARGEST PINS", "SIZE", "NAME", "OWNERS"], largest)
}

fn peer_cells(peer: &PeerUsage) -> Vec<Cell> {
    let fill = peer.disk.map(|disk| bar(disk.used_bytes, disk.capacity_bytes)).unwrap_or_default();
    vec![
        (&peer.peername).into(),
        output::disk_cell(peer.disk, peer.witness),
        fill.into(),
        number_text(peer.pins).into(),
        size_text(peer.pinned_bytes).into(),
    ]
}

fn user_cells(user: &UserUsage) -> Vec<Cell> {
    let pins = match user.max_pins {
        Some(max_pins) => format!("{} of {}", number_text(user.pins), number_text(max_pins)),
        None => number_text(user.pins),
    };
    let quota = match user.quota_bytes {
        Some(quota) if user.charged_bytes < quota => Cell::new(size_text(quota), Tone::Neutral),
        Some(quota) => Cell::new(size_text(quota), Tone::Bad),
        None => "none".into(),
    };
    vec![
        user_name(&user.name).into(),
        size_text(user.charged_bytes).into(),
        quota,
        pins.into(),
        size_text(user.content_bytes).into(),
    ]
}

fn pin_cells(pin: &Pin) -> Outcome<Vec<Cell>> {
    let cid = cid_from_bytes(&pin.cid)?;
    Ok(vec![cid.into(), size_text(pin.size_bytes).into(), label(pin).into(), owners(pin).into()])
}

fn print_table(titles: &'static [&'static str], rows: Vec<Vec<Cell>>) -> Outcome {
    if !rows.is_empty() {
        output::print("\n")?;
    }
    let mut table = Table::new(titles);
    for row in rows {
        table.add(row)?;
    }
    table.finish()
}

/// Such as `███░░░░░░░ 31%`.
pub fn bar(used: u64, whole: u64) -> String {
    let percent = (used as f64 * 100.0 / whole.max(1) as f64).round() as u64;
    // A cell is filled if the percentage reaches its middle.
    let is_filled = |at: u64| at * 100 + 50 <= percent * BAR_WIDTH;
    let cells: String = (0..BAR_WIDTH).map(|at| if is_filled(at) { '█' } else { '░' }).collect();
    format!("{cells} {percent}%")
}
