//! Arbitrary messages.
//!
//! Messages borrow from a buffer, but the strategies of proptest have none that lives long enough. So the
//! messages borrow leaked memory, which is harmless in a short process.

use super::*;

pub(crate) fn any_bytes() -> impl Strategy<Value = &'static [u8]> {
    vec(any::<u8>(), 0..200).prop_map(|bytes| &*bytes.leak())
}

fn any_text() -> impl Strategy<Value = String> {
    "\\PC{0,20}"
}

fn any_str() -> impl Strategy<Value = &'static str> {
    any_text().prop_map(|text| &*text.leak())
}

fn any_node() -> impl Strategy<Value = NodeId> {
    (1..=NodeId::MAX.get()).prop_map(|id| NodeId::try_from(id).unwrap())
}

fn any_nodes() -> impl Strategy<Value = NodeSet> {
    vec(any_node(), 0..8).prop_map(|nodes| nodes.into_iter().collect())
}

fn any_quorums() -> impl Strategy<Value = Quorums> {
    (1..=limits::REPLICAS_MAX)
        .prop_flat_map(|replicas| (Just(replicas), 1..=replicas))
        .prop_map(|(replicas, quorum)| Quorums::new(replicas, quorum).unwrap())
}

fn any_durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Fsync), Just(Durability::Os)]
}

fn any_cluster_id() -> impl Strategy<Value = ClusterId> {
    any::<[u8; 16]>().prop_map(ClusterId)
}

fn any_hint() -> impl Strategy<Value = NodeAddress> {
    (any_node(), any_text()).prop_map(|(node, address)| NodeAddress { node, address })
}

fn any_identity() -> impl Strategy<Value = ReplicaIdentity> {
    (
        any_node(),
        any::<u64>().prop_map(Incarnation),
        any_quorums(),
        any_leadership(),
        (any_durability(), any::<u32>()),
        option::of(any_origin()),
        (option::of(any_cluster_id()), vec(any_member(), 0..=limits::REPLICAS_MAX as usize), any::<bool>()),
        any_text(),
    )
        .prop_map(
            |(node, incarnation, quorums, leadership, (durability, lease_ms), origin, forming, advertise)| {
                let (stored, founders, formed) = forming;
                ReplicaIdentity {
                    node,
                    incarnation,
                    quorums,
                    leadership,
                    durability,
                    lease_ms,
                    origin,
                    stored,
                    founders,
                    formed,
                    advertise,
                }
            },
        )
}

fn any_member() -> impl Strategy<Value = Member> {
    (any_node(), any::<u64>())
        .prop_map(|(node, incarnation)| Member { node, incarnation: Incarnation(incarnation) })
}

fn any_leadership() -> impl Strategy<Value = Leadership> {
    prop_oneof![any_node().prop_map(Leadership::Configured), Just(Leadership::Elected)]
}

fn any_address() -> impl Strategy<Value = String> {
    "[a-z0-9.-]{1,20}:[1-9][0-9]{0,3}"
}

/// One voting member, and up to 14 others.
fn any_configuration() -> impl Strategy<Value = Configuration> {
    let role = prop_oneof![
        any::<u64>().prop_map(|incarnation| MemberRole::Voter(Incarnation(incarnation))),
        Just(MemberRole::Learner),
    ];
    let others = btree_map(any_node(), (role, any_address()), 0..usize::from(limits::REPLICAS_MAX));
    (any_member(), any_address(), others, any::<Pick>()).prop_map(|(voter, address, mut members, quorum)| {
        members.insert(voter.node, (MemberRole::Voter(voter.incarnation), address));
        let members = members.into_iter();
        let members: Vec<_> =
            members.map(|(node, (role, address))| ConfiguredMember { node, role, address }).collect();
        let voters = members.iter().filter(|member| member.is_voter()).count();
        Configuration::new(1 + quorum.index(voters) as u8, members).unwrap()
    })
}

fn any_configuration_change() -> impl Strategy<Value = ConfigurationChange> {
    prop_oneof![
        (any_node(), any_address())
            .prop_map(|(node, address)| ConfigurationChange::SetAddress { node, address }),
        any_node().prop_map(|node| ConfigurationChange::Promote { node }),
        any_node().prop_map(|node| ConfigurationChange::Remove { node }),
        any::<u8>().prop_map(ConfigurationChange::SetQuorum),
        (any_node(), any::<Option<u8>>())
            .prop_map(|(node, quorum)| ConfigurationChange::PromoteWithQuorum { node, quorum }),
        (any_node(), any::<Option<u8>>())
            .prop_map(|(node, quorum)| ConfigurationChange::RemoveWithQuorum { node, quorum }),
    ]
}

fn any_members() -> impl Strategy<Value = Members> {
    (any::<(u64, bool)>(), any_configuration(), any_identity()).prop_map(
        |((index, settled), configuration, identity)| Members { index, settled, configuration, identity },
    )
}

fn any_origin() -> impl Strategy<Value = Origin> {
    any::<(u64, [u8; 32])>().prop_map(|(index, hash)| Origin { index, hash })
}

pub(crate) fn any_hello() -> impl Strategy<Value = Hello<'static>> {
    let role = prop_oneof![Just(HelloRole::Client), any_identity().prop_map(HelloRole::Replica)];
    (any_str(), any_bytes(), role).prop_map(|(cluster, authentication, role)| Hello {
        cluster,
        authentication,
        role,
    })
}

pub(crate) fn any_hello_refusal() -> impl Strategy<Value = HelloRefusal> {
    prop_oneof![
        Just(HelloRefusal::NotQuorate),
        any::<u16>().prop_map(HelloRefusal::Version),
        Just(HelloRefusal::Malformed),
        any_text().prop_map(HelloRefusal::WrongRole),
        any_text().prop_map(HelloRefusal::OtherCluster),
        any_node().prop_map(HelloRefusal::UnknownNode),
        (any_node(), any::<u64>()).prop_map(|(node, expected)| HelloRefusal::OtherIncarnation {
            node,
            expected: Incarnation(expected),
        }),
        any_text().prop_map(HelloRefusal::OtherSettings),
        any_cluster_id().prop_map(HelloRefusal::OtherFormation),
        Just(HelloRefusal::TooManyConnections),
        Just(HelloRefusal::Stopping),
        (any_node(), any_text(), any_text())
            .prop_map(|(node, incumbent, newcomer)| HelloRefusal::NodeTaken { node, incumbent, newcomer }),
    ]
}

pub(crate) fn any_reply() -> impl Strategy<Value = Reply> {
    let limits =
        any::<[u32; 4]>().prop_map(|[key_bytes_max, value_bytes_max, request_bytes_max, in_flight_max]| {
            Limits { key_bytes_max, value_bytes_max, request_bytes_max, in_flight_max }
        });
    let nodes = vec(any_hint(), 0..=limits::REPLICAS_MAX as usize);
    let places = (option::of(any_hint()), nodes);
    let cluster = (any_text(), option::of(any_cluster_id()));
    let welcome = (any::<u16>(), any_node(), cluster, places, limits, option::of(any_identity())).prop_map(
        |(version, node, (cluster, cluster_id), (leader, nodes), limits, replica)| Welcome {
            version,
            node,
            cluster,
            cluster_id,
            leader,
            nodes,
            limits,
            replica,
        },
    );
    prop_oneof![welcome.prop_map(Reply::Welcome), any_hello_refusal().prop_map(Reply::Refused)]
}

fn any_token() -> impl Strategy<Value = Token> {
    any::<(u64, u64)>().prop_map(|(term, index)| Token { term, index })
}

fn any_consistency() -> impl Strategy<Value = Consistency> {
    prop_oneof![
        Just(Consistency::Linearizable),
        any_token().prop_map(Consistency::Session),
        Just(Consistency::Local),
        Just(Consistency::LinearizableAtMember),
    ]
}

pub(crate) fn any_range() -> impl Strategy<Value = Range<'static>> {
    let end = prop_oneof![
        Just(RangeEnd::Open),
        any_bytes().prop_map(RangeEnd::Before),
        any_bytes().prop_map(RangeEnd::Prefix),
    ];
    (any_bytes(), end).prop_map(|(start, end)| Range { start, end })
}

fn any_session() -> impl Strategy<Value = Option<SessionSequence>> {
    option::of(any::<[u64; 3]>().prop_map(|[session, sequence, lowest_open]| SessionSequence {
        session,
        sequence,
        lowest_open,
    }))
}

fn any_options() -> impl Strategy<Value = WriteOptions> {
    let acks = prop_oneof![Just(Acks::Quorum), any::<u8>().prop_map(Acks::Copies), Just(Acks::All)];
    (acks, any::<bool>(), any_session()).prop_map(|(acks, progress, session)| WriteOptions {
        acks,
        progress,
        session,
    })
}

fn any_mutation() -> impl Strategy<Value = Mutation<'static>> {
    let expected = prop_oneof![Just(Expected::Absent), any::<u64>().prop_map(Expected::Revision)];
    prop_oneof![
        (any_bytes(), any_bytes()).prop_map(|(key, value)| Mutation::Set { key, value }),
        any_bytes().prop_map(|key| Mutation::Delete { key }),
        (any_bytes(), expected, any_bytes()).prop_map(|(key, expected, value)| Mutation::CompareAndSet {
            key,
            expected,
            value
        }),
    ]
}

fn any_write() -> impl Strategy<Value = Write<'static>> {
    prop_oneof![any_mutation().prop_map(Write::One), vec(any_mutation(), 0..10).prop_map(Write::Batch)]
}

pub(crate) fn any_request() -> impl Strategy<Value = Request<'static>> {
    let operation = prop_oneof![
        (any_consistency(), any_bytes()).prop_map(|(consistency, key)| Operation::Get { consistency, key }),
        (any_consistency(), any_range(), any::<u32>())
            .prop_map(|(consistency, range, items_max)| Operation::Scan { consistency, range, items_max }),
        (any_options(), any_write()).prop_map(|(options, write)| Operation::Write { options, write }),
        any::<bool>().prop_map(|histograms| Operation::Status { histograms }),
        Just(Operation::Ping),
        option::of(any_node()).prop_map(|to| Operation::HandOver { to }),
        any_node().prop_map(|node| Operation::Admit { node }),
        Just(Operation::OpenSession),
        any::<u64>().prop_map(|session| Operation::CloseSession { session }),
        (any_range(), option::of(any_token())).prop_map(|(range, after)| Operation::Watch { range, after }),
        any::<u64>().prop_map(|request| Operation::Cancel { request }),
        Just(Operation::Members),
        any_configuration_change().prop_map(Operation::Configure),
        Just(Operation::Warnings),
    ];
    (any::<u64>(), any::<u32>(), operation).prop_map(|(id, deadline_ms, operation)| Request {
        id,
        deadline_ms,
        operation,
    })
}

fn any_receipt() -> impl Strategy<Value = Receipt> {
    (any::<(u64, u64)>(), any_nodes(), any_durability(), any::<bool>(), any::<u8>()).prop_map(
        |((term, index), holders, durability, survives_failover, survivable_losses)| Receipt {
            term,
            index,
            holders,
            durability,
            survives_failover,
            survivable_losses,
        },
    )
}

fn any_write_result() -> impl Strategy<Value = WriteResult> {
    prop_oneof![
        any::<u32>().prop_map(|existed| WriteResult::Applied { existed }),
        any::<(u32, Option<u64>)>()
            .prop_map(|(mutation, revision)| WriteResult::ConditionFailed { mutation, revision }),
    ]
}

fn any_versioned() -> impl Strategy<Value = Versioned<'static>> {
    (any::<u64>(), any_bytes()).prop_map(|(revision, value)| Versioned { revision, value })
}

fn any_item() -> impl Strategy<Value = Item<'static>> {
    (any_bytes(), any_versioned()).prop_map(|(key, versioned)| Item { key, versioned })
}

pub(crate) fn any_refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        option::of(any_hint()).prop_map(|leader| Refusal::NotLeader { leader }),
        any::<(u8, u8)>().prop_map(|(have, need)| Refusal::NoQuorum { have, need }),
        any_text().prop_map(Refusal::NotReady),
        any_text().prop_map(Refusal::Overloaded),
        any_text().prop_map(Refusal::BadRequest),
        any_text().prop_map(Refusal::Unsupported),
        any_obstacle().prop_map(Refusal::Blocked),
        any::<u64>().prop_map(|applied| Refusal::Behind { applied }),
        Just(Refusal::TokenLost),
        Just(Refusal::Stopping),
        any_text().prop_map(Refusal::BadFrame),
        any_session_error().prop_map(Refusal::Session),
        any::<(u64, u64)>().prop_map(|(after, oldest)| Refusal::HistoryLost { after, oldest }),
    ]
}

fn any_session_error() -> impl Strategy<Value = SessionError> {
    prop_oneof![
        Just(SessionError::Expired),
        Just(SessionError::SequenceReused),
        Just(SessionError::SequencePassed),
        Just(SessionError::SequenceBeyondWindow),
    ]
}

fn any_change() -> impl Strategy<Value = Change<'static>> {
    (any::<u64>(), any_bytes(), option::of(any_bytes())).prop_map(|(index, key, value)| Change {
        index,
        key,
        value: value.map(NewValue),
    })
}

fn any_obstacle() -> impl Strategy<Value = Obstacle> {
    prop_oneof![Just(Obstacle::DiskFull), Just(Obstacle::MemoryFull), Just(Obstacle::DiskStalled)]
}

fn any_follower() -> impl Strategy<Value = FollowerStatus<'static>> {
    let checkpoint = any::<[u64; 3]>().prop_map(|[index, bytes_received, bytes_total]| CheckpointTransfer {
        index,
        bytes_received,
        bytes_total,
    });
    let state = (any::<[bool; 2]>(), option::of(any_obstacle()), option::of(checkpoint));
    (any_node(), state, any::<[u64; 5]>(), array::uniform7(any_bytes())).prop_map(
        |(node, ([voting, reachable], obstacle, checkpoint), numbers, histograms)| {
            let [durable, applied, entries_behind, bytes_behind, lag_now_us] = numbers;
            let [lag_us, queue_us, network_us, disk_us, sync_us, apply_us, lag_entries] = histograms;
            FollowerStatus {
                node,
                voting,
                reachable,
                obstacle,
                checkpoint,
                durable,
                applied,
                entries_behind,
                bytes_behind,
                lag_now_us,
                lag_us,
                queue_us,
                network_us,
                disk_us,
                sync_us,
                apply_us,
                lag_entries,
            }
        },
    )
}

fn election_status(counts: [u64; 9]) -> ElectionStatus {
    let [
        pre_votes,
        stood,
        won,
        votes_given,
        votes_refused,
        stepped_down,
        followed,
        truncations,
        confirmations,
    ] = counts;
    ElectionStatus {
        pre_votes,
        stood,
        won,
        votes_given,
        votes_refused,
        stepped_down,
        followed,
        truncations,
        confirmations,
    }
}

fn message_counts([append, ack, reject, request_vote, vote, other]: [u64; 6]) -> MessageCounts {
    MessageCounts { append, ack, reject, request_vote, vote, other }
}

fn any_status() -> impl Strategy<Value = Status<'static>> {
    let role = prop_oneof![Just(Role::Leader), Just(Role::Follower), Just(Role::Candidate)];
    let node_fields = (any_node(), any_str(), any::<bool>(), role, option::of(any_hint()));
    let settings = (any_quorums(), any_durability(), any_leadership());
    let votes = (option::of(any_node()), any::<[u64; 9]>(), any::<[u64; 6]>(), any::<[u64; 6]>());
    let followers = vec(any_follower(), 0..=limits::REPLICAS_MAX as usize);
    let obstacle = (option::of(any_obstacle()), any::<[bool; 2]>());
    let parts =
        (node_fields, settings, votes, any::<[u64; 22]>(), obstacle, array::uniform3(any_bytes()), followers);
    parts.prop_map(|(node_fields, settings, votes, numbers, obstacle, histograms, followers)| {
        let (voted_for, elections, sent, received) = votes;
        let (obstacle, [voting, repairing]) = obstacle;
        let (node, cluster, formed, role, leader) = node_fields;
        let (quorums, durability, leadership) = settings;
        let [term, last, durable, commit, applied, checkpoint, log_first, log_bytes, log_bytes_held, ..] =
            numbers;
        let [.., keys, store_bytes, memory_bytes, memory_bytes_max, syncs, entries, bytes, busy_us] = numbers;
        let [_, _, _, _, _, _, _, _, _, sessions, session_results, watches, history_first, history_bytes, ..] =
            numbers;
        let [sync_us, batch_entries, batch_bytes] = histograms;
        Status {
            node,
            cluster,
            formed,
            role,
            term,
            voted_for,
            leader,
            elections: election_status(elections),
            sent: message_counts(sent),
            received: message_counts(received),
            quorums,
            leadership,
            durability,
            last,
            durable,
            commit,
            applied,
            checkpoint,
            log_first,
            log_bytes,
            log_bytes_held,
            keys,
            store_bytes,
            memory_bytes,
            memory_bytes_max,
            obstacle,
            voting,
            repairing,
            sessions,
            session_results,
            watches,
            history_first,
            history_bytes,
            disk: DiskStatus { syncs, entries, bytes, busy_us, sync_us, batch_entries, batch_bytes },
            followers,
        }
    })
}

pub(crate) fn any_response() -> impl Strategy<Value = Response<'static>> {
    let outcome =
        prop_oneof![
            (any_receipt(), any_write_result())
                .prop_map(|(receipt, result)| Outcome::Written { receipt, result }),
            (any_token(), option::of(any_versioned()))
                .prop_map(|(token, value)| Outcome::Value { token, value }),
            (any_token(), vec(any_item(), 0..10), any::<bool>())
                .prop_map(|(token, items, more)| Outcome::Page { token, items, more }),
            any_status().prop_map(|status| Outcome::Status(Box::new(status))),
            Just(Outcome::Pong),
            any_refusal().prop_map(Outcome::Refused),
            any::<(u64, u8)>().prop_map(|(index, copies)| Outcome::Unknown { index, copies }),
            any::<u64>().prop_map(|term| Outcome::HandedOver { term }),
            any_receipt().prop_map(|receipt| Outcome::Stored { receipt }),
            any_receipt().prop_map(|receipt| Outcome::Progress { receipt }),
            (any_token(), vec(any_change(), 0..10))
                .prop_map(|(through, changes)| Outcome::Changes { through, changes }),
            any_members().prop_map(|members| Outcome::Members(Box::new(members))),
            Just(Outcome::Warnings("why")),
        ];
    (any::<u64>(), outcome).prop_map(|(id, outcome)| Response { id, outcome })
}

pub(crate) fn any_peer_message() -> impl Strategy<Value = PeerMessage<'static>> {
    let append = (any::<[u64; 5]>(), any_bytes()).prop_map(|(numbers, entries)| {
        let [term, previous_index, previous_term, commit, round] = numbers;
        Append { term, previous_index, previous_term, commit, round, entries }
    });
    let ack =
        (any::<[u64; 4]>(), any::<[u32; 3]>()).prop_map(|(numbers, [applied_ago_us, disk_us, sync_us])| {
            let [term, durable, applied, round] = numbers;
            Ack { term, durable, applied, applied_ago_us, round, disk_us, sync_us }
        });
    let reason = prop_oneof![
        Just(RejectReason::StaleTerm),
        Just(RejectReason::NotLeader),
        any::<u64>().prop_map(|hint| RejectReason::Mismatch { hint }),
        any_obstacle().prop_map(RejectReason::Blocked),
    ];
    let reject = (any::<[u64; 3]>(), reason).prop_map(|([term, previous_index, round], reason)| Reject {
        round,
        term,
        previous_index,
        reason,
    });
    let request_vote =
        any::<([u64; 3], bool, bool)>().prop_map(|([term, last_index, last_term], pre_vote, hand_over)| {
            RequestVote { term, pre_vote, hand_over, last_index, last_term }
        });
    let vote =
        any::<(u64, bool, bool)>().prop_map(|(term, pre_vote, granted)| Vote { term, pre_vote, granted });
    prop_oneof![
        any_cluster_id().prop_map(PeerMessage::Stored),
        append.prop_map(PeerMessage::Append),
        ack.prop_map(PeerMessage::Ack),
        reject.prop_map(PeerMessage::Reject),
        request_vote.prop_map(PeerMessage::RequestVote),
        vote.prop_map(PeerMessage::Vote),
        any::<(u64, u8)>().prop_map(|(term, needs)| PeerMessage::TimeoutNow(TimeoutNow { term, needs })),
        any::<(u64, bool, u64)>().prop_map(|(term, pre_vote, question)| {
            PeerMessage::Inquire(Inquire { term, pre_vote, question })
        }),
        any::<([u64; 4], bool)>().prop_map(|([term, question, last_index, last_term], pre_vote)| {
            PeerMessage::Position(Position { term, pre_vote, question, last_index, last_term })
        }),
        any_checkpoint_chunk().prop_map(PeerMessage::CheckpointChunk),
        any_checkpoint_ack().prop_map(PeerMessage::CheckpointAck),
        any_read_question().prop_map(PeerMessage::ReadQuestion),
        (any_read_question(), any::<(u64, Option<u64>)>()).prop_map(|(question, (index, time))| {
            PeerMessage::ReadIndex(ReadIndex { question, index, time })
        }),
    ]
}

fn any_read_question() -> impl Strategy<Value = ReadQuestion> {
    any::<[u64; 3]>().prop_map(|[term, process, number]| ReadQuestion { term, process, number })
}

fn any_checkpoint_chunk() -> impl Strategy<Value = CheckpointChunk<'static>> {
    (any::<[u64; 5]>(), any_bytes()).prop_map(|([term, index, total_bytes, offset, round], bytes)| {
        CheckpointChunk { term, index, total_bytes, offset, round, bytes }
    })
}

fn any_checkpoint_ack() -> impl Strategy<Value = CheckpointAck> {
    let state = prop_oneof![
        any::<u64>().prop_map(CheckpointState::Received),
        Just(CheckpointState::Installed),
        Just(CheckpointState::Damaged),
        any_obstacle().prop_map(CheckpointState::Blocked),
    ];
    (any::<[u64; 3]>(), state).prop_map(|([term, index, round], state)| CheckpointAck {
        term,
        index,
        round,
        state,
    })
}

pub(crate) fn any_payload() -> impl Strategy<Value = Payload<'static>> {
    prop_oneof![
        Just(Payload::Noop),
        (any_node(), any::<u64>()).prop_map(|(node, incarnation)| {
            Payload::Admit(Member { node, incarnation: Incarnation(incarnation) })
        }),
        (any_session(), any_write()).prop_map(|(session, write)| Payload::Write { session, write }),
        Just(Payload::OpenSession),
        vec(any::<(u64, u64)>(), 0..10).prop_map(|ended| {
            let ended = ended.into_iter().map(|(session, last_used)| EndedSession { session, last_used });
            Payload::EndSessions(ended.collect())
        }),
        any_configuration().prop_map(Payload::Configure),
        Just(Payload::Settle),
    ]
}

// --- what all messages have in common ----------------------------------------------------------------------
