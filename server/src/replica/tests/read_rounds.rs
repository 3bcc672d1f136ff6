//! How many heartbeat rounds reads cause. The script `rounds_for_reads_overlap` shows which of them count.

use super::super::{ReadState, ReadTicket};
use super::cluster::Cluster;
use super::*;

/// Lets a read arrive a millisecond later. Without a tick, no periodic round begins.
fn read(cluster: &mut Cluster) -> ReadTicket {
    cluster.now += Duration::from_millis(1);
    cluster.iterate(1, |leader, now| leader.request_read(now)).unwrap()
}

fn answer(cluster: &mut Cluster, follower: u8) {
    cluster.deliver(1, follower);
    cluster.deliver(follower, 1);
}

#[test]
fn rounds_become_rarer_while_none_is_confirmed() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let mut rounds_in_100_ms = || {
        let before = cluster.replica(1).next_round();
        (0..100).for_each(|_| _ = read(&mut cluster));
        cluster.replica(1).next_round() - before
    };
    assert!((25..=50).contains(&rounds_in_100_ms()));
    assert!((5..=16).contains(&rounds_in_100_ms()));
}

#[test]
fn a_slow_follower_gets_only_periodic_rounds_until_it_has_answered() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    for _ in 0..100 {
        let ticket = read(&mut cluster);
        answer(&mut cluster, 2);
        assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Ready);
    }
    assert_eq!(cluster.link(1, 3).queue.len(), 33);
    cluster.tick(1);
    assert_eq!(cluster.link(1, 3).queue.len(), 34);

    let ticket = read(&mut cluster);
    answer(&mut cluster, 3);
    assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Waiting);
    answer(&mut cluster, 3);
    assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Ready);
}

#[test]
fn a_slow_follower_is_probed_at_once_on_a_new_connection() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    for _ in 0..100 {
        read(&mut cluster);
        answer(&mut cluster, 2);
    }
    let ticket = read(&mut cluster);
    cluster.disconnect(1, 3);
    cluster.connect(1, 3);
    answer(&mut cluster, 3);
    assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Ready);
}
