//! Tells operators which node lacks disk space. Programs read that with [`Room`](quorate_protocol::room::Room).

use quorate_protocol::NodeSet;
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::room::Lack;
use quorate_protocol::vitals::DiskSpace;

use super::DiskNeeds;
use crate::node::storage::Storage;
use crate::replica::Time;
use crate::storage::checkpoint;

impl Storage {
    pub(crate) fn problems(&self, leads: bool) -> impl Iterator<Item = Problem> {
        let own = self.shortage_message(leads).map(|text| Problem::new(ProblemKind::DiskLow, None, text));
        let followers = if leads { self.followers_without_room() } else { None };
        let failure =
            self.checkpoints.retries.why().map(|why| Problem::new(ProblemKind::CheckpointFails, None, why));
        [own, followers, failure].into_iter().flatten()
    }

    pub(super) fn shortage_message(&self, leads: bool) -> Option<String> {
        let data = checkpoint::expected_bytes(&self.store);
        let needs = DiskNeeds::of(data, 0);
        let less_than = |bytes: u64| format!("less than {} MiB", bytes.div_ceil(1 << 20));
        let (threshold, effect) = match self.lack_within(self.space.data_bytes_max) {
            Lack::Nothing if !self.space.is_low => return None,
            Lack::Nothing => (less_than(needs.not_low), "new data may be refused".into()),
            lack @ Lack::Growth => {
                (less_than(needs.writable), format!("it {} while it leads", lack.effect()))
            }
            lack @ Lack::Checkpoint => (
                "too little beside its files".into(),
                format!("a checkpoint does not fit, and the node {} while it leads", lack.effect()),
            ),
        };
        // Deletes do not reach a follower that has dropped out.
        let deletable = if leads { "keys" } else { "other programs' files" };
        let DiskSpace { usable_bytes, needed_bytes, .. } = self.disk_space();
        Some(format!(
            "this node can use {} MiB of disk space, which for {} MiB of data is {threshold}, so {effect}: enlarge the \
             disk to give it {} MiB, or delete {deletable}",
            usable_bytes? >> 20,
            data >> 20,
            needed_bytes >> 20
        ))
    }

    /// Why syncs take this long, if the log is slowed down for lack of space.
    pub(crate) fn throttle_message(&self, sync: Time) -> Option<String> {
        (self.space.is_throttled || self.disk.waits_for_quota()).then(|| {
            let seconds = sync.as_secs_f32();
            format!(
                "writes wait for {seconds:.1} s while this node frees disk space: {}",
                self.space_advice()
            )
        })
    }

    /// What to do if the node cannot free space as fast as writes take it.
    pub(crate) fn space_advice(&self) -> String {
        if let Some(why) = self.checkpoints.retries.why() {
            return why.to_string();
        }
        let DiskSpace { usable_bytes, needed_bytes, .. } = self.disk_space();
        let usable_bytes = usable_bytes.unwrap_or_default();
        let (usable_mib, needed_mib) = (usable_bytes >> 20, needed_bytes >> 20);
        match usable_bytes < needed_bytes {
            true => {
                format!(
                    "it can use {usable_mib} MiB and should have {needed_mib} MiB, so enlarge the disk, or delete other programs' files"
                )
            }
            false => format!(
                "it can use {usable_mib} MiB, and a larger or faster disk would keep up with this load"
            ),
        }
    }

    fn followers_without_room(&self) -> Option<Problem> {
        let lacking = self.space.others.iter().filter(|(_, limit)| self.lack_within(*limit) != Lack::Nothing);
        let nodes = NodeSet::from_iter(lacking.map(|(node, _)| *node));
        let names = nodes
            .iter()
            .map(|node| format!("node {node}"))
            .reduce(|all, next| format!("{all} and {next}"))?;
        let effect = match self.lack_within(self.space.quorum_bytes_max) {
            Lack::Nothing => "new data depends on the other nodes".into(),
            lack => format!("this node {}", lack.effect()),
        };
        let text = format!("the disk is full at {names}, so {effect}: free some space there");
        Some(Problem::new(ProblemKind::FollowerDiskFull, nodes.iter(), text))
    }
}
