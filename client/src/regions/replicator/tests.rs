//! A replicator over a slow link, in simulated time.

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

/// How long a last parcel waits behind the traffic of others.
const FOREIGN_QUEUE: Duration = Duration::from_secs(21);

/// Carries 1 Mbit/s. The sender has one value on each page.
struct Slow {
    value_bytes: usize,
    now: Mutex<Instant>,
    busy_until: Mutex<Instant>,
    start: Instant,
    /// The longest lag that the receiver was told.
    lag_ms: Mutex<u64>,
}

impl Slow {
    fn new(value_bytes: usize) -> Self {
        let start = Instant::now();
        Self { value_bytes, now: start.into(), busy_until: start.into(), start, lag_ms: 0.into() }
    }

    fn time(&self) -> Timestamp {
        (self.now() - self.start).as_millis() as Timestamp
    }

    fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        (0..1000).find_map(|_| {
            *self.now.lock().unwrap() += Duration::from_secs(1);
            block_on(poll_once(&mut work))
        })
    }

    fn page(&self, after: Position) -> Page {
        let content =
            Some(Content { kind: ValueKind::STRING, deadline: None, value: vec![0; self.value_bytes] });
        let version =
            (after < PAGES).then(|| Version { key: b"key".into(), stamp: Stamp::default(), content });
        let end = version.is_none().then_some(End { merged: 0, floor: Stamp::default() });
        let (through, versions) = (PAGES.min(after + 1), Vec::from_iter(version));
        Page { roster: None, from: REGION, to: REGION, after, through, versions, end }
    }

    async fn merge(&self, page: Page) -> Answer {
        let begins = self.now().max(*self.busy_until.lock().unwrap());
        let arrives = begins + Duration::from_micros(8) * Sent::of(&page).bytes as u32;
        *self.busy_until.lock().unwrap() = arrives;
        assert!(arrives < self.now() + PATIENCE, "too much is on its way");
        self.pause(arrives - self.now()).await;
        Answer::Stepped { outcome: Outcome::Merged(page.through), view: None }
    }
}

impl Network for Slow {
    fn ask(&self, _: ClusterIndex, request: Request, _: Duration) -> Boxed<'_, Result<Answer, Error>> {
        Box::pin(async move {
            match request {
                Request::Fetch { after, .. } => {
                    Ok(Answer::Parcel(Parcel::new(self.page(after), self.time())))
                }
                Request::Step(Step::Deliver(parcel)) => Ok(self.merge(parcel.page).await),
                Request::Time => Ok(Answer::Time(self.time())),
                Request::Deliver { parcel, read_at } => {
                    assert_eq!(read_at, parcel.now);
                    self.pause(FOREIGN_QUEUE).await;
                    let answer = self.merge(parcel.page).await;
                    let mut lag_ms = self.lag_ms.lock().unwrap();
                    *lag_ms = lag_ms.max(self.time() - read_at);
                    Ok(answer)
                }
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
fn a_slow_link_is_no_failure_and_the_receiver_is_told_how_long_a_parcel_has_queued() {
    for value_bytes in [128 << 10, 1 << 20] {
        let network = &Slow::new(value_bytes);
        let link = Link { network, from: 0, to: 1, sender: REGION, receiver: REGION };
        let position = Mutex::new(0);
        let merged = |merged| *position.lock().unwrap() = merged;
        assert_eq!(network.run(link.replicate_from(0, Until::Dropped, &merged)), None);
        assert_eq!(*position.lock().unwrap(), PAGES);
        assert!(*network.lag_ms.lock().unwrap() > 20_000);
    }
}
