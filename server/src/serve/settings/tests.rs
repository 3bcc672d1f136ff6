use clap::Parser;

use super::*;

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    settings: Settings,
}

fn plan(arguments: &str) -> Result<Plan, WrongSetting> {
    let arguments = ["quorate-server"].into_iter().chain(arguments.split_whitespace());
    Command::try_parse_from(arguments).unwrap().settings.plan()
}

fn node(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

#[test]
fn the_addresses_of_all_replicas_are_known_also_that_of_this_one() {
    let replicas = "--replica 1=a:1 --replica 2=b:1 --replica 3=c:1";
    let plan = plan(&format!("--id 2 --quorum 2 {replicas}")).unwrap();
    let addresses = [(1, "a:1"), (2, "b:1"), (3, "c:1")].map(|(id, address)| (node(id), address.to_owned()));
    assert_eq!(plan.server.node.replica_addresses, BTreeMap::from(addresses));
    assert_eq!((plan.peer_address.as_deref(), plan.server.peers.len()), (Some("b:1"), 2));
}

#[test]
fn an_address_where_only_this_replica_can_listen_is_not_told_to_the_others() {
    for own in ["0.0.0.0:1", "[::]:1"] {
        let plan = plan(&format!("--id 1 --quorum 2 --replica 1={own} --replica 2=b:1")).unwrap();
        assert_eq!(plan.peer_address.as_deref(), Some(own));
        assert_eq!(plan.server.node.replica_addresses, BTreeMap::from([(node(2), "b:1".to_owned())]));
    }
}

#[test]
fn a_host_name_gives_the_number_only_where_that_is_wanted_and_no_number_is_given() {
    let id = |arguments: &str| {
        let arguments = ["quorate-server"].into_iter().chain(arguments.split_whitespace());
        let mut settings = Command::try_parse_from(arguments).unwrap().settings;
        settings.replica.take_id_from("quorate-2").map(|()| settings.replica.id.map(|id| id.0))
    };
    assert_eq!(id("").unwrap(), None);
    assert_eq!(id("--id 1 --id-from-hostname false").unwrap(), Some(1));
    assert_eq!(id("--id-from-hostname").unwrap(), Some(3));
    let refusal = id("--id 1 --id-from-hostname").unwrap_err().to_string();
    assert!(refusal.starts_with("--id is 1, and --id-from-hostname is true"), "{refusal}");
}

#[test]
fn a_cluster_of_one_can_have_an_address_for_replicas() {
    let plan = plan("--id 1 --replica 1=a:1 --listen-peers 0.0.0.0:1").unwrap();
    assert_eq!(plan.peer_address.as_deref(), Some("a:1"));
    assert_eq!(plan.server.node.nodes.len(), 1);
}

#[test]
fn spaces_around_the_number_and_the_address_of_a_replica_do_not_count() {
    let arguments = ["quorate-server", "--id", "1", "--replica", "1 = a:1 "];
    let plan = Command::try_parse_from(arguments).unwrap().settings.plan().unwrap();
    assert_eq!(plan.peer_address.as_deref(), Some("a:1"));
}

#[test]
fn http_is_off_unless_an_address_is_given_and_slow_requests_are_those_of_a_second() {
    let found = |arguments: &str| plan(arguments).map(|plan| (plan.http, plan.server.node.slow_call));
    assert_eq!(found("").unwrap(), (None, Duration::from_secs(1)));
    let given = found("--http 127.0.0.1:7409 --slow-ms 0").unwrap();
    assert_eq!(given, (Some("127.0.0.1:7409".into()), Duration::ZERO));
    let refusal = found("--http 7409").unwrap_err().to_string();
    assert!(refusal.contains("--http has the address \"7409\""), "{refusal}");
}

#[test]
fn a_replica_polls_unless_a_control_group_limits_the_processor() {
    let busy_poll = |arguments: &str| plan(arguments).unwrap().server.busy_poll;
    assert_eq!(busy_poll("").is_zero(), crate::support::machine::is_processor_limited());
    assert_eq!(busy_poll("--busy-poll-us 100"), Duration::from_micros(100));
}

#[test]
fn a_checkpoint_keeps_up_with_the_log_unless_its_rate_is_given() {
    let pace = |arguments: &str| {
        let server = plan(arguments).unwrap().server;
        (server.checkpoint_bytes_per_second >> 20, server.node.checkpoint_keeps_up)
    };
    assert_eq!(pace(""), (16, true));
    assert_eq!(pace("--checkpoint-mib-per-second 16"), (16, false));
}

#[test]
fn a_lease_of_0_is_not_the_same_as_no_setting() {
    let lease = |arguments: &str| plan(arguments).unwrap().server.node.lease;
    assert_eq!(lease(""), None);
    assert_eq!(lease("--lease-ms 0"), Some(Duration::ZERO));
    assert_eq!(lease("--lease-ms 200"), Some(Duration::from_millis(200)));
}

#[test]
fn a_replica_that_joins_takes_the_settings_of_the_cluster_from_there_alone() {
    const JOIN: &str = "--id 4 --join a:1 --listen-peers b:1";
    let joining = plan(JOIN).unwrap();
    assert_eq!((joining.server.join.as_deref(), joining.server.identity.node), (Some("a:1"), node(4)));
    assert!(plan("--id 4 --join a:1 --replica 4=b:1").is_ok());
    for (more, word) in [
        ("--quorum 2", "leave out --quorum"),
        ("--leader 1", "leave out --leader"),
        ("--durability os", "leave out --durability"),
        ("--cluster other", "leave out --cluster"),
        ("--replica 1=a:2", "leave out --replica"),
    ] {
        let refusal = plan(&format!("{JOIN} {more}")).unwrap_err();
        assert!(refusal.to_string().contains(word), "{refusal}");
    }
    for (arguments, word) in [("--join a:1", "--id is missing"), ("--id 4 --join a:1", "add --listen-peers")]
    {
        let refusal = plan(arguments).unwrap_err();
        assert!(refusal.to_string().contains(word), "{refusal}");
    }
}
