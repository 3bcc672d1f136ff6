//! Followers that catch up with a checkpoint, because the log no longer holds the entries that they lack.

use quorate_protocol::peer::{Append, CheckpointAck, CheckpointChunk, CheckpointState, PeerMessage};
use quorate_protocol::response::Obstacle;

use super::super::{
    Flow, HardState, LogCommand, Message, PieceCommand, PieceEvent, Progress, ProposeError, Recovered, Role,
    Tail, Terms,
};
use super::cluster::Cluster;
use super::*;

const NOW: Time = Duration::ZERO;

fn progress(cluster: &Cluster) -> &Progress {
    cluster.replica(1).follower(node(3)).unwrap()
}

/// The number of checkpoint bytes that node 3 has acknowledged.
fn acknowledged(cluster: &Cluster) -> u64 {
    progress(cluster).transfer.map_or(0, |transfer| transfer.acknowledged)
}

/// Node 3 was disconnected while entries 2 to 21 were written. The leader's log no longer holds any of them.
fn with_a_follower_far_behind() -> Cluster {
    let mut cluster = Cluster::with(3, 2, |settings| settings.tail_bytes_max = 0);
    cluster.settle();
    cluster.isolate(3);
    for _ in 0..20 {
        cluster.propose(b"value").unwrap();
        cluster.settle();
    }
    cluster.take_checkpoint(1);
    cluster
}

/// Delivers, syncs and answers everything once, and advances the time by a heartbeat.
fn round(cluster: &mut Cluster) {
    for (from, to) in cluster.pairs() {
        cluster.deliver(from, to);
    }
    for id in cluster.ids() {
        cluster.sync(id);
        cluster.answer_read(id, usize::MAX);
        cluster.work_transfer(id);
    }
    cluster.advance(HEARTBEAT);
}

/// Continues until node 3 has acknowledged a part of the checkpoint, but not all of it.
fn send_half(cluster: &mut Cluster) {
    for _ in 0..100 {
        round(cluster);
        let transfer = progress(cluster).transfer;
        let total = transfer.and_then(|transfer| transfer.checkpoint).map_or(u64::MAX, |sent| sent.bytes);
        if acknowledged(cluster) > total / 2 {
            return;
        }
    }
    panic!("nothing is sent: {:?}", progress(cluster));
}

fn heal(cluster: &mut Cluster) {
    cluster.connect_all();
    for _ in 0..30 {
        cluster.settle();
        cluster.advance(HEARTBEAT);
    }
    cluster.settle();
}

fn assert_intact(cluster: &mut Cluster) {
    assert_eq!(progress(cluster).flow, Flow::Streaming);
    assert_eq!(progress(cluster).transfer, None);
    assert_eq!(cluster.replica(3).applied(), cluster.replica(1).applied());
    let applied = cluster.member(1).applied.clone();
    assert_eq!(cluster.member(3).applied, applied);
    assert!(cluster.members().all(|member| member.reports.is_empty() && member.stopped.is_none()));
}

#[test]
fn a_follower_that_lacks_what_was_dropped_catches_up_by_a_checkpoint_and_goes_on_from_the_log() {
    let mut cluster = with_a_follower_far_behind();
    for _ in 0..3 {
        cluster.propose(b"in the log").unwrap();
        cluster.settle();
    }
    heal(&mut cluster);
    assert_intact(&mut cluster);
    let index = cluster.propose(b"from memory").unwrap();
    cluster.settle();
    assert_eq!(cluster.commits(), [index; 3]);
    assert_eq!(cluster.member(3).disk.checkpoint, 21, "its log begins after the checkpoint");
}

#[test]
fn a_follower_that_is_sent_a_checkpoint_is_heard_and_does_not_count_as_reachable() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    cluster.isolate(2);
    round(&mut cluster);
    assert_eq!(progress(&cluster).flow, Flow::Checkpoint);
    assert!(progress(&cluster).is_heard(cluster.now, ELECTION_TIMEOUT));
    assert_eq!(cluster.propose(b"value"), Err(ProposeError::NoQuorum { have: 1, need: 2 }));
    heal(&mut cluster);
    assert_intact(&mut cluster);
}

#[test]
fn a_transfer_goes_on_after_a_broken_link_where_it_was() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    let had = acknowledged(&cluster);
    cluster.isolate(3);
    cluster.connect_all();
    for _ in 0..4 {
        round(&mut cluster);
        assert!(acknowledged(&cluster) >= had, "it was not started again");
        assert!(cluster.member(3).disk.part.1.len() as u64 >= had);
    }
    heal(&mut cluster);
    assert_intact(&mut cluster);
}

#[test]
fn a_transfer_goes_on_after_a_restart_of_either_side() {
    for victim in [1, 3] {
        let mut cluster = with_a_follower_far_behind();
        cluster.connect_all();
        send_half(&mut cluster);
        let had = cluster.member(3).disk.part.1.len();
        cluster.crash(victim);
        heal_with(&mut cluster, |cluster| {
            let installed = cluster.replica(3).applied() >= 21;
            assert!(
                installed || cluster.member(3).disk.part.1.len() >= had,
                "node {victim}: it was not started again"
            );
        });
        assert_intact(&mut cluster);
    }
}

fn heal_with(cluster: &mut Cluster, check: impl Fn(&mut Cluster)) {
    cluster.connect_all();
    for _ in 0..60 {
        round(cluster);
        check(cluster);
    }
    heal(cluster);
}

#[test]
fn what_was_received_damaged_is_asked_for_again() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    cluster.member(3).disk.part.1[9] ^= 1;
    heal(&mut cluster);
    let reports = std::mem::take(&mut cluster.member(1).reports);
    assert!(reports.len() == 1 && reports[0].contains("damaged"), "{reports:?}");
    assert_intact(&mut cluster);
}

#[test]
fn a_transfer_begins_anew_with_a_newer_checkpoint_when_the_log_no_longer_reaches_back_to_its_own() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    assert_eq!(progress(&cluster).transfer.unwrap().checkpoint.unwrap().index, 21);
    cluster.propose(b"value").unwrap();
    for _ in 0..3 {
        for (from, to) in [(1, 2), (2, 1)] {
            cluster.deliver(from, to);
        }
        [1, 2].into_iter().for_each(|id| cluster.sync(id));
    }
    cluster.take_checkpoint(1);
    assert_eq!(acknowledged(&cluster), 0);
    send_half(&mut cluster);
    assert_eq!(progress(&cluster).transfer.unwrap().checkpoint.unwrap().index, 22);
    heal(&mut cluster);
    assert_intact(&mut cluster);
}

#[test]
fn lost_pieces_and_answers_are_noticed_and_sent_again() {
    for (from, to) in [(1, 3), (3, 1)] {
        let mut cluster = with_a_follower_far_behind();
        cluster.connect_all();
        send_half(&mut cluster);
        let mut lost = 0;
        for _ in 0..3 {
            lost += cluster.link(from, to).queue.len();
            cluster.link(from, to).queue.clear();
            round(&mut cluster);
        }
        assert!(lost > 0);
        heal(&mut cluster);
        assert_intact(&mut cluster);
    }
}

#[test]
fn a_checkpoint_arrives_however_long_the_leaders_disk_takes_for_each_read() {
    for heartbeats in 0..8 {
        let mut cluster = with_a_follower_far_behind();
        cluster.connect_all();
        let mut waited = 0;
        for _ in 0..300 {
            // Each message takes a heartbeat, too.
            let mut under_way = Vec::new();
            for (from, to) in cluster.pairs() {
                under_way.push((from, to, std::mem::take(&mut cluster.link(from, to).queue)));
            }
            for (from, to, messages) in under_way {
                messages.iter().for_each(|message| cluster.receive(from, to, message));
            }
            for id in cluster.ids() {
                cluster.sync(id);
                cluster.answer_read(id, usize::MAX);
            }
            while cluster.work_transfer(3) {}
            waited = if cluster.member(1).transfers.is_empty() { 0 } else { waited + 1 };
            if waited > heartbeats {
                cluster.work_transfer(1);
                waited = 0;
            }
            cluster.advance(HEARTBEAT);
        }
        assert_eq!(cluster.replica(3).applied(), 21, "each read takes {heartbeats} heartbeats");
    }
}

#[test]
fn a_follower_without_room_says_so_and_goes_on_when_there_is_some() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    let had = cluster.member(3).disk.part.1.len();
    cluster.set_obstacle(3, Some(Obstacle::DiskFull));
    for _ in 0..100 {
        round(&mut cluster);
    }
    assert_eq!(progress(&cluster).obstacle, Some(Obstacle::DiskFull));
    assert!(cluster.member(3).disk.part.1.len() >= had);
    cluster.set_obstacle(3, None);
    heal(&mut cluster);
    assert_eq!(progress(&cluster).obstacle, None);
    assert_intact(&mut cluster);
}

/// Node 2 of 3. Its log has entries of these terms, all durable, and none known to be committed.
fn follower(log: &[Term]) -> Replica {
    let mut terms = Terms::default();
    let mut tail = Tail::default();
    let mut bytes = Vec::new();
    for (index, term) in (1..).zip(log) {
        terms.push(index, *term);
        bytes.extend(entry(*term, index, b"value"));
    }
    if !log.is_empty() {
        tail.push(1, log.len() as Index, bytes.into());
    }
    let hard_state = HardState { term: log.last().copied().unwrap_or(0), voted_for: None };
    Replica::new(
        settings(2, 3, 2),
        Recovered { hard_state, terms, members: founders(3), tail, ..Recovered::default() },
    )
}

fn terms(log: &[Term]) -> Terms {
    let mut terms = Terms::default();
    (1..).zip(log).for_each(|(index, term)| terms.push(index, *term));
    terms
}

fn chunk(term: Term, index: Index, offset: u64, round: u64, bytes: &[u8]) -> PeerMessage<'_> {
    PeerMessage::CheckpointChunk(CheckpointChunk { term, index, total_bytes: 10, offset, round, bytes })
}

fn receive(replica: &mut Replica, from: u8, message: &PeerMessage<'_>) -> Vec<Output> {
    iterate(replica, NOW, Input::Message { from: member(from), message })
}

fn answers(outputs: &[Output]) -> Vec<CheckpointState> {
    let answers = outputs.iter().filter_map(|output| match output {
        Output::Send { message: Message::Small(PeerMessage::CheckpointAck(ack)), .. } => Some(ack.state),
        _ => None,
    });
    answers.collect()
}

#[test]
fn a_log_that_differs_from_the_checkpoint_goes_and_its_syncs_no_longer_count() {
    let mut replica = follower(&[1, 1, 2, 2]);
    receive(&mut replica, 1, &chunk(3, 3, 0, 1, &[])); // The sender's term arrives before its checkpoint.
    let outputs =
        iterate(&mut replica, NOW, Input::PartInstalled { terms: terms(&[1, 1, 3]), members: founders(3) });
    assert!(outputs.contains(&Output::Restore { index: 3, generation: Some(1) }), "{outputs:?}");
    let indexes =
        |replica: &Replica| [replica.last(), replica.durable(), replica.commit(), replica.applied()];
    assert_eq!(indexes(&replica), [3; 4]);
    assert_eq!(replica.terms(), &terms(&[1, 1, 3]));
    let (disk, sync) = (Duration::ZERO, Duration::ZERO);
    iterate(&mut replica, NOW, durable(0, 4, disk, sync));
    assert_eq!(indexes(&replica), [3; 4], "R12");
}

#[test]
fn a_log_that_goes_on_behind_the_checkpoint_stays_as_it_may_have_been_acknowledged() {
    let mut replica = follower(&[1, 1, 2, 2]);
    let outputs =
        iterate(&mut replica, NOW, Input::PartInstalled { terms: terms(&[1, 1, 2]), members: founders(3) });
    assert!(outputs.contains(&Output::Restore { index: 3, generation: None }), "{outputs:?}");
    assert_eq!((replica.last(), replica.durable(), replica.commit(), replica.applied()), (4, 4, 3, 3));
}

#[test]
fn a_checkpoint_that_ends_within_the_current_batch_leaves_no_gap_in_the_log() {
    let mut replica = follower(&[1]);
    let batch = entries(1, 2..=4);
    let append =
        Append { term: 1, previous_index: 1, previous_term: 1, commit: 0, round: 0, entries: &batch };
    replica.step(NOW, Input::Message { from: member(1), message: &PeerMessage::Append(append) });
    let outputs =
        iterate(&mut replica, NOW, Input::PartInstalled { terms: terms(&[1, 1, 1]), members: founders(3) });

    let write =
        LogCommand::Append { generation: 0, first: 2, last: 4, commit: 3, entries: entries(1, 2..=4).into() };
    assert!(outputs.contains(&Output::Log(write)), "{outputs:?}");
    assert_eq!((replica.last(), replica.durable(), replica.commit(), replica.applied()), (4, 3, 3, 3));
    iterate(&mut replica, NOW, durable(0, 4, Duration::ZERO, Duration::ZERO));
    assert_eq!(replica.durable(), 4);
}

#[test]
fn a_node_that_cannot_apply_entries_takes_a_checkpoint_below_its_commit_index() {
    let mut replica = follower(&[1, 1, 1, 1]);
    let heartbeat = PeerMessage::Append(Append {
        term: 1,
        previous_index: 4,
        previous_term: 1,
        commit: 4,
        round: 0,
        entries: &[],
    });
    for input in [
        Input::Message { from: member(1), message: &heartbeat },
        Input::PartInstalled { terms: terms(&[1, 1]), members: founders(3) },
    ] {
        replica.step(NOW, input);
        replica.take_outputs(NOW, false, &mut Vec::new());
        replica.applied_through(replica.applied());
        assert_eq!(replica.commit(), 4, "R16");
    }
    assert_eq!(replica.applied(), 2);
    assert_eq!(finish(&mut replica, NOW), [Output::Apply(entries(1, 3..=4).into())]);
}

#[test]
fn a_checkpoint_that_is_not_needed_any_more_changes_nothing() {
    let mut replica = follower(&[1, 1, 2, 2]);
    iterate(&mut replica, NOW, Input::PartInstalled { terms: terms(&[1, 1, 2]), members: founders(3) });
    let outputs =
        iterate(&mut replica, NOW, Input::PartInstalled { terms: terms(&[1, 1]), members: founders(3) });
    assert_eq!(outputs, []);
    assert_eq!((replica.last(), replica.commit()), (4, 3));
    let outputs = receive(&mut replica, 1, &chunk(2, 3, 0, 7, &[]));
    assert_eq!(answers(&outputs), [CheckpointState::Installed]);
}

#[test]
fn pieces_are_taken_in_order_from_the_leader_of_the_promised_term_alone() {
    let mut replica = follower(&[1, 1, 2]);
    for (from, term) in [(1, 1), (3, 2), (3, 3)] {
        let outputs = receive(&mut replica, from, &chunk(term, 9, 0, 1, &[]));
        assert!(
            !outputs.iter().any(|output| matches!(output, Output::Piece(PieceCommand::OpenPart { .. }))),
            "R7"
        );
        assert_eq!(reports(&outputs), 1);
    }
    let outputs = receive(&mut replica, 1, &chunk(2, 9, 0, 1, &[]));
    assert_eq!(outputs, [Output::Piece(PieceCommand::OpenPart { index: 9, total_bytes: 10 })]);
    let outputs = receive(&mut replica, 1, &chunk(2, 9, 0, 0, b"early"));
    assert_eq!(outputs, [], "what is there is not known yet");
    let outputs = iterate(&mut replica, NOW, Input::Piece(PieceEvent::Stored { index: 9, bytes: 4 }));
    assert_eq!(answers(&outputs), [CheckpointState::Received(4)]);
    for (offset, bytes) in [(3, &b"12345"[..]), (5, b"12345"), (4, b"1234567")] {
        let outputs = receive(&mut replica, 1, &chunk(2, 9, offset, 0, bytes));
        assert_eq!(outputs, [], "twice, out of order, or beyond the end");
    }
    let outputs = receive(&mut replica, 1, &chunk(2, 9, 4, 0, b"123456"));
    let [Output::Piece(PieceCommand::StorePart { index: 9, offset: 4, bytes })] = &outputs[..] else {
        panic!("{outputs:?}")
    };
    assert_eq!(&bytes[..], b"123456");
    let outputs = iterate(&mut replica, NOW, Input::Piece(PieceEvent::Stored { index: 9, bytes: 10 }));
    assert_eq!(answers(&outputs), [CheckpointState::Received(10)]);
    assert!(outputs.contains(&Output::InstallPart { index: 9 }), "{outputs:?}");
}

#[test]
fn a_piece_is_taken_also_while_the_disk_writes_the_one_before() {
    let mut replica = follower(&[1, 1, 2]);
    receive(&mut replica, 1, &chunk(2, 9, 0, 1, &[]));
    iterate(&mut replica, NOW, Input::Piece(PieceEvent::Stored { index: 9, bytes: 0 }));
    receive(&mut replica, 1, &chunk(2, 9, 0, 0, b"1234"));
    assert_eq!(receive(&mut replica, 1, &chunk(2, 9, 4, 0, b"56")), []);
    assert_eq!(receive(&mut replica, 1, &chunk(2, 9, 6, 0, b"7")), []);
    let outputs = iterate(&mut replica, NOW, Input::Piece(PieceEvent::Stored { index: 9, bytes: 4 }));
    assert_eq!(answers(&outputs), [CheckpointState::Received(4)]);
    assert!(outputs.contains(&Output::Piece(PieceCommand::StorePart {
        index: 9,
        offset: 4,
        bytes: b"567"[..].into()
    })));
    receive(&mut replica, 1, &chunk(2, 9, 7, 0, b"890"));
    let outputs = iterate(&mut replica, NOW, Input::Piece(PieceEvent::Stored { index: 9, bytes: 5 }));
    assert_eq!(answers(&outputs), [CheckpointState::Received(5)], "what follows does not fit any more");
    assert_eq!(outputs.len(), 1);
}

#[test]
fn a_chunk_of_a_newer_leader_is_promised_first() {
    let mut replica = follower(&[1, 1, 2]);
    let outputs = receive(&mut replica, 1, &chunk(5, 9, 0, 1, &[]));
    let hard_state = HardState { term: 5, voted_for: None };
    assert_eq!(
        outputs,
        [Output::HardState(hard_state), Output::Piece(PieceCommand::OpenPart { index: 9, total_bytes: 10 })]
    );
}

#[test]
fn an_answer_of_another_term_or_checkpoint_moves_nothing() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    let before = progress(&cluster).transfer;
    for (term, index) in [(0, 21), (1, 20)] {
        let ack = CheckpointAck { term, index, round: u64::MAX, state: CheckpointState::Installed };
        cluster.receive(3, 1, &Message::Small(PeerMessage::CheckpointAck(ack)));
    }
    assert_eq!(progress(&cluster).flow, Flow::Checkpoint);
    assert_eq!(progress(&cluster).transfer.map(|now| now.checkpoint), before.map(|then| then.checkpoint));
}

#[test]
fn only_periodic_rounds_interrupt_the_transfer_to_a_silent_follower() {
    let mut cluster = with_a_follower_far_behind();
    cluster.connect_all();
    send_half(&mut cluster);
    cluster.deliver(1, 3);
    let is_asked = |cluster: &mut Cluster| {
        let is_question =
            |message: &Message| matches!(message, Message::Small(PeerMessage::CheckpointChunk(_)));
        cluster.link(1, 3).queue.iter().any(is_question)
    };
    while cluster.work_transfer(1) {}
    for _ in 0..5 {
        cluster.iterate(1, |replica, now| {
            let Role::Leader(leader) = &mut replica.role else { panic!("node 1 leads") };
            leader.begin_round(now);
        });
    }
    assert!(!is_asked(&mut cluster));
    cluster.advance(HEARTBEAT);
    cluster.advance(HEARTBEAT);
    assert!(is_asked(&mut cluster));
}
