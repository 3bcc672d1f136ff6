//! Watches that follow their slots with the client's legs, as `client/src/api/watch/feeds.rs` does. Each change that
//! they report must be the next one of its slot.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future;
use quorate_client::shards::{HOME, Legs};
use quorate_client::{Consistency, Error, ErrorKind};
use quorate_protocol::extension::{self, Change, Event, Operation};
use quorate_protocol::request::{Range, RangeEnd, Token};
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::shard::{Departure, Request, ShardId, Slots, shard_of};
use quorate_protocol::{Index, parse};

use super::clients::Client;
use super::oracle::Oracle;
use super::plan::{KEYS, key, tag_of, tags_in};
use super::world;
use crate::mutant::{Mutant, is_on};
use crate::sim::world::calls::{Sending, extended, extended_outcome, outcome};
use crate::sim::world::network::Answers;
use crate::sim::world::seed::{
    MILLISECOND, Moment, SECOND, among, below, count, count_if, instant, note, now, one_in,
};
use crate::sim::world::tasks::{Local, sleep, spawn, within};

/// A feed that has heard nothing for this time goes to another replica.
const SILENCE: Moment = 400 * MILLISECOND;

const PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    client: Rc<Client>,
    start: Vec<u8>,
    end: Vec<u8>,
    /// For each tag, the revision after which the watch has begun, and the number of changes that it has reported.
    told: RefCell<BTreeMap<usize, (Index, usize)>>,
}

/// The stream of changes from one shard.
struct Feed {
    shard: ShardId,
    position: Option<Token>,
    /// The slots that the shard has to confirm; none for a watch that knows nothing of shards.
    owned: Option<Slots>,
    is_for_leader: bool,
    answers: Option<Answers>,
}

/// The feeds of a watch, each waiting for its next page.
type Feeds = BTreeMap<ShardId, Local<(Feed, Result<Vec<u8>, Error>)>>;

impl Feed {
    fn new(shard: ShardId, position: Option<Token>, owned: Option<Slots>) -> Self {
        Self { shard, position, owned, is_for_leader: false, answers: None }
    }
}

fn changes_of(page: &[u8]) -> (Token, Vec<Change<'_>>) {
    match extended_outcome(page) {
        extension::Outcome::Changes { through, changes } => (through, changes),
        other => panic!("a watch is answered with {other:?}"),
    }
}

/// Watches one key or a range, and begins anew if that ends. Returns once the world is `quiet` and all was reported.
pub(super) async fn watch(client: Rc<Client>, is_of_one_key: bool, quiet: Moment) {
    let (start, end) = match (is_of_one_key, key(among(KEYS))) {
        (true, key) => (key.to_vec(), [&key[..], &[0]].concat()),
        (false, _) => (key(among(KEYS / 2)).to_vec(), key(KEYS).to_vec()),
    };
    let watch = Rc::new(Watch { client, start, end, told: RefCell::default() });
    let follow = async {
        loop {
            let Err(error) = watch.follow().await;
            note(|| format!("a watch ends: {error}"));
            match error {
                Error::Refused(Refusal::HistoryLost { .. }) => count("watches whose history is lost"),
                error if error.is_moved() => count("watches whose token is refused"),
                error => assert_eq!(error.kind(), ErrorKind::Retryable, "a watch ends: {error}"),
            }
            watch.told.take();
            sleep(50 * MILLISECOND).await;
        }
    };
    let catch_up = async {
        sleep(quiet - now()).await;
        let tags = || Vec::from_iter(watch.told.borrow().keys().copied());
        while world(|world| tags().into_iter().any(|tag| watch.next_change(&world.oracle, tag).is_some())) {
            sleep(20 * MILLISECOND).await;
        }
    };
    future::or(catch_up, follow).await;
}

impl Watch {
    fn range(&self) -> Range<'_> {
        Range { start: &self.start, end: RangeEnd::Before(&self.end) }
    }

    fn next_change<'a>(&self, oracle: &'a Oracle, tag: usize) -> Option<Change<'a>> {
        let (after, told) = self.told.borrow()[&tag];
        let changes = oracle.keys[tag].changes(after, Index::MAX);
        changes.filter(|change| (&self.start[..]..&self.end[..]).contains(&change.key)).nth(told)
    }

    fn begins(&self, slots: &Slots, after: Token) {
        world(|world| world.oracle.check_token(after, slots, &Default::default()));
        self.told.borrow_mut().extend(tags_in(slots).map(|tag| (tag, (after.index, 0))));
    }

    fn report(&self, change: Change<'_>) {
        let tag = tag_of(change.key);
        world(|world| {
            assert_eq!(
                Some(change),
                self.next_change(&world.oracle, tag),
                "a watch is not told the next change"
            )
        });
        self.told.borrow_mut().entry(tag).and_modify(|(_, told)| *told += 1);
        self.client.has_seen(tag, change.index);
        count("changes that watches report");
    }

    async fn follow(self: &Rc<Self>) -> Result<std::convert::Infallible, Error> {
        let (router, slots) = (&self.client.router, Slots::of_range(&self.range()));
        let after = if router.map().is_none() { self.follow_plainly(&slots).await? } else { None };
        while router.map().is_none_or(|map| map.shards().count() < world(|world| world.plan.quorums.len())) {
            router.report(HOME, Request::Report, PATIENCE).await?;
            sleep(10 * MILLISECOND).await;
        }
        let (mut legs, mut feeds) = self.find(&slots, after).await?;
        loop {
            feeds.retain(|shard, _| legs.start(*shard).is_some());
            for shard in legs.shards() {
                let feed = || self.waiting(Feed::new(shard, legs.start(shard), Some(Slots::default())));
                feeds.entry(shard).or_insert_with(feed);
            }
            let (feed, page) = poll_fn(|cx| {
                feeds
                    .values_mut()
                    .map(|feed| feed.as_mut().poll(cx))
                    .find(Poll::is_ready)
                    .unwrap_or(Poll::Pending)
            })
            .await;
            let shard = feed.shard;
            feeds.insert(shard, self.waiting(feed));
            match page {
                Ok(page) => self.take(shard, &page, &mut legs, &mut feeds).await?,
                Err(error) if error.kind() == ErrorKind::Retryable => {}
                Err(error) => return Err(error),
            }
            // The application is slow, or stops and continues after its position.
            if one_in(20) {
                sleep(below(400 * MILLISECOND)).await;
                if one_in(2) {
                    count("watches that continue after a position");
                    feeds.clear();
                    match Vec::from_iter(legs.shards())[..] {
                        [shard] => (legs, feeds) = self.find(&slots, legs.start(shard)).await?,
                        _ => router.doubt(),
                    }
                }
            }
        }
    }

    /// Watches as in a cluster without shards, until that is refused. Returns the position then.
    async fn follow_plainly(&self, slots: &Slots) -> Result<Option<Token>, Error> {
        let mut feed = Feed::new(HOME, None, None);
        loop {
            let has_begun = feed.position.is_some();
            match self.page(&mut feed).await {
                Ok(page) => {
                    let (through, changes) = changes_of(&page);
                    if !has_begun {
                        self.begins(slots, through);
                    }
                    self.client.caller.saw(HOME, through);
                    changes.into_iter().for_each(|change| self.report(change));
                }
                Err(error) if error.is_moved() => {
                    count_if(has_begun, "watches that see the division");
                    return Ok(feed.position);
                }
                Err(error) if error.kind() == ErrorKind::Retryable => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Finds the legs of a watch that begins now, or after a token.
    async fn find(self: &Rc<Self>, slots: &Slots, after: Option<Token>) -> Result<(Legs, Feeds), Error> {
        let router = &self.client.router;
        let begin = |shard, owned, is_for_leader| async move {
            let mut feed = Feed { is_for_leader, ..Feed::new(shard, after, Some(owned)) };
            let page = self.page(&mut feed).await?;
            assert_eq!(changes_of(&page).1, [], "the first page has no changes");
            self.client.caller.saw(shard, changes_of(&page).0);
            Ok(feed)
        };
        let begun = match after.map(shard_of) {
            None => {
                let attempt =
                    |shard, owned, consistency| begin(shard, owned, consistency != Consistency::Local);
                router.read(slots, Consistency::Local, instant(now()) + PATIENCE, attempt).await?
            }
            Some(shard) => {
                let mut begun = begin(shard, slots.clone(), false).await;
                if begun.as_ref().is_err_and(Error::is_moved) {
                    router.follow(shard, PATIENCE).await?;
                    begun = begin(shard, slots.clone(), true).await;
                }
                router.doubt();
                vec![(slots.clone(), begun?)]
            }
        };
        let (mut legs, mut feeds) = (Legs::default(), Feeds::new());
        for (slots, feed) in begun {
            let position = feed.position.expect("it has begun");
            if after.is_none() {
                self.begins(&slots, position);
            }
            legs.add(slots, position);
            if legs.start(shard_of(position)) == Some(position) {
                feeds.insert(shard_of(position), self.waiting(feed));
            }
        }
        Ok((legs, feeds))
    }

    /// Reports the changes of a page that are new, and follows the slots that leave in it.
    async fn take(
        &self,
        shard: ShardId,
        page: &[u8],
        legs: &mut Legs,
        feeds: &mut Feeds,
    ) -> Result<(), Error> {
        let (through, changes) = changes_of(page);
        self.client.caller.saw(shard, through);
        for (at, change) in changes.iter().enumerate() {
            if let (Departure::KEY, Event::Set { value, .. }) = (change.key, change.event) {
                let mut departure: Departure = parse(value).unwrap();
                if self.client.router.learn_departure(&departure) {
                    let client = self.client.clone();
                    spawn(async move { _ = client.router.follow(shard, PATIENCE).await });
                }
                if is_on(Mutant::WatchResumesAtNow) {
                    departure.after =
                        self.client.router.report(departure.to, Request::Report, PATIENCE).await?.token;
                }
                if legs.follow(&departure, change.index) {
                    count("departures that watches follow");
                    feeds.remove(&departure.to);
                }
            } else if legs.wants(shard, change.key, change.index) {
                self.report(*change);
            }
            if changes.get(at + 1).is_some_and(|next| next.index > change.index) {
                legs.reach(Token { index: change.index, ..through });
            }
        }
        legs.reach(through);
        Ok(())
    }

    fn waiting(self: &Rc<Self>, mut feed: Feed) -> Local<(Feed, Result<Vec<u8>, Error>)> {
        let watch = self.clone();
        Box::pin(async move {
            let page = watch.page(&mut feed).await;
            (feed, page)
        })
    }

    /// The next page of a feed. If its replica fails, the feed continues at any.
    async fn page(&self, feed: &mut Feed) -> Result<Vec<u8>, Error> {
        let next = match &feed.answers {
            Some(answers) => within(SILENCE, answers.recv()).await.and_then(Result::ok),
            None => None,
        };
        let page = match next.as_deref().and_then(outcome) {
            Some(Outcome::Refused(refusal)) if refusal.is_moved() => return Err(refusal.into()),
            Some(_) => None,
            None => next.clone(),
        };
        let page = match page {
            Some(page) => page,
            None => self.connect(feed).await?,
        };
        feed.position = Some(changes_of(&page).0);
        Ok(page)
    }

    async fn connect(&self, feed: &mut Feed) -> Result<Vec<u8>, Error> {
        feed.answers = None;
        let (range, after) = (self.range(), feed.position);
        let request = extended(match feed.owned.clone() {
            Some(owned) => Operation::WatchShard { range, after, owned },
            None => Operation::Watch { range, after },
        });
        let sending = Sending {
            cluster: feed.shard,
            is_for_leader: feed.is_for_leader,
            request,
            until: now() + SECOND,
        };
        let mut begun = self.client.caller.harmless(&sending).await;
        // Another replica may still have the history.
        for _ in 0..8 {
            if matches!(begun, Err(Error::Refused(Refusal::HistoryLost { .. }))) {
                begun = self.client.caller.harmless(&sending).await;
            }
        }
        let (page, answers) = begun?;
        feed.owned.iter_mut().for_each(|owned| *owned = Slots::default());
        (feed.answers, feed.is_for_leader) = (Some(answers), false);
        Ok(page)
    }
}
