//! [`Backlog`]: input that is read ahead, so that its age is known.
//!
//! An application that shares one connection sends at its own pace. If the cluster is slower, every reply would come later
//! than the one before, and none in time. So old commands are refused while newer ones keep coming. A pipeline that comes at
//! once is never refused, nor is a bulk load, which fills the backlog and then has to wait.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Sender {
    #[default]
    Usual,
    TooFast,
    Bulk,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// Each chunk has the time at which its last bytes came.
    chunks: VecDeque<(Instant, Vec<u8>)>,
    pub(super) bytes: usize,
    pub(super) timeout: Duration,
    sender: Sender,
}

impl Backlog {
    /// Whether more may be read, if the connection has this much `room`.
    pub(super) fn takes_more(&mut self, room: usize) -> bool {
        let is_full = self.bytes >= room.min(BYTES_MAX);
        if is_full && self.sender == Sender::Usual {
            self.sender = Sender::Bulk;
        }
        !is_full
    }

    pub(super) fn push(&mut self, now: Instant, bytes: &[u8], chunk_bytes_max: usize) {
        self.bytes += bytes.len();
        match self.chunks.back_mut() {
            Some((came, last)) if last.len() + bytes.len() <= chunk_bytes_max => {
                *came = now;
                last.extend_from_slice(bytes);
            }
            _ => self.chunks.push_back((now, bytes.into())),
        }
    }

    /// Takes the oldest chunk, and says whether its commands are to be refused.
    pub(super) fn pop(&mut self) -> Option<(Vec<u8>, bool)> {
        let (came, chunk) = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        let lag = self.chunks.back().map(|(newest, _)| *newest - came);
        self.sender = match (self.sender, lag) {
            (_, None) => Sender::Usual,
            (Sender::Usual, Some(lag)) if lag > self.timeout => Sender::TooFast,
            (sender, _) => sender,
        };
        Some((chunk, self.sender == Sender::TooFast && lag > Some(self.timeout / 4)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = 64 << 10;

    /// Serves ten chunks a second for a minute. Returns how many were refused, and how many are left.
    fn serve(offered: impl Fn(u32) -> usize) -> (usize, usize) {
        let (mut backlog, began, mut refused) = (Backlog::default(), Instant::now(), 0);
        backlog.timeout = Duration::from_secs(2);
        for tenth in 0..600 {
            for _ in 0..offered(tenth) {
                if backlog.takes_more(usize::MAX) {
                    backlog.push(began + tenth * Duration::from_millis(100), &[0; CHUNK], CHUNK);
                }
            }
            while let Some((_, true)) = backlog.pop() {
                refused += 1;
            }
        }
        (refused, backlog.chunks.len())
    }

    #[test]
    fn a_sender_that_is_too_fast_loses_the_excess_and_has_half_a_second_left_waiting() {
        assert_eq!([2, 5].map(|times| serve(|_| times)), [(600 - 11, 11), (2400 - 29, 29)]);
    }

    #[test]
    fn a_long_pipeline_and_a_bulk_load_lose_nothing() {
        assert_eq!(serve(|tenth| if tenth == 0 { 100 } else { 0 }), (0, 0));
        assert_eq!(serve(|_| 50).0, 0);
    }
}
