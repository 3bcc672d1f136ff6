//! When a write is acknowledged: what the client asks for, and what the cluster can meet.

use quorate_protocol::Quorums;
use quorate_protocol::extension::Write;
use quorate_protocol::request::{Acks, WriteOptions};
use quorate_protocol::response::Refusal;

/// The condition on which a write is acknowledged to its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AckLevel {
    /// The write is committed and applied. `copies` is the number of replicas that must hold the write, as
    /// the client asked; 0 if it named no number. `copies` is at most the quorum at the time of the request,
    /// so it matters only if the quorum is lowered before the commit.
    Commit { copies: u8 },
    /// At least `copies` replicas hold the write. With `progress`, the client also gets a message whenever
    /// further replicas hold the write.
    Copies { copies: u8, progress: bool },
}

impl AckLevel {
    /// The condition for a request that names no number of copies.
    pub(super) const COMMIT: Self = Self::Commit { copies: 0 };
}

/// Determines when a write with these options is acknowledged. Refuses options that the cluster cannot meet.
pub(super) fn ack_level(
    options: &WriteOptions,
    write: &Write<'_>,
    quorums: Quorums,
) -> Result<AckLevel, Refusal> {
    let (replicas, quorum) = (quorums.replicas(), quorums.quorum());
    let copies = match options.acks {
        Acks::Quorum => quorum,
        Acks::All => replicas,
        Acks::Copies(copies) => copies,
    };
    if !(1..=replicas).contains(&copies) {
        return Err(Refusal::BadRequest(format!(
            "{copies} copies of the write were asked for, and the cluster has {replicas} replicas: ask for 1 to \
             {replicas}"
        )));
    }
    if copies < quorum && write.is_conditional() {
        return Err(Refusal::BadRequest(format!(
            "a write with a condition has a result only once {quorum} replicas hold it, and so has an increment: ask \
             for {quorum} copies or more, not {copies}"
        )));
    }
    Ok(match options.progress {
        true => AckLevel::Copies { copies: replicas, progress: true },
        false if options.acks == Acks::Quorum => AckLevel::COMMIT,
        false if copies == quorum => AckLevel::Commit { copies },
        false => AckLevel::Copies { copies, progress: false },
    })
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::Mutation;

    use super::*;

    #[test]
    fn only_other_numbers_of_copies_than_the_quorum_are_tracked() {
        let level = |copies| {
            let options = WriteOptions { acks: Acks::Copies(copies), ..WriteOptions::default() };
            ack_level(&options, &Write::One(Mutation::Delete { key: b"a" }), Quorums::new(3, 2).unwrap())
                .unwrap()
        };
        let tracked = |copies| AckLevel::Copies { copies, progress: false };
        assert_eq!([1, 2, 3].map(level), [tracked(1), AckLevel::Commit { copies: 2 }, tracked(3)]);
    }
}
