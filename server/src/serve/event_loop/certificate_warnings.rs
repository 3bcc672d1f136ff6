//! Logs which clients have a certificate that expires soon.
//!
//! An application may not notice this itself, because the client library writes no log.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_tls::{EXPIRY_WARNING, expiry_in_words, time_left};

use crate::replica::Time;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The greatest number of clients about which a warning is logged within a [`DAY`].
const WARNED_CLIENTS_MAX: usize = 100;

/// The clients about which a warning was logged within the last [`DAY`], each with the warning's time.
#[derive(Debug, Default)]
pub(super) struct CertificateWarnings(BTreeMap<String, Time>);

impl CertificateWarnings {
    /// Logs a warning if a connected client's certificate expires soon. `expiry` is in seconds since 1970.
    pub(super) fn check(&mut self, client: &str, expiry: u64, now: Time) {
        let left = time_left(expiry);
        if left < EXPIRY_WARNING && self.is_due(client, now) {
            tracing::warn!(
                "the certificate of the client \"{client}\" {}: make another",
                expiry_in_words(left)
            );
        }
    }

    /// Whether to log a warning about this client now. Each client gets at most one a day.
    fn is_due(&mut self, client: &str, now: Time) -> bool {
        self.0.retain(|_, named| now.saturating_sub(*named) < DAY);
        let is_due = self.0.len() < WARNED_CLIENTS_MAX && !self.0.contains_key(client);
        if is_due {
            self.0.insert(client.to_owned(), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_is_named_once_a_day_up_to_a_limit() {
        let mut log = CertificateWarnings::default();
        let named = |log: &mut CertificateWarnings, now| {
            (0..2 * WARNED_CLIENTS_MAX).filter(|client| log.is_due(&client.to_string(), now)).count()
        };
        assert_eq!(named(&mut log, Time::ZERO), WARNED_CLIENTS_MAX);
        assert_eq!(named(&mut log, DAY / 2), 0);
        assert_eq!(named(&mut log, DAY), WARNED_CLIENTS_MAX);
    }
}
