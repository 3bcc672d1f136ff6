//! What `quorate status` prints for healthy clusters and for others.

mod goals;
mod room;
mod slowness;

use quorate_client::{
    Error, Health, HelloRefusal, Incarnation, NodeId, NodeSet, Obstacle, Problem, ProblemKind, Reason, Role,
    Timings, Unreachable, internal,
};
use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::response::{
    DiskStatus, ElectionStatus, FollowerStatus, MessageCounts, Outcome, Response, Status,
};
use quorate_protocol::{ClusterId, Durability, Leadership, Member, Quorums, frame};

use super::{Answer, COLUMNS, Format, NoAnswer, QueriedServer, details, json, releases, summary};

fn id(node: u8) -> NodeId {
    node.try_into().unwrap()
}

fn address(node: u8) -> String {
    format!("127.0.0.1:740{node}")
}

/// The status of one of three nodes, of which two must hold a write. Node 1 leads.
pub(in crate::cli) fn status(node: u8) -> Status<'static> {
    Status {
        node: id(node),
        cluster: "quorate",
        formed: true,
        role: if node == 1 { Role::Leader } else { Role::Follower },
        term: 3,
        voted_for: Some(id(1)),
        leader: Some(NodeAddress { node: id(1), address: address(1) }),
        elections: ElectionStatus::default(),
        sent: MessageCounts::default(),
        received: MessageCounts::default(),
        quorums: Quorums::new(3, 2).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
        last: 9,
        durable: 9,
        commit: 9,
        applied: 9,
        checkpoint: 0,
        log_first: 1,
        log_bytes: 1000,
        log_bytes_held: 0,
        keys: 4,
        store_bytes: 40,
        memory_bytes: 120,
        memory_bytes_max: 1 << 30,
        obstacle: None,
        voting: true,
        repairing: false,
        sessions: 0,
        session_results: 0,
        watches: 0,
        history_first: 0,
        history_bytes: 0,
        disk: DiskStatus::default(),
        followers: if node == 1 { vec![follower(2), follower(3)] } else { Vec::new() },
    }
}

/// A follower that lacks nothing, as its leader reports it.
pub(in crate::cli) fn follower(node: u8) -> FollowerStatus<'static> {
    FollowerStatus {
        node: id(node),
        voting: true,
        reachable: true,
        obstacle: None,
        checkpoint: None,
        durable: 9,
        applied: 9,
        entries_behind: 0,
        bytes_behind: 0,
        lag_now_us: 0,
        lag_us: &[],
        queue_us: &[],
        network_us: &[],
        disk_us: &[],
        sync_us: &[],
        apply_us: &[],
        lag_entries: &[],
    }
}

/// An unreachable follower that lacks this many entries.
fn lost(node: u8, entries_behind: u64, lag_now_us: u64) -> FollowerStatus<'static> {
    FollowerStatus { reachable: false, entries_behind, lag_now_us, ..follower(node) }
}

fn answered(status: Status<'_>) -> QueriedServer {
    let (server, mut bytes) = (address(status.node.get()), Vec::new());
    let member = |node: NodeId| Member { node, incarnation: Incarnation(node.get().into()) };
    let reached = status.followers.iter().map(|follower| member(follower.node)).collect();
    let health = Health::new(member(status.node).incarnation, reached, Vec::new());
    frame::encode(&Response { id: 0, outcome: Outcome::Status(Box::new(status)) }, &mut bytes);
    let status = internal::node_status(&bytes[frame::HEADER_BYTES..]);
    let nodes = (1..=3).map(|node| (id(node), address(node))).collect();
    let (cluster, learners) = (Some(ClusterId([1; 16])), NodeSet::default());
    QueriedServer {
        server,
        is_named: true,
        answer: Ok(Answer {
            status,
            cluster,
            nodes,
            learners,
            is_outside: false,
            warnings: Vec::new(),
            health,
            timings: Timings::default(),
            release: "0.1.8".into(),
        }),
    }
}

fn silent(node: u8) -> QueriedServer {
    QueriedServer { server: address(node), is_named: true, answer: Err(NoAnswer::PortClosed) }
}

/// The answer of a node that reports its health. The incarnation of each member is its number.
pub(super) fn reported(status: Status<'_>, problems: &[(ProblemKind, u8, &str)]) -> QueriedServer {
    let own = status.node.get();
    let is_down = |node| {
        problems
            .iter()
            .any(|problem| problem.1 == node && problem.0.is_of_link() && problem.0 != ProblemKind::NotHeard)
    };
    let reached = (1..=3).filter(|node| *node != own && !is_down(*node));
    let reached = reached.map(|node| Member { node: id(node), incarnation: Incarnation(node.into()) });
    let problems = problems.iter().map(|(kind, node, text)| Problem::new(*kind, [id(*node)], *text));
    let mut asked = answered(status);
    asked.answer.as_mut().unwrap().health =
        Health::new(Incarnation(own.into()), reached.collect(), problems.collect());
    asked
}

/// Returns the verdict as one line, the column `state`, and the lines below the table.
fn judged(asked: &[QueriedServer]) -> (String, Vec<String>, String) {
    let text = summary::text(asked);
    let (verdict, below) = (text.split('┌').next().unwrap(), text.rsplit("┘\n").next().unwrap());
    let states = said(asked).1.into_iter().map(|row| row[3].clone()).collect();
    (verdict.trim().replace('\n', " "), states, below.to_owned())
}

/// Returns the first line, and the cells of each row of the table.
fn said(asked: &[QueriedServer]) -> (String, Vec<Vec<String>>) {
    let text = summary::text(asked);
    let is_row = |line: &&str| line.starts_with('│') && !line.contains("server");
    let cells = |line: &str| line.trim_matches('│').split('┆').map(|cell| cell.trim().to_owned()).collect();
    (
        text.lines().next().unwrap().to_owned(),
        text.lines().take_while(|line| !line.starts_with('└')).filter(is_row).map(cells).collect(),
    )
}

#[test]
fn a_cluster_that_is_well_is_said_to_be_and_each_node_has_a_line() {
    let asked = [1, 2, 3].map(|node| answered(status(node)));
    assert_eq!(
        summary::text(&asked),
        "\
well: node 1 leads in term 3, and all 3 nodes are up
┌──────┬────────────────┬──────────┬───────┬──────┬──────┐
│ node ┆ server         ┆ role     ┆ state ┆ lag  ┆ disk │
╞══════╪════════════════╪══════════╪═══════╪══════╪══════╡
│ 1    ┆ 127.0.0.1:7401 ┆ leader   ┆ up    ┆      ┆ ok   │
│ 2    ┆ 127.0.0.1:7402 ┆ follower ┆ up    ┆ none ┆ ok   │
│ 3    ┆ 127.0.0.1:7403 ┆ follower ┆ up    ┆ none ┆ ok   │
└──────┴────────────────┴──────────┴───────┴──────┴──────┘
┌──────┬──────┬──────┬────────┬────────────────────┬───────────┐
│ node ┆ rank ┆ sync ┆ commit ┆ slowest round trip ┆ disk free │
╞══════╪══════╪══════╪════════╪════════════════════╪═══════════╡
│ 1    ┆ fit  ┆      ┆        ┆                    ┆           │
│ 2    ┆ fit  ┆      ┆        ┆                    ┆           │
│ 3    ┆ fit  ┆      ┆        ┆                    ┆           │
└──────┴──────┴──────┴────────┴────────────────────┴───────────┘
"
    );
}

#[test]
fn a_leader_that_was_not_reached_is_blamed_for_its_advertised_address_only_if_it_was_not_named() {
    let (verdict, ..) = judged(&[answered(status(2)), QueriedServer { is_named: false, ..silent(1) }]);
    assert!(
        verdict.contains("cannot be reached from here, 127.0.0.1:7401") && verdict.contains("--advertise")
    );
    for server in [address(1), "localhost:7401".into()] {
        let asked = [QueriedServer { server, ..silent(1) }, answered(status(2)), answered(status(3))];
        assert_eq!(judged(&asked).0, "node 1 leads in term 3, and was not reached: see the errors below");
    }
}

#[test]
fn a_cluster_is_not_well_if_a_link_between_followers_works_only_one_way() {
    let first = || reported(status(1), &[]);
    let third = || reported(status(3), &[(ProblemKind::NotHeard, 2, "not heard")]);
    let second = reported(status(2), &[(ProblemKind::NotReached, 3, "no such name")]);
    let (verdict, states, below) = judged(&[first(), second, third()]);
    assert!(
        verdict.starts_with("takes writes, but has a problem (node 2: cannot reach node 3)"),
        "{verdict}"
    );
    assert_eq!(
        (states, &*below),
        (["up", "cannot reach node 3", "up"].map(String::from).into(), "node 2: no such name\n")
    );
    let (_, states, below) = judged(&[first(), answered(status(2)), third()]);
    assert_eq!(
        (&*states[2], &*below),
        ("not reached by node 2", "node 3: not heard\n"),
        "node 2 reports no problem"
    );
}

#[test]
fn a_cluster_is_not_well_if_a_member_could_not_be_asked() {
    let asked = [answered(status(1)), answered(status(2))];
    assert!(super::unasked(&asked).into_iter().eq([(id(3), address(3))]));
    assert!(judged(&asked).0.starts_with("takes writes, but node 3 could not be asked from here"));
}

#[test]
fn a_replaced_machine_that_is_back_has_a_row_of_its_own() {
    let mut old = reported(Status { role: Role::Candidate, leader: None, ..status(3) }, &[]);
    old.server = address(9);
    let answer = old.answer.as_mut().unwrap();
    (answer.nodes, answer.health.incarnation) = (vec![(id(3), address(9))], Incarnation(9));
    let mut asked = vec![reported(status(1), &[]), reported(status(2), &[]), old];
    assert!(super::unasked(&asked).into_iter().eq([(id(3), address(3))]));
    asked.push(QueriedServer { is_named: false, ..reported(status(3), &[]) });
    let (first, rows) = said(&asked);
    assert!(first.starts_with("takes writes, but has a problem (node 3: not a member)"), "{first}");
    assert_eq!(rows[2], ["3", "127.0.0.1:7403", "follower", "up", "none", "ok"]);
    assert_eq!(rows[3], ["3", "127.0.0.1:7409", "", "not a member", "", "ok"]);
}

#[test]
fn nodes_that_refuse_each_other_say_why_once() {
    use ProblemKind::Refused;
    let restored = |node| Status { formed: false, leader: None, term: 0, ..status(node) };
    let third = || reported(restored(3), &[(Refused, 1, "origin"), (Refused, 2, "origin again")]);
    let leader = Status { followers: vec![follower(2), lost(3, 0, 0)], ..status(1) };
    let asked = [reported(leader, &[(Refused, 3, "x")]), reported(status(2), &[(Refused, 3, "y")]), third()];
    assert_eq!(said(&asked).1[2][3..5], ["refused", ""]);
    assert_eq!(judged(&asked).2, "node 3: origin\n");
    let left = reported(Status { role: Role::Candidate, leader: None, ..status(1) }, &[(Refused, 2, "x")]);
    let (verdict, ..) = judged(&[left, reported(restored(2), &[(Refused, 1, "y")]), third()]);
    assert_eq!(verdict, "takes no writes: no node leads, because nodes refuse each other");
}

#[test]
fn a_follower_at_a_wrong_address_does_not_catch_up() {
    let wrong = [(ProblemKind::NotReached, 3, "wrong port")];
    let leader = reported(Status { followers: vec![follower(2), lost(3, 4, 0)], ..status(1) }, &wrong);
    let (_, states, below) = judged(&[leader, reported(status(2), &wrong), reported(status(3), &[])]);
    assert_eq!(states, ["up", "up", "not reached by leader"]);
    assert_eq!(below, "nodes 1 and 2: wrong port\n");
}

#[test]
fn followers_that_are_full_count_before_the_leader_knows_it() {
    let full = |node| answered(Status { obstacle: Some(Obstacle::DiskFull), ..status(node) });
    let (verdict, ..) = judged(&[answered(status(1)), full(2), full(3)]);
    assert!(verdict.starts_with("takes no writes: 2 nodes must store a write, only 1 can"), "{verdict}");
    let small = reported(status(3), &[(ProblemKind::Obstacle, 3, "at its limit")]);
    assert_eq!(judged(&[answered(status(1)), answered(status(2)), small]).1[2], "memory full");
}

#[test]
fn data_that_differs_is_said_first_with_the_advice_of_the_node_that_is_outvoted() {
    let member = |node| reported(status(node), &[(ProblemKind::Diverged, 3, "differs")]);
    let outvoted = reported(status(3), &[(ProblemKind::Outvoted, 1, "empty it")]);
    assert_eq!(
        json::node(&outvoted)["problems"],
        serde_json::json!([{"kind": "outvoted", "nodes": [1], "text": "empty it"}])
    );
    let (verdict, states, below) = judged(&[member(1), member(2), outvoted]);
    assert!(verdict.starts_with("the data of the nodes differs"), "{verdict}");
    assert_eq!((&*states[2], &*below), ("stopped: data differs", "node 3: empty it\n"));
    let (_, states, below) = judged(&[member(1), member(2)]);
    assert_eq!((&*states[2], &*below), ("data differs", "nodes 1 and 2: differs\n"));
}

#[test]
fn a_cluster_with_a_wrong_clock_is_not_well() {
    let wrong = reported(status(3), &[(ProblemKind::ClockDiffers, 1, "set it")]);
    assert_eq!(json::node(&wrong)["problems"][0]["kind"], "clock-differs");
    let (verdict, _, below) = judged(&[answered(status(1)), answered(status(2)), wrong]);
    assert!(verdict.starts_with("takes writes, but has a problem (node 3: clock differs)"), "{verdict}");
    assert_eq!(below, "node 3: set it\n");
}

#[test]
fn a_leader_that_differs_is_not_said_to_lead() {
    let outvoted =
        reported(Status { role: Role::Follower, ..status(1) }, &[(ProblemKind::Outvoted, 2, "empty it")]);
    let (verdict, ..) = judged(&[outvoted, answered(status(2)), answered(status(3))]);
    assert!(verdict.ends_with("takes no writes: the leader, node 1, has stopped serving"), "{verdict}");
}

#[test]
fn a_member_that_refuses_to_report_is_named_with_its_refusal() {
    let refusal = quorate_client::Refusal::Unsupported("upgrade it".into());
    let refusing =
        QueriedServer { answer: Err(NoAnswer::Failed(refusal.into())), is_named: false, ..silent(3) };
    let asked = [answered(status(1)), answered(status(2)), refusing];
    let cause = "the node that answered does not support the request: upgrade it";
    assert_eq!(judged(&asked).2, format!("{}: {cause}\n", address(3)));
    let cluster = summary::Cluster::new(&Vec::from_iter(&asked));
    assert_eq!(super::goal::Goal::AllUp.judge(&cluster, 0).unwrap_err().message, format!("node 3: {cause}"));
}

#[test]
fn a_node_that_is_down_is_named_with_what_it_lacks() {
    let leader = |followers| answered(Status { followers, ..status(1) });
    for (lag_us, lag) in [(0, "4 entries"), (12_000_000, "4 entries, 12 s")] {
        let asked = [leader(vec![follower(2), lost(3, 4, lag_us)]), answered(status(2)), silent(3)];
        let (first, rows) = said(&asked);
        assert_eq!(first, "takes writes, but has a problem (node 3: down); node 1 leads in term 3");
        assert_eq!(rows[2], ["3", "127.0.0.1:7403", "", "down", lag, ""]);
        assert!(
            summary::text(&asked).ends_with("\n127.0.0.1:7403: connection refused: no node listens there\n")
        );
    }
    let (first, rows) = said(&[leader(vec![lost(2, 1, 0), lost(3, 4, 0)])]);
    assert_eq!(first, "takes no writes: 2 nodes must store a write, only 1 can; node 1 leads in term 3");
    assert_eq!(rows[1], ["2", "127.0.0.1:7402", "", "down", "1 entry", ""], "also one that was not asked");
}

#[test]
fn what_keeps_a_cluster_from_taking_writes_is_said_first() {
    let full = Status { obstacle: Some(Obstacle::DiskFull), ..status(1) };
    let (first, rows) = said(&[answered(full)]);
    assert_eq!(first, "takes no writes: disk full at node 1; node 1 leads in term 3");
    assert_eq!(rows[0][5], "full");
    let lonely = Status { role: Role::Candidate, leader: None, ..status(2) };
    let (first, _) = said(&[answered(lonely), silent(1), silent(3)]);
    assert_eq!(first, "takes no writes: no node leads, and 2 nodes must be up to elect one");
    let waiting = Status { formed: false, leader: None, ..status(2) };
    assert!(said(&[answered(waiting)]).0.starts_with("the cluster has not formed"));
    assert_eq!(said(&[silent(1), silent(2)]).0, "no node was reached");
}

#[test]
fn a_cluster_that_has_lost_too_much_data_for_an_election_names_the_node_to_restore_from() {
    let survivor =
        |node| Status { role: Role::Follower, leader: None, followers: Vec::new(), ..status(node) };
    let empty = |node| Status { voting: false, term: 0, last: 0, ..survivor(node) };
    let verdict = |nodes: [Status<'_>; 3]| judged(&nodes.map(answered)).0;

    let said = verdict([empty(1), empty(2), survivor(3)]);
    assert!(said.contains("nodes 1 and 2 have lost their data") && said.contains("from node 3,"), "{said}");

    let quorums = Quorums::new(3, 1).unwrap();
    let nodes = [empty(1), Status { last: 12, ..survivor(2) }, survivor(3)];
    let said = verdict(nodes.map(|node| Status { quorums, ..node }));
    assert!(said.contains("the most complete of nodes 2 and 3, probably node 2"), "{said}");

    let (leadership, leader) = (Leadership::Configured(id(1)), status(1).leader);
    let nodes = [Status { formed: false, ..empty(1) }, survivor(2), survivor(3)];
    let said = verdict(nodes.map(|node| Status { leadership, leader: leader.clone(), ..node }));
    assert!(said.contains("cannot recover by itself"), "{said}");

    assert!(!verdict([empty(1), survivor(2), survivor(3)]).contains("restore"));
    let said = judged(&[answered(empty(1)), silent(2), answered(survivor(3))]).0;
    assert!(said.ends_with("node 1 has lost its data, so 2 other nodes must be up to elect one"), "{said}");
}

#[test]
fn nodes_without_data_do_not_decide_by_the_m_and_n_of_the_founding() {
    let survivor = |node, quorums| {
        answered(Status {
            role: Role::Follower,
            leader: None,
            followers: Vec::new(),
            quorums,
            ..status(node)
        })
    };
    let empty = |node, quorums| {
        let follower = Status { role: Role::Follower, followers: Vec::new(), ..status(node) };
        answered(Status { leader: None, voting: false, last: 0, quorums, ..follower })
    };
    let [one, three, five] = [(1, 1), (3, 2), (5, 3)].map(|(m, n)| Quorums::new(m, n).unwrap());
    let mut added = empty(2, one);
    added.answer.as_mut().unwrap().is_outside = true;
    let (verdict, states, _) = judged(&[survivor(3, three), empty(1, one), added]);
    assert!(verdict.contains("restore from node 3,") && states[1] == "not admitted", "{verdict}");

    let shrunk = judged(&[survivor(1, three), empty(2, five), empty(3, five)]).0;
    assert!(shrunk.contains("restore from node 1,"), "{shrunk}");
    let grown = judged(&[survivor(1, five), empty(2, three), empty(3, three), silent(4), silent(5)]).0;
    assert!(grown.ends_with("so 3 other nodes must be up to elect one"), "{grown}");
    let alone = judged(&[empty(1, one)]).0;
    assert!(alone.starts_with("node 1 has lost its data, and no node with data has answered"), "{alone}");
}

#[test]
fn a_second_cluster_says_why_it_has_stopped_and_counts_as_a_lost_disk_of_the_real_one() {
    let second = || {
        let alone = Status { quorums: Quorums::new(1, 1).unwrap(), term: 9, leader: None, ..status(3) };
        let mut asked = reported(alone, &[(ProblemKind::SecondCluster, 3, "move it aside")]);
        let answer = asked.answer.as_mut().unwrap();
        (answer.cluster, answer.nodes) = (None, vec![(id(3), address(3))]);
        asked
    };
    let refused = |status| reported(status, &[(ProblemKind::Refused, 3, "it has stopped")]);
    let (verdict, _, below) = judged(&[second()]);
    assert!(verdict.starts_with("serves nothing: node 3") && below == "node 3: move it aside\n", "{verdict}");

    let (verdict, _, below) = judged(&[second(), refused(status(1)), refused(status(2))]);
    assert!(verdict.starts_with("takes writes, but has a problem (node 3: stopped: second"), "{verdict}");
    assert_eq!(below, "node 3: move it aside\n");

    let survivor = || refused(Status { leader: None, ..status(2) });
    let verdict = judged(&[second(), silent(1), survivor()]).0;
    assert!(
        verdict.ends_with("node 3 has lost its data, so 2 other nodes must be up to elect one"),
        "{verdict}"
    );
    let empty = answered(Status { role: Role::Follower, leader: None, voting: false, last: 0, ..status(1) });
    assert!(judged(&[second(), empty, survivor()]).0.contains("restore from node 2,"));
}

#[test]
fn a_learner_is_no_problem_but_a_node_that_waits_to_be_admitted_is() {
    let silent_member = FollowerStatus { voting: false, ..follower(4) };
    let leader =
        || answered(Status { followers: vec![follower(2), follower(3), silent_member], ..status(1) });
    let (first, rows) = said(&[leader()]);
    assert!(first.contains("node 4: not admitted"), "{first}");
    assert_eq!(rows[3][3], "not admitted");
    let leader = leader();
    let learners = [id(4)].into_iter().collect();
    let answer = leader.answer.map(|answer| Answer { learners, ..answer });
    let learner = answered(Status { voting: false, ..status(4) });
    let (first, rows) =
        said(&[QueriedServer { answer, ..silent(1) }, answered(status(2)), answered(status(3)), learner]);
    assert_eq!(first, "well: node 1 leads in term 3, and all 4 nodes are up");
    assert_eq!(rows[3][2..4], ["learner", "up"]);
}

#[test]
fn a_node_that_was_removed_is_no_member_and_says_nothing_about_the_cluster() {
    let removed = || answered(Status { voting: false, leader: None, ..status(4) });
    let (first, rows) = said(&[answered(status(1)), removed()]);
    assert!(first.starts_with("takes writes, but has a problem (node 4: not a member)"), "{first}");
    assert_eq!(rows[3][3], "not a member");
    let QueriedServer { server, answer, .. } = removed();
    let answer = answer.map(|answer| Answer { is_outside: true, ..answer });
    let (first, _) = said(&[QueriedServer { server, is_named: true, answer }]);
    assert!(first.starts_with("no member was reached"), "{first}");
}

#[test]
fn what_is_wrong_with_the_machine_of_a_node_is_told_below_the_table() {
    let QueriedServer { server, answer, .. } = answered(status(2));
    let warning = "/data is in memory (tmpfs)";
    let answer = answer.map(|answer| Answer { warnings: vec![warning.into()], ..answer });
    let warned = QueriedServer { server, is_named: true, answer };
    assert_eq!(json::node(&warned)["warnings"], serde_json::json!([warning]));
    let text = summary::text(&[answered(status(1)), warned, answered(status(3))]);
    assert!(text.starts_with("well: ") && text.ends_with(&format!("┘\nnode 2: {warning}\n")), "{text}");
}

#[test]
fn a_server_that_says_nothing_is_named_once_with_the_reason() {
    let reason = "127.0.0.1:7403: a program listens, but no Quorate server has answered";
    let error = Error::Unreachable(Unreachable::new(Reason::Unavailable, reason)).into();
    let text = summary::text(&[answered(status(1)), QueriedServer { answer: Err(error), ..silent(3) }]);
    assert!(text.ends_with(&format!("┘\n{reason}\n")), "{text}");
}

#[test]
fn a_server_that_refuses_the_connection_is_named_once() {
    let error = "127.0.0.1:7403 refused the connection: this port is for replicas";
    let refused = Error::HelloRefused {
        server: address(3).into(),
        refusal: HelloRefusal::WrongRole("replicas".into()),
    };
    let refusing = QueriedServer { answer: Err(refused.into()), ..silent(3) };
    let text = summary::text(&[answered(status(1)), refusing]);
    assert!(text.ends_with(&format!("┘\n{error}\n")), "{text}");
}

#[test]
fn nodes_that_fail_to_encrypt_are_not_said_to_be_down() {
    let error =
        Error::Unreachable(Unreachable::new(Reason::Tls, "a:1: the other side does not use TLS")).into();
    let plain = QueriedServer { answer: Err(error), ..silent(2) };
    assert!(super::no_answer(&[silent(1), plain]).contains("--tls"));
    assert!(super::no_answer(&[silent(1)]).contains("that the nodes run"));
}

#[test]
fn a_server_that_is_known_by_another_name_is_the_node_that_is_left() {
    let leader = answered(Status { followers: vec![follower(2), lost(3, 4, 0)], ..status(1) });
    let named = QueriedServer { server: "db3:7403".into(), ..silent(3) };
    let (_, rows) = said(&[leader, answered(status(2)), named]);
    assert_eq!(rows.len(), 3);
    assert_eq!(rows[2][..2], ["3", "db3:7403"]);
}

#[test]
fn servers_of_different_clusters_are_named_as_such_and_shown_apart() {
    let alone = |server: u8| {
        let quorums = Quorums::new(1, 1).unwrap();
        let QueriedServer { answer, .. } = answered(Status { quorums, followers: Vec::new(), ..status(1) });
        let answer = answer.map(|answer| Answer {
            cluster: Some(ClusterId([server; 16])),
            nodes: vec![(id(1), address(server))],
            ..answer
        });
        QueriedServer { answer, ..silent(server) }
    };
    let text = summary::text(&[alone(1), alone(2)]);
    assert!(text.starts_with("these servers belong to 2 different clusters, which share no keys"), "{text}");
    assert_eq!(text.matches("well: node 1 leads in term 3, and is the only node").count(), 2);
    assert_eq!(summary::different_clusters(&[alone(1), silent(2)]), None);
}

#[test]
fn everything_fits_a_terminal_whatever_the_numbers() {
    let counts = u64::MAX;
    let messages = MessageCounts {
        append: counts,
        ack: counts,
        reject: counts,
        request_vote: counts,
        vote: counts,
        other: counts,
    };
    let leader = Status {
        sent: messages,
        log_bytes: counts,
        followers: vec![follower(2), lost(3, counts, counts)],
        ..status(1)
    };
    let named = QueriedServer { server: format!("{}.example.com:7403", "long-name".repeat(8)), ..silent(3) };
    let asked = [answered(leader), answered(status(2)), named];
    let text = summary::text(&asked) + &details::text(&asked);
    for line in text.lines().filter(|line| !line.contains("example.com")) {
        assert!(line.chars().count() <= COLUMNS, "{line}\n{text}");
    }
    assert!(text.contains("follower 3") && text.contains("elections"), "{text}");
}

#[test]
fn a_wrong_server_is_named_and_is_no_problem_of_the_cluster() {
    let text = summary::text(&[answered(status(1)), answered(status(2)), answered(status(3)), silent(9)])
        .replace('\n', " ");
    let well = "well: node 1 leads in term 3, and all 3 nodes are up";
    assert!(text.starts_with(&format!("{well}; 127.0.0.1:7409 was not reached: check --servers")), "{text}");
    let leader = answered(Status { followers: vec![follower(2), lost(3, 4, 0)], ..status(1) });
    let text = summary::text(&[leader, silent(8), silent(9)]).replace('\n', " ");
    assert!(text.contains("(node 3: down)") && text.contains("2 servers were not reached"), "{text}");
}

#[test]
fn a_server_that_is_given_twice_is_shown_once_except_in_json() {
    let servers = [2, 1, 2].map(address);
    assert!(super::to_ask(&servers, Format::Text).eq(&servers[..2]));
    assert!(super::to_ask(&servers, Format::Json).eq(&servers));
}

#[test]
fn a_leader_that_has_refused_a_large_value_still_takes_writes_that_fit() {
    let with_room = |bytes: u64| {
        let full =
            Status { obstacle: Some(Obstacle::MemoryFull), memory_bytes: (1 << 30) - bytes, ..status(1) };
        judged(&[answered(full)]).0
    };
    assert!(
        with_room(900 << 10).starts_with("takes only writes that fit: memory full at node 1, with 900.0 KiB")
    );
    assert!(with_room(0).starts_with("takes no writes: memory full at node 1"));
}

#[test]
fn a_node_that_an_upgrade_has_missed_is_named() {
    let mut asked = [1, 2, 3].map(|node| answered(status(node)));
    assert!(!releases::differ(asked.iter().chain([&silent(4)])));
    asked[2].answer.as_mut().unwrap().release = "0.1.7".into();
    assert!(releases::differ(&asked));
    assert_eq!(releases::text(&asked), "releases differ: 0.1.7 at node 3; 0.1.8 at nodes 1 and 2\n");
    assert!(details::text(&asked).contains("\n  release    0.1.7\n"));
    assert_eq!(
        asked.map(|asked| json::node(&asked)["release"].to_string()),
        [r#""0.1.8""#, r#""0.1.8""#, r#""0.1.7""#]
    );
}
