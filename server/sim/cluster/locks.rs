//! Applications that compete for one lock.
//!
//! Fencing tokens always rise. Where the clocks are right, a guard also counts as held only while it is the newest.

use std::time::Duration;

use quorate_client::LockGuard;

use super::counts::Happened;
use super::{Cluster, cluster};
use crate::sim::world::seed::{MILLISECOND, below, count, note, one_in, one_of};
use crate::sim::world::tasks::sleep;

pub(super) const LOCK: &[u8] = b"lock";

pub(super) async fn run() {
    let client = cluster(|cluster| cluster.client(1)).connect().unwrap();
    sleep(cluster(|cluster| cluster.workload.steps.map_or(0, |steps| steps.begins))).await;
    while !cluster(|cluster| cluster.is_quiet) {
        let before = cluster(|cluster| cluster.fencing_token);
        let lock = client.lock(LOCK).ttl(Duration::from_millis(one_of(&[1000, 3000])));
        if let Ok(Ok(guard)) = lock.try_for(Duration::from_secs(2)).await {
            count(Happened::LocksTaken);
            note(|| format!("the lock is taken with the token {}", guard.token()));
            assert!(guard.token() > before, "the fencing token {} follows {before}", guard.token());
            hold(&guard).await;
            if one_in(2) {
                _ = guard.release().await;
            }
        }
        sleep(below(500 * MILLISECOND)).await;
    }
}

async fn hold(guard: &LockGuard) {
    let token = guard.token();
    cluster(|cluster| {
        let claim = cluster.oracle.keys.get(LOCK, token);
        assert!(claim.is_some_and(|claim| claim.revision == token), "entry {token} has not taken the lock");
        assert_ne!(cluster.fencing_token, token, "two holders have one fencing token");
        cluster.fencing_token = cluster.fencing_token.max(token);
    });
    for _ in 0..below(one_of(&[5, 100])) {
        if !guard.is_held() {
            return count(Happened::LocksLost);
        }
        cluster(|cluster| {
            let newest = cluster.fencing_token;
            assert!(
                newest == token || !cluster.has_right_clocks(),
                "the tokens {token} and {newest} both hold the lock"
            );
        });
        sleep(25 * MILLISECOND).await;
    }
}

impl Cluster {
    /// At the end of a run, the clocks are set forward.
    fn has_right_clocks(&self) -> bool {
        self.workload
            .steps
            .is_none_or(|steps| steps.jump_pause.is_none() && steps.skew_ms_max <= 2 && !self.is_quiet)
    }
}
