//! Tests of the rules for configurations, on bytes that another program may send or that a disk may hold.

use quorate_protocol::entry::Payload;
use quorate_protocol::request::Request;
use quorate_protocol::{
    Configuration, ConfigurationError, ConfiguredMember, MemberRole, MessageError, NodeId, limits, parse,
};

/// The first bytes of a voting member with incarnation 7. Its address follows.
fn voter(node: u8) -> Vec<u8> {
    vec![node, 0, 7]
}

/// The first bytes of a learner. Its address follows.
fn learner(node: u8) -> Vec<u8> {
    vec![node, 1]
}

/// The bytes of a configuration whose members have addresses of this length.
fn encoded(quorum: u8, members: Vec<Vec<u8>>, address_bytes: usize) -> Vec<u8> {
    let address = [varint(address_bytes), vec![b'a'; address_bytes]].concat();
    let count = varint(members.len());
    let members = members.into_iter().flat_map(|member| [member, address.clone()].concat());
    [quorum].into_iter().chain(count).chain(members).collect()
}

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

#[test]
fn the_largest_configuration_is_taken() {
    let nodes = 1..=limits::REPLICAS_MAX;
    let largest = encoded(limits::REPLICAS_MAX, nodes.map(voter).collect(), limits::ADDRESS_BYTES_MAX);
    let configuration: Configuration = parse(&largest).unwrap();
    assert_eq!(configuration.members().len(), usize::from(limits::REPLICAS_MAX));
    assert_eq!(configuration.quorums().quorum(), limits::REPLICAS_MAX);
}

#[test]
fn members_are_in_the_order_of_their_numbers_however_they_were_sent() {
    let sent = encoded(1, vec![learner(3), voter(2), learner(1)], 5);
    let configuration: Configuration = parse(&sent).unwrap();
    let nodes: Vec<u8> = configuration.members().iter().map(|member| member.node.get()).collect();
    assert_eq!(nodes, [1, 2, 3]);
}

#[test]
fn impossible_configurations_are_refused_wherever_they_come_from() {
    let too_many = (1..=limits::REPLICAS_MAX + 1).map(voter).collect();
    let impossible = [
        ("no members", encoded(1, vec![], 5)),
        ("no voting member", encoded(1, vec![learner(1), learner(2)], 5)),
        ("a quorum of 0", encoded(0, vec![voter(1), voter(2)], 5)),
        ("a quorum that needs a learner", encoded(2, vec![voter(1), learner(2)], 5)),
        ("a quorum above the number of members", encoded(255, vec![voter(1)], 5)),
        ("a node twice", encoded(1, vec![voter(1), learner(1)], 5)),
        ("a voter twice", encoded(1, vec![voter(1), voter(1)], 5)),
        ("node 0", encoded(1, vec![voter(0)], 5)),
        ("node 64", encoded(1, vec![voter(64)], 5)),
        ("16 members", encoded(1, too_many, 5)),
        ("a long address", encoded(1, vec![voter(1)], limits::ADDRESS_BYTES_MAX + 1)),
        ("an unknown role", encoded(1, vec![voter(1), vec![2, 2]], 5)),
    ];
    for (what, bytes) in impossible {
        assert_eq!(parse::<Configuration>(&bytes), Err(MessageError::Unknown), "{what}");
        let entry = [&[5][..], &bytes].concat(); // Payload::Configure
        assert_eq!(parse::<Payload<'_>>(&entry), Err(MessageError::Unknown), "{what}");
    }
}

#[test]
fn the_error_for_a_long_address_says_which_node_has_it_and_what_to_do() {
    let node = NodeId::try_from(4).unwrap();
    let address = "a".repeat(limits::ADDRESS_BYTES_MAX + 1);
    let member = ConfiguredMember { node, role: MemberRole::Learner, address };
    let error = Configuration::new(1, vec![member]).unwrap_err();
    assert_eq!(error, ConfigurationError::Address(node));
    assert_eq!(
        error.to_string(),
        "the address of node 4 is longer than 200 bytes: choose an address with a shorter host name"
    );
}

#[test]
fn a_configuration_that_claims_more_than_it_has_is_refused() {
    for claimed in [2, 15, 16, 1 << 20, usize::MAX] {
        let members = [&[1][..], &varint(claimed), &voter(1), &[1, b'a']].concat();
        assert!(parse::<Configuration>(&members).is_err(), "{claimed} members");
        let address = [&[1, 1][..], &voter(1), &varint(claimed), b"a"].concat();
        assert_eq!(parse::<Configuration>(&address), Err(MessageError::Malformed), "{claimed} bytes");
    }
}

#[test]
fn changes_that_this_version_does_not_know_are_refused() {
    let request = |change: &[u8]| [&[1, 0, 12][..], change].concat(); // Operation::Configure
    assert!(parse::<Request<'_>>(&request(&[3, 2])).is_ok());
    for (what, change) in [("the first unknown change", [6, 2]), ("node 0", [1, 0]), ("node 64", [2, 64])] {
        assert_eq!(parse::<Request<'_>>(&request(&change)), Err(MessageError::Unknown), "{what}");
    }
}
