//! The second table of `quorate status`: the rank, the recent times and the free disk space of each node.

use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;

use quorate_command_line::size;

use super::rows::Row;
use super::summary::time;

/// Returns the table, or nothing if no member has reported its times.
pub(super) fn text(rows: &[Row<'_>]) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header([
        "node",
        "rank",
        "sync",
        "commit",
        "slowest round trip",
        "disk free",
    ]);
    for (id, timings) in rows.iter().filter(|row| !row.is_outside).filter_map(|row| row.id.zip(row.timings)) {
        let links = timings.links.iter().filter(|link| !link.round_trip.is_zero());
        let slowest = links.max_by_key(|link| link.round_trip);
        table.add_row([
            id.to_string(),
            timings.rank.to_string(),
            cell(timings.sync),
            cell(timings.commit),
            slowest
                .map_or_else(String::new, |link| format!("{} to node {}", cell(link.round_trip), link.node)),
            timings.space.free_bytes.map_or_else(String::new, size::text),
        ]);
    }
    if table.is_empty() { String::new() } else { format!("{table}\n") }
}

fn cell(measured: Duration) -> String {
    match measured.as_secs() {
        _ if measured.is_zero() => String::new(),
        1..10 => format!("{:.1} s", measured.as_secs_f64()),
        _ => time(measured),
    }
}
