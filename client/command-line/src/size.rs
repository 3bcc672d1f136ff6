//! Writes numbers of bytes in binary units.

const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

/// Returns a size in the largest unit of which it has at least one.
pub fn scaled(bytes: u64) -> (f64, &'static str) {
    let power = (bytes.max(1).ilog(1024) as usize).min(UNITS.len() - 1);
    (bytes as f64 / (1_u64 << (10 * power)) as f64, UNITS[power])
}

/// Writes a size such as `100 B` or `1.5 MiB`.
pub fn text(bytes: u64) -> String {
    let (number, unit) = scaled(bytes);
    if bytes < 1024 { format!("{bytes} B") } else { format!("{number:.1} {unit}") }
}

#[test]
fn a_size_has_the_largest_unit_that_fits() {
    let sizes = [0, 1023, 1024, 3 << 19, 5 << 30, u64::MAX].map(text);
    assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 MiB", "5.0 GiB", "16777216.0 TiB"]);
}
