//! Keys that expire: renewing, removing and reading a key's time to live.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_protocol::extension::Expiry;

use super::Data;
use super::steps::Action;
use crate::{Client, Error, WriteCall};

/// How long a key will exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Ttl {
    /// The key does not exist.
    Absent,
    /// The key does not expire.
    Forever,
    /// The key expires after this time.
    Left(Duration),
}

impl Client {
    /// Makes a key expire after this time, as [`WriteCall::ttl`] does, and keeps its value. The key gets a new
    /// revision. An absent key stays absent: look at [`existed`](crate::Written::existed), or add
    /// [`if_present`](WriteCall::if_present).
    pub fn expire<'a>(&'a self, key: impl Into<Data<'a>>, ttl: Duration) -> WriteCall<'a> {
        self.write_one(key.into(), Action::Retime(after(ttl)))
    }

    /// Like [`expire`](Self::expire), with a time in the years 1970 to 9999. It may have passed.
    pub fn expire_at<'a>(&'a self, key: impl Into<Data<'a>>, time: SystemTime) -> WriteCall<'a> {
        self.write_one(key.into(), Action::Retime(at(time)))
    }

    /// Like [`expire`](Self::expire), but the key then does not expire.
    pub fn persist<'a>(&'a self, key: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write_one(key.into(), Action::Retime(Expiry::Never))
    }

    /// Returns how long a key will exist, by the clock of the node that answers.
    pub async fn ttl<'a>(&self, key: impl Into<Data<'a>>) -> Result<Ttl, Error> {
        let mut records = self.records(&[key.into()], false).await?;
        Ok(match records.found.pop().flatten().map(|entry| entry.expires_at) {
            None => Ttl::Absent,
            Some(None) => Ttl::Forever,
            Some(Some(time)) => Ttl::Left(time.duration_since(records.now).unwrap_or_default()),
        })
    }
}

/// Rounds up, so that a key never expires early. The write's check refuses a time that is out of range.
pub(super) fn after(ttl: Duration) -> Expiry {
    Expiry::After(ttl.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX))
}

/// Rounds down, as the key exists until the end of that millisecond. The write's check refuses 0, which stands for
/// the times before 1970.
pub(super) fn at(time: SystemTime) -> Expiry {
    let ms = time.duration_since(UNIX_EPOCH).map_or(0, |since_1970| since_1970.as_millis().max(1));
    Expiry::At(ms.try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_millisecond_counts_as_a_whole_one() {
        for (nanoseconds, milliseconds) in [(0, 0), (1, 1), (1_000_000, 1), (1_000_001, 2)] {
            assert_eq!(after(Duration::from_nanos(nanoseconds)), Expiry::After(milliseconds));
        }
    }
}
