//! Warnings about certificates that expire soon.

use std::time::{Duration, SystemTime};

const DAY_SECONDS: u64 = 24 * 60 * 60;

/// A certificate that expires within this time gets a warning.
pub const EXPIRY_WARNING: Duration = Duration::from_secs(14 * DAY_SECONDS);

/// How long a certificate is still valid by this machine's clock; zero if it has expired. `expiry` is in
/// seconds since 1970.
pub fn time_left(expiry: u64) -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(expiry).saturating_sub(now)
}

/// Says when a certificate with this time left expires, for example "expires in 3 days".
pub fn expiry_in_words(left: Duration) -> String {
    match left.as_secs() / DAY_SECONDS {
        _ if left.is_zero() => "has expired".into(),
        0 => "expires in less than a day".into(),
        1 => "expires in 1 day".into(),
        days => format!("expires in {days} days"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_said_in_whole_days() {
        let said = [0, 1, 47, 72].map(|hours| expiry_in_words(Duration::from_secs(hours * 60 * 60)));
        assert_eq!(
            said,
            ["has expired", "expires in less than a day", "expires in 1 day", "expires in 3 days"]
        );
    }
}
