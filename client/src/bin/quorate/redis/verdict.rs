//! [`Verdict`]: an answer of the cluster that many clients may need at once.

use std::time::Instant;

use smol::lock::Mutex;

/// The latest answer to a question, and when that was asked. At most one question is under way, so a flood of logins
/// costs the leader one request for each round trip.
pub(super) struct Verdict<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Verdict<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the answer to a question that was asked no earlier than `since`. Runs `ask` only if there is none.
    pub(super) async fn since(&self, since: Instant, ask: impl Future<Output = T>) -> T {
        let mut latest = self.0.lock().await;
        if let Some((_, answer)) = latest.as_ref().filter(|(asked, _)| *asked >= since) {
            return answer.clone();
        }
        let asked = Instant::now();
        let answer = ask.await;
        *latest = Some((asked, answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use futures_lite::future;
    use quorate_client::internal::join_all;

    use super::*;

    #[test]
    fn callers_share_an_answer_unless_it_is_too_old_for_them() {
        let (verdict, questions, now) = (Verdict::new(), Cell::new(0), Instant::now());
        let ask = async || {
            future::yield_now().await;
            questions.replace(questions.get() + 1)
        };
        let flood = (0..100).map(|_| verdict.since(now, ask())).collect();
        assert_eq!(future::block_on(join_all(flood)), [0; 100]);
        assert_eq!(future::block_on(verdict.since(now + Duration::from_secs(3600), ask())), 1);
    }
}
