//! An exchange over a slow link, in simulated time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Instant;

use futures_lite::future::{block_on, poll_once};
use quorate_protocol::extension::ValueKind;
use quorate_protocol::region::{Content, End, Micros, Stamp, Version};

use super::*;

const PAGES: Position = 100;
const REGION: Occupant = Occupant { seat: 0, turn: 1 };

/// Carries 1 Mbit/s. The sender has one value on each page.
struct Slow {
    value_bytes: usize,
    now: Mutex<Instant>,
    busy_until: Mutex<Instant>,
}

impl Slow {
    fn page(&self, after: Position) -> Page {
        let content =
            Some(Content { kind: ValueKind::STRING, deadline: None, value: vec![0; self.value_bytes] });
        let version =
            (after < PAGES).then(|| Version { key: b"key".into(), stamp: Stamp::default(), content });
        let end = version.is_none().then_some(End { merged: 0, floor: Stamp::default() });
        let (through, versions) = (PAGES.min(after + 1), Vec::from_iter(version));
        Page { roster: None, from: REGION, to: REGION, after, through, versions, end }
    }

    async fn merge(&self, page: Page, within: Duration) -> Answer {
        let begins = self.now().max(*self.busy_until.lock().unwrap());
        let arrives = begins + Duration::from_micros(8) * Sent::of(&page).bytes as u32;
        *self.busy_until.lock().unwrap() = arrives;
        assert!(arrives < self.now() + within / 2, "the first try of page {} is too late", page.through);
        assert!(arrives < self.now() + Duration::from_secs(60), "too much is on its way");
        self.pause(arrives - self.now()).await;
        Answer::Stepped { outcome: Outcome::Merged(page.through), view: None }
    }
}

impl Network for Slow {
    fn ask(&self, _: Place, request: Request, within: Duration) -> Boxed<'_, Result<Answer, Error>> {
        Box::pin(async move {
            match request {
                Request::Read { after, .. } => Ok(Answer::Page(self.page(after))),
                Request::Step(Step::Merge(page)) => Ok(self.merge(page, within).await),
                _ => Err(Error::BadAnswer),
            }
        })
    }

    fn pause(&self, time: Duration) -> Boxed<'_, ()> {
        let end = self.now() + time;
        Box::pin(poll_fn(move |_| if self.now() < end { Poll::Pending } else { Poll::Ready(()) }))
    }

    fn now(&self) -> Instant {
        *self.now.lock().unwrap()
    }

    fn wall_clock(&self) -> Micros {
        1
    }
}

#[test]
fn a_slow_link_is_no_failure() {
    for value_bytes in [128 << 10, 1 << 20] {
        let start = Instant::now();
        let network = &Slow { value_bytes, now: start.into(), busy_until: start.into() };
        let link = Link { network, from: 0, to: 1, sender: REGION, receiver: REGION, has_parcels: false };
        let mut copy = pin!(link.carry(0, Until::CaughtUp, &|_| {}));
        let ended = (0..1000).find_map(|_| {
            *network.now.lock().unwrap() += Duration::from_secs(1);
            block_on(poll_once(&mut copy))
        });
        assert_eq!(ended, Some(Ok(())));
    }
}
