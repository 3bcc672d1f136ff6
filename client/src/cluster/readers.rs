//! The background tasks that tell the [route](super::route) where reads should go, so that no call of the application
//! has to find out: pings of the servers that get reads, and probes of those that the client avoids.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_protocol::request::{Consistency, Operation};
use quorate_protocol::response::Refusal;
use quorate_protocol::{extension, user};

use crate::cluster::deadline::{Deadline, within};
use crate::cluster::link::Link;
use crate::cluster::route::{Confidence, PING_TIMEOUT};
use crate::cluster::shared::Shared;
use crate::model::reply::{Answer, Reply};
use crate::runtime::{self, Timer};

/// The time limit of a probe, which checks whether a server that the client avoids is available again. It is
/// less than the time between two probes.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The key that a client reads to find out how far a node has applied the log. It never exists, and every
/// client may read it.
pub(crate) const PROBE_KEY: &[u8] = user::RESERVED;

/// What a replica is chosen for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Read(crate::Consistency),
    /// A watch, or a question about a node. It causes no pings, which would keep a connection to every node.
    Other,
}

/// The replica for a call that any replica may answer.
pub(super) struct Reader {
    pub(super) link: Arc<Link>,
    pub(super) confidence: Confidence,
    pub(super) is_leader: bool,
    /// Whether the client knows another server.
    pub(super) has_fallback: bool,
}

impl Shared {
    /// Chooses a replica, and begins the pings and the probe that are due.
    #[inline]
    pub(super) fn reader(self: &Arc<Self>, purpose: Purpose, now: Instant) -> Reader {
        let (reader, pings, probe) = self.with_links(|route, links| {
            let choice = route.server_for_read(self.settings.read_from, now, |index| links[index].load());
            let reader = Reader {
                link: links[choice.index].clone(),
                confidence: choice.confidence,
                is_leader: route.leader() == Some(choice.index),
                has_fallback: links.len() > 1,
            };
            let pings = if purpose != Purpose::Other { route.take_due_pings(now) } else { Vec::new() };
            let probe = route.next_probe(now, self.settings.probe_pause);
            (reader, pings, probe.map(|index| (index, route.was_behind(index))))
        });
        pings.into_iter().for_each(|index| self.ping(self.link_at(index), purpose));
        if let Some((index, was_behind)) = probe {
            self.probe(self.link_at(index), was_behind);
        }
        reader
    }

    /// Returns the link for a read after the first ping has found a current replica, which is then the nearest. Takes
    /// a guess after `until`.
    pub(super) async fn await_reader(self: &Arc<Self>, purpose: Purpose, until: Instant) -> Arc<Link> {
        loop {
            let ping_ended = self.ping_ended.listen();
            let reader = self.reader(purpose, runtime::now());
            if reader.confidence != Confidence::Guessed
                || within(Timer::at(until), ping_ended).await.is_none()
            {
                return reader.link;
            }
        }
    }

    /// Measures the distance to a server, and asks whether it is stale.
    ///
    /// A server that lags behind or is far from the leader answers pings at once, but reads late. So if its reads have been
    /// slow, a read of the same kind follows, which shows when it has recovered.
    #[cold]
    fn ping(self: &Arc<Self>, link: Arc<Link>, purpose: Purpose) {
        let shared = self.clone();
        self.spawn(async move {
            let result =
                link.timed_exchange(&extension::Operation::Staleness, Deadline::after(PING_TIMEOUT)).await;
            shared.update_server(&link, |route, index| match &result {
                Some((answer, request)) => {
                    route.note_ping(index, request.age(), shows_stale(answer), runtime::now())
                }
                None => route.note_failed_ping(index, runtime::now()),
            });
            shared.ping_ended.notify_all();
            if result.is_some() && link.load().may_count_as_slow() {
                let consistency = match purpose {
                    Purpose::Read(crate::Consistency::Linearizable) => Consistency::LinearizableAtMember,
                    Purpose::Read(crate::Consistency::Session) => {
                        Consistency::Session(shared.sessions.seen())
                    }
                    _ => Consistency::Local,
                };
                let read = Operation::Get { consistency, key: PROBE_KEY };
                if let Some((_, request)) = link.timed_exchange(&read, Deadline::after(PROBE_TIMEOUT)).await {
                    link.note_timed_answer(request);
                }
            }
        });
    }

    /// Checks in a background task whether an avoided server is available again. If the server does not
    /// answer, its connection is closed.
    ///
    /// With `was_behind`, the server must also have caught up. It must have applied the last entry that this
    /// client has seen, and the last entry that the leader has reported as committed.
    pub(super) fn probe(self: &Arc<Self>, link: Arc<Link>, was_behind: bool) {
        let shared = self.clone();
        self.spawn(async move {
            // The handshake that is under way already shows whether the server is available.
            if link.is_dialling() {
                return;
            }
            let seen_token = shared.sessions.seen();
            let committed_token = shared.leader_log_position.committed();
            let required_token =
                if committed_token.index > seen_token.index { committed_token } else { seen_token };
            let operation = match was_behind {
                true => Operation::Get { consistency: Consistency::Session(required_token), key: PROBE_KEY },
                false => Operation::Ping,
            };
            let is_available = match link.exchange(&operation, Deadline::after(PROBE_TIMEOUT)).await {
                // A refusal shows that the server is alive, but not that it has caught up.
                Ok(Answer::Refused(_)) => !was_behind,
                // Any reply shows that the server is available. A probe that had to connect first ends
                // without a reply. That does no harm, because a server that accepts a connection counts as
                // available, too.
                answer => matches!(answer, Ok(Answer::Reply(_))),
            };
            if is_available {
                shared.mark_available(&link);
            }
        });
    }
}

/// Whether the answer to a ping shows that other servers are better. A server that does not know the question does not.
fn shows_stale(answer: &Answer) -> bool {
    !matches!(
        answer,
        Answer::Reply(Reply::Staleness { is_stale: false }) | Answer::Refused(Refusal::Unsupported(_))
    )
}
