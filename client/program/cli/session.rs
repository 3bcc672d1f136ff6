//! The session of a command that makes one write. In it, the write is sent again after a failover, and happens once.
//!
//! A session must not make a write fail. So opening it has a timeout of its own, and a write that can only succeed
//! without a session is sent without one.

use std::time::Duration;

use quorate_client::shard::ShardId;
use quorate_client::{Acks, Client, Error, ErrorKind, Reason, WriteCall, internal};
use quorate_protocol::response::Refusal;
use smol::{Timer, future};

/// How long a write that needs no commit waits for the commit that opens its session. This is enough for healthy
/// followers nearby, and less than the time after which a leader without followers refuses writes.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(100);

/// How long a command waits for the end of its session. The leader ends it also if the answer takes longer.
const CLOSE_WAIT_MAX: Duration = Duration::from_millis(250);

/// Opens the session for a write that waits for `acks`, and then lets `send` carry out the write that `call` builds.
pub(super) async fn write<'a, T>(
    client: &Client,
    acks: Acks,
    call: impl Fn() -> WriteCall<'a>,
    mut send: impl AsyncFnMut(WriteCall<'a>) -> Result<T, Error>,
) -> Result<T, Error> {
    // Each shard has its own sessions and its own quorum.
    let shard = internal::find_owner(call()).await?;
    let opening = internal::open_session(call().acks(acks));
    match internal::within(Box::pin(stop_waiting(client, shard, acks)), opening).await {
        Some(Ok(())) => match send(call()).await {
            // Nothing has changed. The store may only lack room for the result, which the session would keep.
            Err(error) if error.reason() == Reason::MemoryFull => {}
            sent => return sent,
        },
        // The leader will refuse the write, too. Only that refusal counts for the alert on failing writes.
        Some(Err(Error::Refused(Refusal::NoQuorum { .. } | Refusal::Blocked(_)))) => {}
        Some(Err(error)) if error.kind() != ErrorKind::Refused => return Err(error),
        // If the write is refused, too, its error names what it lacks, such as the permission for its key.
        Some(Err(_)) | None => {}
    }
    send(internal::without_session(call())).await
}

/// Ends when a write for fewer copies than the quorum has waited long enough for its session. Never ends for others.
async fn stop_waiting(client: &Client, shard: ShardId, acks: Acks) {
    if let Acks::Copies(copies) = acks
        && let Ok(quorum) = internal::quorum_of(client, shard).await
        && copies < quorum
    {
        Timer::after(COMMIT_WAIT_MAX).await;
    } else {
        future::pending().await
    }
}

/// Ends the sessions of a command, so that they do not push those of applications out of the cluster's table.
pub(super) async fn close(client: &Client) {
    let closing = async {
        // A write below the quorum may have gone ahead of its session.
        internal::wait_for_openings(client).await;
        client.close().await;
    };
    internal::within(Timer::after(CLOSE_WAIT_MAX), closing).await;
}
