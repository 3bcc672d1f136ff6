use quorate_protocol::{ConfiguredMember, MemberRole, Quorums};

use super::*;

fn node(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

/// A configuration with these voting members, each with its incarnation, and these learners.
fn configuration(quorum: u8, voters: &[(u8, u64)], learners: &[u8]) -> Configuration {
    let with = |id: u8, role| ConfiguredMember { node: node(id), role, address: format!("host:{id}") };
    let voters =
        voters.iter().map(|(id, incarnation)| with(*id, MemberRole::Voter(Incarnation(*incarnation))));
    let learners = learners.iter().map(|id| with(*id, MemberRole::Learner));
    Configuration::new(quorum, voters.chain(learners).collect()).unwrap()
}

fn configures(configuration: &Configuration) -> Option<MembershipChange> {
    Some(MembershipChange::Configure(configuration.clone()))
}

/// The members with which the cluster of these tests has formed.
fn founders() -> Membership {
    Membership::new([member(1, 11), member(2, 22), member(3, 33)])
}

fn admits(node: u8, incarnation: u64) -> Option<MembershipChange> {
    Some(MembershipChange::Admit(member(node, incarnation)))
}

fn member(node: u8, incarnation: u64) -> Member {
    Member { node: self::node(node), incarnation: Incarnation(incarnation) }
}

#[test]
fn an_admission_takes_the_place_of_an_earlier_incarnation_from_its_index_on() {
    let mut membership = Membership::new([member(1, 11), member(2, 22)]);
    assert!(!membership.set(4, None) && membership.set(5, admits(2, 99)));
    assert!(membership.has_at(4, member(2, 22)) && !membership.has_at(4, member(2, 99)));
    assert!(!membership.has_at(5, member(2, 22)) && membership.has_at(5, member(2, 99)));
    assert!(membership.has(member(1, 11)) && !membership.has(member(3, 33)));
    let standings = |commit| {
        [(1, 11), (2, 99), (2, 22), (3, 33)]
            .map(|(node, incarnation)| membership.standing(commit, member(node, incarnation)))
    };
    use Standing::{Incoming, Member, NonMember, Outgoing};
    assert_eq!(standings(4), [Member, Incoming, Outgoing, NonMember]);
    assert_eq!(standings(5), [Member, Member, NonMember, NonMember]);
    assert_eq!(membership.at(4), [member(1, 11), member(2, 22)]);
    assert_eq!(membership.at(5), [member(1, 11), member(2, 99)]);
    assert_eq!(membership.admission_after(4), Some((5, member(2, 99))));
    assert_eq!(membership.admission_after(5), None);
    assert!(membership.truncate(4) && !membership.truncate(4));
    assert!(membership.has(member(2, 22)));
}

#[test]
fn another_entry_in_its_place_takes_an_admission_back_unless_it_is_committed() {
    let mut membership = Membership::new([member(1, 11), member(2, 22)]);
    membership.set(5, admits(2, 99));
    assert!(!membership.has_committed(4, member(2, 99)));
    assert!(membership.set(5, None) && membership.has(member(2, 22)));
    membership.set(5, admits(2, 99));
    assert!(membership.commit(7) && !membership.commit(8));
    assert!(membership.has_committed(0, member(2, 99)));
    assert!(!membership.set(5, None) && !membership.truncate(4));
}

#[test]
fn a_note_tells_what_a_damaged_log_had_and_what_is_committed() {
    let mut noted = Membership::new([member(1, 11), member(2, 22), member(3, 33)]);
    noted.set(5, admits(2, 99));
    noted.commit(5);
    noted.set(9, admits(3, 98));
    let base = || Membership::new([member(1, 11), member(2, 22), member(3, 33)]);
    let mut members = Membership::of_checkpoint(base(), 2, Some(&noted));
    assert!(members.has(member(2, 99)) && members.has(member(3, 33)), "the log says what is not committed");
    members.add_lost(&noted, 7);
    assert_eq!(members, noted);
    let newer = Membership::new([member(1, 11), member(2, 99), member(3, 33)]);
    assert_eq!(Membership::of_checkpoint(newer, 8, Some(&noted)).admission_after(0), None);
}

#[test]
fn old_admissions_are_forgotten_and_what_they_did_is_not() {
    let mut membership = Membership::new([member(1, 11), member(2, 22)]);
    for incarnation in 1..=100 {
        membership.set(incarnation, admits(2, incarnation));
        membership.commit(incarnation);
    }
    assert_eq!(membership.changes.len(), CHANGES_MAX);
    assert!(membership.has(member(2, 100)) && membership.has(member(1, 11)));
}

#[test]
fn a_configuration_adds_and_removes_voting_members_once_it_is_committed() {
    let mut membership = founders();
    let next = configuration(2, &[(1, 11), (2, 22), (4, 44)], &[5]);
    assert!(membership.set(5, configures(&next)) && !membership.set(5, configures(&next)));
    let standings = |membership: &Membership, commit| {
        [(1, 11), (3, 33), (4, 44), (4, 99), (5, 55)]
            .map(|(node, incarnation)| membership.standing(commit, member(node, incarnation)))
    };
    use Standing::{Added, Leaving, Member, NonMember};
    assert_eq!(standings(&membership, 4), [Member, Leaving, Added, NonMember, NonMember]);
    assert_eq!(standings(&membership, 5), [Member, NonMember, Member, NonMember, NonMember]);
    assert_eq!((membership.change_after(4), membership.change_after(5)), (Some(5), None));
    assert_eq!(membership.admission_after(4), None);

    assert!(membership.truncate(4) && membership == founders(), "another leader did not have it");
    assert_eq!(standings(&membership, 9), [Member, Member, NonMember, NonMember, NonMember]);

    membership.set(5, configures(&next));
    assert!(membership.commit(5) && !membership.truncate(4), "a committed one stays");
    assert_eq!(standings(&membership, 0), [Member, NonMember, Member, NonMember, NonMember]);
}

#[test]
fn a_configuration_has_settled_when_the_entry_that_says_so_is_committed() {
    let mut membership = founders();
    assert!(membership.is_settled(0) && membership.configured_at() == 0);
    membership.set(5, configures(&configuration(2, &[(1, 11), (2, 22)], &[])));
    assert_eq!((membership.lacks_settle_entry(), membership.is_settled(9)), (true, false));
    assert!(membership.set(7, Some(MembershipChange::Settle)), "entry 5 is committed");
    assert_eq!((membership.change_after(0), membership.settle_entry()), (None, Some(7)));
    assert_eq!([6, 7].map(|commit| membership.is_settled(commit)), [false, true]);

    assert!(!membership.truncate(6), "the next leader settles it again");
    assert_eq!((membership.lacks_settle_entry(), membership.is_settled(9)), (true, false));
    assert_eq!(membership.change_after(0), None, "it is committed all the same");
}

#[test]
fn a_configuration_stays_settled_if_only_a_repeated_entry_that_says_so_is_truncated() {
    let mut membership = founders();
    membership.set(5, configures(&configuration(2, &[(1, 11), (2, 22)], &[])));
    [6, 9].into_iter().for_each(|index| _ = membership.set(index, Some(MembershipChange::Settle)));
    assert!(!membership.truncate(8));
    assert_eq!((membership.settle_entry(), membership.is_settled(6)), (Some(6), true));
}

#[test]
fn a_checkpoint_after_a_configuration_has_its_members_and_those_of_later_ones_are_kept() {
    let (first, second) =
        (configuration(2, &[(1, 11), (2, 22)], &[]), configuration(1, &[(1, 11), (2, 22)], &[4]));
    let mut noted = founders();
    noted.set(5, configures(&first));
    noted.set(7, Some(MembershipChange::Settle));
    let at = |index| noted.configuration_at(index);
    assert_eq!([4, 5, 6].map(at), [None, Some(first.clone()), Some(first.clone())]);

    let restored = Membership::of_checkpoint(Membership::configured(first.clone()), 6, Some(&noted));
    assert_eq!(restored.configuration_at(6), Some(first.clone()));
    assert_eq!((restored.change_after(0), restored.has(member(3, 33))), (None, false));

    noted.set(9, configures(&second));
    let restore =
        |noted: &Membership| Membership::of_checkpoint(Membership::configured(first.clone()), 6, Some(noted));
    assert_eq!(restore(&noted).configuration_at(9), Some(first.clone()), "it may not be committed");
    noted.commit(9);
    assert_eq!(restore(&noted).configuration_at(9), Some(second));
    assert_eq!(restore(&noted).configuration_at(8), Some(first.clone()));
}

#[test]
fn an_admission_changes_only_an_incarnation_in_a_configuration() {
    let with = |second| configuration(2, &[(1, 11), (2, second)], &[3]);
    let mut membership = Membership::configured(with(22));
    membership.set(8, admits(2, 99));
    assert_eq!([7, 8].map(|index| membership.configuration_at(index)), [Some(with(22)), Some(with(99))]);
    let standings = [22, 99].map(|incarnation| membership.standing(7, member(2, incarnation)));
    assert_eq!(standings, [Standing::Outgoing, Standing::Incoming]);
    assert_eq!(membership.at(8), [member(1, 11), member(2, 99)], "a learner is no voting member");
}

#[test]
fn until_the_first_configuration_the_quorum_and_the_nodes_are_those_that_formed_the_cluster() {
    let mut membership = founders();
    membership.set(5, configures(&configuration(1, &[(1, 11), (2, 22)], &[4])));
    let formed = Quorums::new(3, 2).unwrap();
    let all = |ids: [u8; 3]| ids.into_iter().map(node).collect();
    let rosters = [4, 5].map(|index| membership.roster(index));
    assert_eq!(
        rosters.each_ref().map(|roster| roster.quorums(formed)),
        [formed, Quorums::new(2, 1).unwrap()]
    );
    assert_eq!(rosters.map(|roster| roster.nodes(all([1, 2, 3]))), [all([1, 2, 3]), all([1, 2, 4])]);
}

#[test]
fn what_earlier_releases_store_is_enough_until_the_first_configuration() {
    let mut membership = founders();
    membership.set(5, admits(2, 99));
    membership.commit(5);
    membership.set(9, admits(3, 98));
    let (base, admissions, committed) = membership.admissions().unwrap();
    assert_eq!(Membership::from_admissions(base.clone(), admissions, committed), membership);
    assert!(!membership.is_configured());

    let next = configuration(2, &[(1, 11), (2, 99)], &[]);
    membership.commit(9);
    membership.set(12, configures(&next));
    assert!(membership.is_configured() && membership.admissions().is_none());
    let began_with_it = Membership::configured(next);
    assert!(began_with_it.is_configured() && began_with_it.admissions().is_none());
}

#[test]
fn that_a_configuration_is_committed_says_nothing_about_a_later_admission() {
    let next = configuration(2, &[(1, 11), (2, 22), (3, 33)], &[]);
    let mut membership = founders();
    membership.set(5, configures(&next));
    membership.set(6, admits(3, 99));
    assert!(membership.set(7, Some(MembershipChange::Settle)) && !membership.lacks_settle_entry());
    assert_eq!(membership.change_after(0), Some(6));
    assert_eq!(membership.standing(5, member(3, 99)), Standing::Incoming, "it must not vote yet");
}

#[test]
fn after_a_restart_a_configuration_has_still_settled_if_a_later_admission_is_committed() {
    let log = [
        (5, configures(&configuration(2, &[(1, 11), (2, 22), (3, 33)], &[]))),
        (6, Some(MembershipChange::Settle)),
        (7, admits(3, 99)),
    ];
    let mut membership = founders();
    log.iter().for_each(|(index, change)| _ = membership.set(*index, change.clone()));
    membership.commit(7);
    let mut restarted = Membership::of_checkpoint(founders(), 0, Some(&membership));
    log.into_iter().for_each(|(index, change)| _ = restarted.set(index, change));
    assert_eq!(restarted, membership);
    assert!(restarted.is_settled(7));
}

#[test]
fn a_disk_that_was_replaced_does_not_count_again_when_its_node_is_removed() {
    let mut membership = founders();
    membership.set(5, admits(3, 99));
    membership.set(9, configures(&configuration(2, &[(1, 11), (2, 22)], &[])));
    let standings = [33, 99].map(|incarnation| membership.standing(0, member(3, incarnation)));
    assert_eq!(standings, [Standing::Outgoing, Standing::NonMember]);
    assert!(membership.has_at(8, member(3, 99)) && membership.admits(4, 5, member(3, 99)));
}

#[test]
fn a_leader_settles_a_configuration_that_it_knows_only_from_a_checkpoint() {
    assert!(!founders().lacks_settle_entry());
    let mut membership = Membership::configured(configuration(1, &[(1, 11)], &[]));
    assert!(membership.lacks_settle_entry() && !membership.is_settled(9));
    membership.set(10, Some(MembershipChange::Settle));
    assert!(!membership.lacks_settle_entry());
    assert_eq!([9, 10].map(|commit| membership.is_settled(commit)), [false, true]);
}

#[test]
fn a_change_that_a_crash_has_brought_back_is_not_kept_for_later_checkpoints() {
    let (truncated, committed) =
        (configuration(1, &[(1, 11)], &[]), configuration(2, &[(1, 11), (2, 22)], &[]));
    let mut noted = founders();
    noted.set(9, configures(&committed));
    noted.commit(9);
    // Entry 5 was truncated before the crash, but the disk still has it, because the truncation was not
    // durable.
    let mut members = Membership::of_checkpoint(founders(), 0, Some(&noted));
    members.set(5, configures(&truncated));
    assert_eq!(members.configuration_at(Index::MAX), Some(committed.clone()));
    members.truncate(4);
    (5..9).for_each(|index| _ = members.set(index, None));
    assert_eq!(members.configuration_at(8), None);
    assert_eq!(members.configuration_at(9), Some(committed));
}

#[test]
fn a_change_that_only_a_damaged_log_had_is_forgotten_where_the_leader_has_settled_another() {
    let first = configuration(3, &[(1, 11), (2, 22), (3, 33)], &[]);
    let begins = || Membership::configured(first.clone());
    let mut noted = begins();
    noted.set(5, configures(&configuration(2, &[(1, 11), (2, 22), (3, 33)], &[])));
    let mut members = Membership::of_checkpoint(begins(), 3, Some(&noted));
    members.add_lost(&noted, 3);
    members.set(4, None);
    members.set(5, Some(MembershipChange::Settle));
    members.commit(5);
    assert_eq!(members.configuration_at(Index::MAX), Some(first));
}
