//! Scans and deletions of ranges fill their pages as far as the link allows. The tests run on virtual time.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::StreamExt;
use quorate_client::runtime::{self, Timer};
use quorate_client::{Client, Error, Scan, internal};
use quorate_protocol::request::{Operation, Range, Write};
use quorate_protocol::response::{Item, Outcome, Refusal, Versioned, WriteResult};

use crate::fake::calls::client;
use crate::fake::simulated::{Connection, Simulation};
use crate::fake::{is_reverse_scan, plain, receipt, token};

const ROUND_TRIP: Duration = Duration::from_millis(80);

/// A node with the keys `0..keys`, which answers the requests of one round trip together. Deletes leave the keys there.
#[derive(Default)]
struct Node {
    keys: u32,
    time_per_read_key: Duration,
    time_per_deleted_key: Duration,
    /// The number of the request for a page that is refused.
    refused_page: Option<usize>,
    /// The number of the request for a page that takes longer than the client's timeout.
    late_page: Option<usize>,
    /// The sizes of the pages that were asked for.
    pages: RefCell<Vec<u32>>,
    batches: RefCell<Vec<u32>>,
}

impl Node {
    fn start(self, sim: &'static Simulation) -> (Rc<Self>, Client) {
        let node = Rc::new(self);
        let shared = node.clone();
        let server = sim.script(async move |connection| {
            connection.welcome_as_leader().await;
            let executor = smol::LocalExecutor::new();
            let receive = async {
                while let Some(body) = connection.request().await {
                    executor.spawn(shared.answer(&connection, body)).detach();
                }
            };
            executor.run(receive).await;
        });
        (node, client([server.address()]))
    }

    async fn answer(&self, connection: &Connection, body: Vec<u8>) {
        let request = plain(&body).expect("a scan or a batch");
        match request.operation {
            Operation::Scan { .. } if is_reverse_scan(&body) => {
                Timer::after(ROUND_TRIP).await;
                connection.answer(request.id, page(&[(self.keys - 1).to_be_bytes()], true));
            }
            Operation::Scan { range: Range { start, .. }, items_max, .. } => {
                let number = self.pages.borrow().len();
                self.pages.borrow_mut().push(items_max);
                let first = start.first_chunk().map_or(0, |last| u32::from_be_bytes(*last) + 1);
                let end = self.keys.min(first + items_max);
                Timer::after(ROUND_TRIP + self.time_per_read_key * (end - first)).await;
                if self.late_page == Some(number) {
                    Timer::after(Duration::from_secs(3)).await;
                }
                let keys = Vec::from_iter((first..end).map(u32::to_be_bytes));
                let outcome = match self.refused_page == Some(number) {
                    true => Outcome::Refused(Refusal::BadRequest("not now".into())),
                    false => page(&keys, end < self.keys),
                };
                connection.answer(request.id, outcome);
            }
            Operation::Write { write: Write::Batch(deletes), .. } => {
                let existed = deletes.len() as u32;
                self.batches.borrow_mut().push(existed);
                Timer::after(ROUND_TRIP + self.time_per_deleted_key * existed).await;
                let result = WriteResult::Applied { existed };
                connection.answer(request.id, Outcome::Written { receipt: receipt(41), result });
            }
            other => panic!("{other:?}"),
        }
    }
}

fn page(keys: &[[u8; 4]], more: bool) -> Outcome<'_> {
    let items = keys.iter().map(|key| Item { key, versioned: Versioned { revision: 1, value: b"" } });
    Outcome::Page { token: token(40), items: items.collect(), more }
}

/// Reads all keys, and returns the sizes of the pages that were asked for.
fn pages_of(node: Node, scan: impl FnOnce(&Client) -> Scan<'static>) -> Vec<u32> {
    let sim = Simulation::start();
    let (node, client) = node.start(sim);
    let keys: Vec<_> = sim.run(scan(&client).filter_map(Result::ok).map(|item| item.key).collect());
    assert!(keys.into_iter().eq((0..node.keys).map(u32::to_be_bytes)));
    node.pages.take()
}

fn with_keys(keys: u32) -> Node {
    Node { keys, ..Node::default() }
}

#[test]
fn a_scan_begins_with_a_small_page_and_goes_on_with_full_ones() {
    let pages = pages_of(with_keys(30_000), |client| client.scan(..));
    assert_eq!(pages, [1000, 4000, 10_000, 10_000, 10_000]);
}

#[test]
fn a_scan_reads_no_page_ahead() {
    let sim = Simulation::start();
    let (node, client) = with_keys(30_000).start(sim);
    let mut scan = client.scan(..);
    (0..1000).for_each(|_| _ = sim.run(scan.next()).unwrap().unwrap());
    sim.sleep(10 * ROUND_TRIP);
    assert_eq!(node.pages.take(), [1000]);
}

#[test]
fn pages_grow_only_until_they_take_half_a_second() {
    let pages_at = |micros| {
        let node = Node { time_per_read_key: Duration::from_micros(micros), ..with_keys(12_000) };
        pages_of(node, |client| client.scan(..))
    };
    assert_eq!(pages_at(900), [1000; 12]);
    let largest = pages_at(200).into_iter().max().unwrap();
    assert!((2000..=2100).contains(&largest), "{largest}");
}

#[test]
fn pages_do_not_grow_beyond_a_quarter_of_the_timeout() {
    assert_eq!(pages_of(with_keys(3000), |client| client.scan(..).deadline(4 * ROUND_TRIP)), [1000; 3]);
}

#[test]
fn a_page_that_has_failed_is_read_again_as_a_small_one() {
    let pages = pages_of(Node { refused_page: Some(2), ..with_keys(12_000) }, |client| client.scan(..));
    assert_eq!(pages[2..4], [10_000, 1000]);
}

#[test]
fn only_a_grown_page_is_tried_again_after_its_timeout() {
    for (late_page, expected) in [(0, Err(Error::Deadline)), (1, Ok(6000))] {
        let sim = Simulation::start();
        let (_node, client) = Node { late_page: Some(late_page), ..with_keys(6000) }.start(sim);
        let keys = client.scan(..).deadline(Duration::from_secs(2)).try_collect::<_, _, Vec<_>>();
        assert_eq!(sim.run(keys).map(|keys| keys.len()), expected);
    }
}

#[test]
fn a_chosen_size_holds_for_all_pages_and_a_limit_only_bounds_them() {
    assert_eq!(pages_of(with_keys(5000), |client| client.scan(..).items_per_page(2000)), [2000; 3]);
    let limited =
        |items| pages_of(with_keys(4000), |client| internal::with_items_max(client.scan(..), items));
    assert_eq!(limited(2000), [1000, 2000, 2000]);
    assert_eq!(limited(800), [800; 5]);
}

#[test]
fn a_deletion_takes_one_round_trip_for_each_page() {
    let sim = Simulation::start();
    let (node, client) = with_keys(50_000).start(sim);
    let began = runtime::now();
    assert_eq!(sim.run(client.delete_range(..)), Ok(50_000));
    let round_trips = runtime::elapsed(began).div_duration_f64(ROUND_TRIP).round() as usize;
    let pages = node.pages.take();
    assert!(pages.len() <= 8, "{pages:?}");
    // The search for the last key comes before the pages, and the deletes of the last page after them.
    assert_eq!(round_trips, pages.len() + 2);
    assert_eq!(node.batches.take().into_iter().max(), Some(4096));
}

#[test]
fn a_deletion_whose_writes_are_slow_keeps_its_batches_small() {
    let sim = Simulation::start();
    let (node, client) =
        Node { time_per_deleted_key: Duration::from_millis(1), ..with_keys(5000) }.start(sim);
    assert_eq!(sim.run(client.delete_range(..)), Ok(5000));
    assert_eq!(node.batches.take(), [1000; 5]);
}

#[test]
fn a_deletion_tells_its_first_entry_although_the_next_page_fails_sooner() {
    let sim = Simulation::start();
    let slow =
        Node { time_per_deleted_key: Duration::from_millis(1), refused_page: Some(1), ..with_keys(5000) };
    let (_node, client) = slow.start(sim);
    let told = RefCell::new(Vec::new());
    let tell = |entry: internal::FirstEntry| told.borrow_mut().push(entry.to_string());
    sim.run(internal::Deletion::new(&client).delete((..).into(), tell)).unwrap_err();
    assert_eq!(told.take(), ["the deletes begin at log entry 41"]);
}
