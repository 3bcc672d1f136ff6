//! Carries the changes of one region to another.
//!
//! The exchange runs near the sender, and sends pages without waiting for their answers. So a change needs the
//! link's delay once. It keeps no state: the receiver stores its position with each page, and refuses a page that
//! does not follow. So an exchange can die at any time, and a second one does no harm.

use std::mem::replace;
use std::time::Duration;

use futures_lite::future::or;
use quorate_protocol::region::{Answer, Occupant, Outcome, Page, Position, Request, State, Step};

use super::{Calls, Network, Place, report, step};
use crate::model::error::Error;
use crate::shards::Boxed;

/// How long a region may take for one request. This outlasts a failover.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// The pause after a page that has reached the sender's last change. Changes gather meanwhile, so the receiver
/// syncs its log once for all of them.
const PACE: Duration = Duration::from_millis(5);

/// After this time an empty page is sent, too. It tells the receiver that it is up to date.
const SILENCE: Duration = Duration::from_millis(900);

/// The most pages without an answer. At the [`PACE`], they fill a round trip of 320 ms.
const PAGES_MAX: usize = 64;

/// When an exchange ends, if nothing fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// When the receiver has merged a page with the sender's last change.
    CaughtUp,
    /// Never.
    Dropped,
}

/// Carries changes from one region to another. `merged` is told the receiver's position after each page.
pub async fn exchange(
    network: &dyn Network,
    (from, to): (Place, Place),
    until: Until,
    merged: &(dyn Fn(Position) + Send + Sync),
) -> Result<(), Error> {
    let (sender, receiver) = (state(network, from).await?, state(network, to).await?);
    if sender.roster.id != receiver.roster.id {
        return Err(Error::bad_request("the two clusters share their keys with different regions"));
    }
    if receiver.roster.turns()[usize::from(sender.own.seat)] > sender.own.turn {
        return Err(Error::bad_request(
            "the others have removed this region: run 'quorate regions remove' for it here, too",
        ));
    }
    // A receiver that has not heard of the sender yet learns of it from the first page.
    let mut position = receiver.peer(sender.own).map_or(0, |peer| peer.merged);
    while let Some(stored) =
        stream(network, (from, to), (sender.own, receiver.own), position, until, merged).await?
    {
        position = stored;
    }
    Ok(())
}

pub(super) async fn state(network: &dyn Network, at: Place) -> Result<State, Error> {
    let state = report(network, at, PATIENCE).await?.state;
    state.ok_or_else(|| Error::bad_request("it is no region: add it with 'quorate regions add'"))
}

enum Event {
    Read(Result<Page, Error>),
    /// The answer to a page, the page's last change, and whether that was the sender's last.
    Sent(Result<Outcome, Error>, Position, bool),
}

/// Sends the pages after a position. Returns the receiver's position if it has refused one, as pages can overtake
/// each other after a failover.
async fn stream(
    network: &dyn Network,
    (from, to): (Place, Place),
    (sender, receiver): (Occupant, Occupant),
    mut sent: Position,
    until: Until,
    merged: &(dyn Fn(Position) + Send + Sync),
) -> Result<Option<Position>, Error> {
    let read = |after, pause: Duration| -> Boxed<'_, Event> {
        Box::pin(async move {
            let waits = !pause.is_zero();
            if waits {
                network.pause(pause).await;
            }
            Event::Read(
                match network.ask(from, Request::Read { to: receiver, after, waits }, PATIENCE).await {
                    Ok(Answer::Page(page)) if page.from == sender => Ok(page),
                    // The positions of its successor begin again.
                    Ok(Answer::Page(_)) => Err(Error::bad_request("the sender was removed and added again")),
                    answer => answer.and(Err(Error::BadAnswer)),
                },
            )
        })
    };
    let (mut reading, mut sending) = (read(sent, Duration::ZERO), Calls::new(Vec::new()));
    let (mut stored, mut end_due) = (sent, network.now());
    loop {
        let has_room = sending.len() < PAGES_MAX;
        match if has_room { or(sending.next(), &mut reading).await } else { sending.next().await } {
            Event::Read(page) => {
                let mut page = page?;
                // The pages since the last one that was sent have had nothing for the receiver.
                let (after, through, is_end) =
                    (replace(&mut page.after, sent), page.through, page.end.is_some());
                let has_more = !is_end && through > after;
                // Another exchange may be ahead.
                reading = read(through.max(stored), if has_more { Duration::ZERO } else { PACE });
                if !page.versions.is_empty()
                    || is_end && (until == Until::CaughtUp || network.now() >= end_due)
                {
                    end_due = if is_end { network.now() + SILENCE } else { end_due };
                    let answer = step(network, to, Step::Merge(page), PATIENCE);
                    sending.running.push(Box::pin(async move { Event::Sent(answer.await, through, is_end) }));
                    sent = through;
                }
            }
            Event::Sent(answer, through, is_end) => {
                let Outcome::Merged(position) = answer? else { return Err(Error::BadAnswer) };
                merged(position);
                if position < through {
                    return Ok(Some(position));
                } else if is_end && until == Until::CaughtUp {
                    // Another exchange may always be ahead, so that no last page of this one is merged.
                    let has_had_end =
                        |its: State| its.peer(sender).is_some_and(|peer| peer.caught_up_at.is_some());
                    if position == through || has_had_end(state(network, to).await?) {
                        return Ok(None);
                    }
                }
                stored = stored.max(position);
            }
        }
    }
}
