//! Applications that watch all keys. The library must return each change once and in order, whichever nodes it asks.
//!
//! A watcher may stop reading for a while, and may go on from its token with another watch. When the cluster is at
//! rest, each watcher must have got everything.

use quorate_client::{Change, Error, ErrorKind, Event, Events, ReadFrom, Refusal, SessionToken, Watch};
use quorate_protocol::{Index, response};

use super::counts::Happened;
use super::{Cluster, cluster};
use crate::sim::world::seed::{MILLISECOND, SECOND, below, count, note, now, one_in};
use crate::sim::world::tasks::{sleep, within};

/// A watch in either form of the library.
enum AnyWatch {
    Changes(Box<Watch>),
    Events(Box<Events>),
}

impl AnyWatch {
    async fn begin(&mut self) -> Result<(), Error> {
        match self {
            Self::Changes(watch) => watch.begin().await,
            Self::Events(events) => events.begin().await,
        }
    }

    async fn next(&mut self) -> Result<Change, Error> {
        let endless = "only an error ends a watch";
        match self {
            Self::Changes(watch) => watch.next().await.expect(endless),
            Self::Events(events) => Ok(match events.next().await.expect(endless)? {
                Event::Set(entry) => {
                    Change { index: entry.revision, key: entry.key, value: Some(entry.value) }
                }
                Event::Deleted { key, index, .. } | Event::Expired { key, index, .. } => {
                    Change { index, key, value: None }
                }
                other => panic!("{other:?} is no change"),
            }),
        }
    }

    fn token(&self) -> SessionToken {
        let token = match self {
            Self::Changes(watch) => watch.token(),
            Self::Events(events) => events.token(),
        };
        token.expect("the watch has begun")
    }
}

pub(super) async fn run() {
    let watcher = cluster(|cluster| cluster.watched.len());
    cluster(|cluster| cluster.watched.push(0));
    let client = cluster(|cluster| cluster.client(1)).read_from(ReadFrom::Spread).connect().unwrap();
    let mut token = None;
    loop {
        sleep(below(200 * MILLISECOND)).await;
        let watch = token.into_iter().fold(client.watch(..), Watch::after);
        let has_events = cluster(|cluster| cluster.workload.steps.is_some()) && !one_in(3);
        let watch = if has_events {
            AnyWatch::Events(watch.events().into())
        } else {
            AnyWatch::Changes(watch.into())
        };
        let ended = follow(watcher, watch, &mut token).await;
        note(|| format!("watcher {watcher} ends a watch at {token:?}: {ended:?}"));
        match ended {
            Err(Error::Refused(Refusal::HistoryLost { .. })) => {
                count(Happened::HistoriesLost);
                token = None;
            }
            Err(error) => assert_eq!(error.kind(), ErrorKind::Retryable, "a good watch ends: {error}"),
            Ok(()) => {}
        }
    }
}

/// Follows a watch for a while, and keeps its token.
async fn follow(watcher: usize, mut watch: AnyWatch, token: &mut Option<SessionToken>) -> Result<(), Error> {
    watch.begin().await?;
    let mut through = token.get_or_insert(watch.token()).index();
    // The number of changes that were returned after that entry.
    let mut returned = 0;
    let until = now() + below(8 * SECOND);
    let is_faulty = || cluster(|cluster| cluster.is_faulty);
    while now() < until || !is_faulty() {
        if let Some(change) = within(200 * MILLISECOND, watch.next()).await.transpose()? {
            cluster(|cluster| cluster.check_change_of_watcher(through, returned, &change));
            returned += 1;
        }
        let reached = token.insert(watch.token()).index();
        let passed = cluster(|cluster| cluster.oracle.keys.changes(through, reached).count());
        returned = returned
            .checked_sub(passed)
            .expect("the token of a watch passes no change that was not returned");
        through = reached;
        cluster(|cluster| cluster.watched[watcher] = through);
        if one_in(100) && is_faulty() {
            sleep(below(SECOND)).await;
        }
    }
    Ok(())
}

impl Cluster {
    fn check_change_of_watcher(&self, through: Index, returned: usize, change: &Change) {
        let wanted = self.oracle.keys.changes(through, self.oracle.last()).nth(returned);
        let wanted = wanted.map(|wanted| Change::from(response::Change::from(wanted)));
        assert_eq!(Some(change), wanted.as_ref(), "change {returned} of a watch after entry {through}");
        count(Happened::WatchedChanges);
    }

    pub(super) fn watchers_know_everything(&self) -> bool {
        self.watched.iter().all(|through| *through == self.oracle.last())
    }
}
