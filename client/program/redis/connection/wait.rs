//! `WAIT` and `WAITAOF`. An acknowledged write has n copies already, and these commands can wait for more.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_io::Timer;
use quorate_client::internal::{self, Action, Step};
use quorate_client::{Acks, Client, Condition, Durability, Error, ErrorKind, Receipt, Refusal};
use quorate_protocol::request::Token;
use quorate_protocol::shard::{ShardId, shard_of};

use super::session::Failure;
use crate::redis::commands::{Command, integer};
use crate::redis::resp::{Bytes, Reply};

/// The pause after a try that has not brought enough copies.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The connection's last write at each shard, and one of its keys. A replica that holds it holds the earlier ones, too.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<ShardId, (Bytes, Receipt)>);

impl Copies {
    pub(super) fn note(&mut self, key: Bytes, receipt: Receipt) {
        let last = self
            .0
            .entry(shard_of(Token { term: receipt.term, index: receipt.index }))
            .or_insert((Bytes::new(), receipt));
        if receipt.index >= last.1.index {
            *last = (key, receipt);
        }
    }

    pub(super) async fn wait(&mut self, client: &Client, command: &Command) -> Result<Reply, Failure> {
        let is_on_disks = command.name() == "waitaof";
        if is_on_disks && !(0..=1).contains(&integer(&command[1])?) {
            Err(Reply::error("ERR value is out of range, value must between 0 and 1"))?;
        }
        let followers = integer(&command[command.len() - 2])?;
        if is_on_disks && followers < 0 {
            Err(Reply::error("ERR value is out of range, must be positive"))?;
        }
        let until = match integer(&command[command.len() - 1]) {
            Ok(0) => None,
            Ok(ms @ 1..) => Instant::now().checked_add(Duration::from_millis(ms as u64)),
            Ok(_) => Err(Reply::error("ERR timeout is negative"))?,
            Err(_) => Err(Reply::error("ERR timeout is not an integer or out of range"))?,
        };
        for (key, receipt) in self.0.values_mut() {
            *receipt =
                wait_for_copies(client, key, *receipt, followers.clamp(0, 254) as u8 + 1, until).await?;
        }
        let receipts = self.0.values().map(|(_, receipt)| (receipt.holders.len(), receipt.durability));
        let (copies, durability) =
            match receipts.min_by_key(|(copies, durability)| (*durability == Durability::Fsync, *copies)) {
                Some(fewest) => fewest,
                None => client
                    .status(false)
                    .await
                    .map(|status| (status.view().quorums.replicas().into(), status.view().durability))?,
            };
        match (is_on_disks, durability) {
            (false, _) => Ok((copies - 1).into()),
            (true, Durability::Fsync) => Ok(Reply::Array(vec![Reply::Integer(1), (copies - 1).into()])),
            (true, Durability::Os) => {
                Err(Reply::error("ERR WAITAOF needs nodes that run with --durability fsync").into())
            }
        }
    }
}

/// Waits until a write has this many copies, or all that there can be, or the time is over. A later write that changes
/// nothing asks for them.
async fn wait_for_copies(
    client: &Client,
    key: &Bytes,
    mut best: Receipt,
    copies: u8,
    until: Option<Instant>,
) -> Result<Receipt, Error> {
    let mut acks = Acks::Copies(copies);
    while best.holders.len() < copies.into() {
        let left = until.map_or(client.deadline(), |until| until.saturating_duration_since(Instant::now()));
        if left.is_zero() {
            break;
        }
        let check = Step { key: key.into(), condition: Some(Condition::Present), action: Action::Check };
        let write = internal::write_steps(client, vec![check]).acks(acks);
        match write.deadline(left.min(client.deadline())).await {
            // There are not that many replicas, so the count that Redis would wait for cannot come.
            Err(Error::Refused(Refusal::BadRequest(_))) if acks != Acks::All => {
                acks = Acks::All;
                continue;
            }
            Err(error) if error.kind() == ErrorKind::Refused => return Err(error),
            Ok(written) if written.receipt.holders.len() > best.holders.len() => best = written.receipt,
            _ => {}
        }
        if best.holders.len() >= copies.into()
            || acks == Acks::All && best.holders.len() >= replicas(client).await
        {
            break;
        }
        Timer::after(RETRY_PAUSE.min(left)).await;
    }
    Ok(best)
}

async fn replicas(client: &Client) -> usize {
    client.status(false).await.map_or(usize::MAX, |status| status.view().quorums.replicas().into())
}
