//! Tests of copies that a real cluster leaves only by chance: uncommitted entries, damage at a certain entry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI32, Ordering};
use std::{fs, io};

use quorate_protocol::entry::{MembershipChange, Payload, encode};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Configuration, ConfiguredMember, Durability, MemberRole, NodeId, Term};
use tempfile::TempDir;

use super::*;
use crate::storage::checkpoint::{CheckpointHeader, CheckpointWriter, Item, read_intact};
use crate::storage::directory::{
    DIVERGED, DataDirectory, DirectoryLock, MEMBERS, finish_replacement, set_log_aside, store_held,
    store_members,
};
use crate::storage::disk::{Call, Hook, RealDisk};
use crate::storage::log::inspect::{LogBatchKind, LogItem};
use crate::storage::log::{Log, LogSettings};
use crate::tools::offline::{backup, check};

fn node(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

/// The identity of node 2 in a cluster of three.
fn member(quorum: u8, leadership: Leadership) -> Identity {
    let settings = DirectorySettings {
        cluster: "test".into(),
        node: node(2),
        quorums: Quorums::new(3, quorum).unwrap(),
        leadership,
        durability: Durability::Fsync,
    };
    let members = (1..=3).map(|id| (node(id), Incarnation(id.into()))).collect();
    Identity { members, formed: true, ..Identity::new(settings, Incarnation(2), None) }
}

/// Creates the data directory `data` of a member, whose log is written by `fill`.
fn copy_with(identity: &Identity, fill: impl FnOnce(&mut Log)) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let Identity { cluster, node, quorums, leadership, durability, .. } = identity.clone();
    let settings = DirectorySettings { cluster, node, quorums, leadership, durability };
    drop(DataDirectory::open(&RealDisk, &data, &settings, identity.incarnation, None).unwrap());
    identity.store(&RealDisk, &data).unwrap();
    let settings = LogSettings { segment_bytes: 16 << 10, ..LogSettings::default() };
    let (mut log, _) = Log::open(Arc::new(RealDisk), log_of(&data), settings, 0).unwrap();
    fill(&mut log);
    directory
}

/// Appends a write of the value `value` to the key `key-<index>`.
fn append(log: &mut Log, term: Term, index: Index, value: &str, commit: Index) {
    let key = format!("key-{index}");
    let write = Write::One(Mutation::Set { key: key.as_bytes(), value: value.as_bytes() });
    let mut bytes = Vec::new();
    encode(term, index, &Payload::Write { session: None, write }, &mut bytes);
    log.append([bytes], index, index, commit).unwrap();
}

/// Adds a checkpoint without keys, which ends with an entry of this term. Returns its path.
fn add_checkpoint(directory: &TempDir, identity: &Identity, term: Term, index: Index) -> PathBuf {
    let cluster = identity.cluster_id().unwrap();
    let terms = vec![(1, term)];
    let header = CheckpointHeader {
        index,
        term,
        cluster,
        terms,
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    let checkpoints = checkpoints_of(&directory.path().join("data"));
    CheckpointWriter::create(Arc::new(RealDisk), &checkpoints, &header).unwrap().finish().unwrap();
    checkpoint::path(&checkpoints, index)
}

/// Damages the log of `data/` in the last batch that has the entry `index`.
fn damage(directory: &TempDir, index: Index) {
    let mut place = None;
    inspect(&RealDisk, &log_of(&directory.path().join("data")), 0, true, |item| {
        if let LogItem::Batch(batch) = item
            && batch.what == (LogBatchKind::Entries { first: index, count: 1 })
        {
            place = Some((batch.file.to_owned(), batch.offset as usize));
        }
    })
    .unwrap();
    let (file, offset) = place.unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[offset + 70] ^= 1;
    fs::write(&file, bytes).unwrap();
}

fn find(directory: &TempDir) -> Result<Survivor, OfflineError> {
    Survivor::find(&RealDisk, &directory.path().join("data"), None)
}

/// Makes the new cluster, and returns its identity and its values.
fn recover(found: &Survivor) -> (Identity, Vec<String>) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let restored = found.recover(&disk, Incarnation(99), None).unwrap();
    for directory in [&found.to, &found.backup] {
        let checked = check(&RealDisk, directory).unwrap();
        assert!(checked.ok, "{:?}", checked.findings);
    }
    let index = restored.checkpoint.index;
    let mut values = Vec::new();
    read_intact(&RealDisk, &checkpoint::path(&checkpoints_of(&found.to), index), index, |item| {
        if let Item::Record(item) = item.unwrap() {
            values.push(String::from_utf8_lossy(item.record.value).into_owned());
        }
    });
    (restored.identity, values)
}

/// Every file below a directory, with its bytes.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    found
}

#[test]
fn a_followers_uncommitted_entries_are_counted_and_kept_and_its_directory_does_not_change() {
    let identity = member(2, Leadership::Elected);
    let directory =
        copy_with(&identity, |log| (1..=5).for_each(|index| append(log, 1, index, "value", index.min(3))));
    let before = contents(&directory.path().join("data"));
    let found = find(&directory).unwrap();
    assert_eq!((found.committed, found.last, &found.damage), (3, 5, &None));
    assert_eq!(found.lacking, Lacking::HeldByOthers(identity.quorums));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "nothing is written before recover");

    let (recovered, values) = recover(&found);
    assert_eq!(values, ["value"; 5]);
    assert_eq!((recovered.node, recovered.quorums.replicas()), (identity.node, 1));
    assert_ne!(recovered.into_formed().cluster_id(), identity.cluster_id());
    assert!(before == contents(&directory.path().join("data")), "the copy was changed");
}

#[test]
fn a_copy_that_a_node_uses_is_refused_and_a_found_one_is_kept_from_nodes() {
    let directory = copy_with(&member(2, Leadership::Elected), |log| append(log, 1, 1, "value", 0));
    let data = directory.path().join("data");
    let running = DirectoryLock::take(&RealDisk, &data, node(2)).unwrap();
    assert_eq!(find(&directory).err().unwrap().exit_code(), 3);
    drop(running);
    let found = find(&directory).unwrap();
    assert!(DirectoryLock::take(&RealDisk, &data, node(2)).is_err());
    drop(found);
    assert!(DirectoryLock::take(&RealDisk, &data, node(2)).is_ok());
}

#[test]
fn a_copy_lacks_nothing_only_if_every_write_needed_it() {
    let lacks =
        |identity: &Identity, members: &Membership| possibly_missing_writes(identity, Some(members), 5);
    let [two, all] = [2, 3].map(|quorum| member(quorum, Leadership::Elected));
    assert_eq!(lacks(&two, &two.membership()), Lacking::HeldByOthers(two.quorums));
    assert_eq!(lacks(&all, &all.membership()), Lacking::Nothing);
    let [leader, follower] = [2, 1].map(|leader| member(2, Leadership::Configured(node(leader))));
    assert_eq!(lacks(&leader, &leader.membership()), Lacking::Nothing);
    assert_eq!(lacks(&follower, &follower.membership()), Lacking::HeldByOthers(two.quorums));

    let replaced = Identity { incarnation: Incarnation(22), ..all.clone() };
    assert_eq!(lacks(&replaced, &all.membership()), Lacking::Unknown);
    assert_eq!(possibly_missing_writes(&all, None, 5), Lacking::Unknown);
}

#[test]
fn the_quorum_that_holds_now_counts_and_the_one_before_it_until_the_change_has_settled() {
    let voter = |id: u8| {
        let role = MemberRole::Voter(Incarnation(id.into()));
        ConfiguredMember { node: node(id), role, address: String::new() }
    };
    let changed_to = |identity: &Identity, quorum| {
        let configuration = Configuration::new(quorum, (1..=3).map(voter).collect()).unwrap();
        let mut members = identity.membership();
        members.set(7, Some(MembershipChange::Configure(configuration)));
        let changing = possibly_missing_writes(identity, Some(&members), 7);
        members.set(8, Some(MembershipChange::Settle));
        (changing, possibly_missing_writes(identity, Some(&members), 8))
    };
    let [two, all] = [2, 3].map(|quorum| member(quorum, Leadership::Elected));
    let some = Lacking::HeldByOthers(two.quorums);
    assert_eq!(changed_to(&two, 3), (some, Lacking::Nothing));
    assert_eq!(changed_to(&all, 2), (some, some));
}

#[test]
fn a_damaged_log_gives_the_entries_before_the_damage_without_truncated_ones() {
    let directory = copy_with(&member(3, Leadership::Elected), |log| {
        (1..=4).for_each(|index| append(log, 1, index, "old", 2));
        log.truncate(2).unwrap();
        (3..=6).for_each(|index| append(log, 2, index, "new", 2));
    });
    damage(&directory, 5);
    let found = find(&directory).unwrap();
    assert_eq!((found.committed, found.last, found.lacking), (2, 4, Lacking::Unknown));
    assert!(found.damage.as_ref().unwrap().contains("is damaged at offset"), "{:?}", found.damage);
    assert_eq!(recover(&found).1, ["old", "old", "new", "new"]);
}

#[test]
fn the_entries_that_a_checkpoint_of_a_later_leader_replaces_do_not_count() {
    let identity = member(2, Leadership::Elected);
    let directory =
        copy_with(&identity, |log| (1..=9).for_each(|index| append(log, 1, index, "replaced", 2)));
    // The node was killed after it had installed the checkpoint, and before it replaced its log.
    add_checkpoint(&directory, &identity, 2, 5);
    let found = find(&directory).unwrap();
    assert_eq!((found.committed, found.last, &found.damage), (5, 5, &None));
    assert!(recover(&found).1.is_empty());
}

#[test]
fn a_checkpoint_that_was_received_but_not_installed_is_worth_a_start_of_the_node() {
    let identity = member(2, Leadership::Elected);
    for entries in [0, 1] {
        let directory =
            copy_with(&identity, |log| (1..=entries).for_each(|index| append(log, 1, index, "value", index)));
        let checkpoint = add_checkpoint(&directory, &identity, 1, 5);
        fs::rename(&checkpoint, checkpoint.with_extension("part")).unwrap();
        let told = match find(&directory) {
            Ok(found) => {
                assert_eq!(found.last, 1);
                found.damage.unwrap()
            }
            Err(error) => error.to_string(),
        };
        assert!(told.contains("start the node once"), "{told}");
    }
}

#[test]
fn damage_before_the_end_of_the_checkpoint_hides_no_later_entry() {
    let directory = copy_with(&member(2, Leadership::Elected), |log| {
        (1..=5).for_each(|index| append(log, 1, index, "value", index));
    });
    damage(&directory, 2);
    let log = log_of(&directory.path().join("data"));
    let last_after = |base| readable::read(&RealDisk, &log, (base, 0), false, |_| Ok(())).unwrap().last;
    assert_eq!([0, 1, 2, 3].map(last_after), [1, 1, 5, 5]);
}

#[test]
fn a_directory_and_its_backup_and_its_recovery_have_the_same_doubt() {
    use Doubt::{
        Diverged, Learner, NoMember, NotAdmitted, NotFormed, Removed, Repairing, Replaced, Unreadable,
    };
    let founder = member(2, Leadership::Elected);
    let newcomer = Identity { incarnation: Incarnation(22), ..founder.clone() };
    let unformed = Identity { formed: false, ..founder.clone() };
    // Stores members in which node 2 has this role.
    let with_role = |role: Option<MemberRole>| {
        let voters = [1, 3].map(|id| (id, Some(MemberRole::Voter(Incarnation(id.into())))));
        let all = [voters[0], (2, role), voters[1]].into_iter();
        let all = all.filter_map(|(id, role)| {
            Some(ConfiguredMember { node: node(id), role: role?, address: String::new() })
        });
        let mut members = founder.membership();
        members.set(1, Some(MembershipChange::Configure(Configuration::new(2, all.collect()).unwrap())));
        move |data: &Path| store_members(&RealDisk, data, &members).unwrap()
    };
    let voter = Some(MemberRole::Voter(newcomer.incarnation));
    type Change<'a> = &'a dyn Fn(&Path);
    let cases: [(_, Change<'_>, _); 10] = [
        (&founder, &|_| (), None),
        (&founder, &with_role(voter), Some(Replaced)),
        (&newcomer, &|_| (), Some(NotAdmitted)),
        (&founder, &with_role(None), Some(Removed)),
        (&newcomer, &with_role(None), Some(NoMember)),
        (&newcomer, &with_role(Some(MemberRole::Learner)), Some(Learner)),
        (&unformed, &|_| (), Some(NotFormed)),
        (&founder, &|data| store_held(&RealDisk, data, Some((1, 9))).unwrap(), Some(Repairing)),
        (&founder, &|data| fs::write(data.join(DIVERGED), "").unwrap(), Some(Diverged)),
        (&founder, &|data| fs::write(data.join(MEMBERS), "x").unwrap(), Some(Unreadable)),
    ];
    for (identity, change, doubt) in cases {
        let directory = copy_with(identity, |log| append(log, 1, 1, "value", 1));
        let (data, copy) = (directory.path().join("data"), directory.path().join("copy"));
        change(&data);
        backup(&RealDisk, &data, &copy).unwrap();
        assert_eq!(check(&RealDisk, &data).unwrap().doubt, doubt);
        let checked = check(&RealDisk, &copy).unwrap();
        assert!(checked.findings.is_empty(), "{doubt:?}: {:?}", checked.findings);
        assert_eq!(checked.doubt, doubt);
        let found = find(&directory).unwrap();
        assert_eq!(
            found.doubt.map(|doubt| doubt.to_string()).or(found.damage),
            doubt.map(|doubt| doubt.to_string())
        );
    }
}

#[test]
fn a_log_that_was_set_aside_is_damage_even_if_its_rest_is_whole() {
    let directory = copy_with(&member(2, Leadership::Elected), |log| append(log, 1, 1, "value", 1));
    store_held(&RealDisk, &directory.path().join("data"), Some((1, 9))).unwrap();
    let found = find(&directory).unwrap();
    assert_eq!((found.last, &found.damage), (1, &Some(Doubt::Repairing.to_string())));
    assert_eq!(recover(&found).1, ["value"]);
}

/// Sets the log aside as a start does, and begins a new one after `base`.
fn begin_repair(directory: &TempDir, base: Index) -> Log {
    let data = directory.path().join("data");
    set_log_aside(&RealDisk, &data, 1).unwrap();
    Log::open(Arc::new(RealDisk), log_of(&data), LogSettings::default(), base).unwrap().0
}

#[test]
fn a_log_that_was_set_aside_is_recovered_only_if_it_extends_the_new_one() {
    for (repaired_terms, expected) in [
        (&[][..], vec!["aside"; 3]),
        (&[1, 1], vec!["aside"; 3]),
        (&[1, 2], vec!["new"; 2]),
        (&[1, 1, 1, 1], vec!["new"; 4]),
    ] {
        let directory = copy_with(&member(2, Leadership::Elected), |log| {
            (1..=5).for_each(|index| append(log, 1, index, "aside", 1));
        });
        damage(&directory, 4);
        let mut log = begin_repair(&directory, 0);
        (1..).zip(repaired_terms).for_each(|(index, term)| append(&mut log, *term, index, "new", 1));
        let found = find(&directory).unwrap();
        assert!(found.damage.is_some());
        assert_eq!(recover(&found).1, expected, "{repaired_terms:?}");
    }
}

#[test]
fn a_log_that_was_set_aside_does_not_continue_a_checkpoint_of_another_history() {
    let identity = member(2, Leadership::Elected);
    let directory = copy_with(&identity, |log| (1..=5).for_each(|index| append(log, 3, index, "value", 0)));
    begin_repair(&directory, 2);
    add_checkpoint(&directory, &identity, 2, 2);
    assert_eq!(find(&directory).unwrap().last, 2);
}

#[test]
fn a_takeover_in_place_notices_a_quota_that_the_free_space_does_not_show() {
    /// Refuses only the reservation of the room that the new node will need.
    #[derive(Clone, Debug)]
    struct Quota;
    impl Hook for Quota {
        fn inner(&self) -> &dyn Disk {
            &RealDisk
        }
        fn around<T>(
            &self,
            call: Call<'_>,
            _: &Path,
            mut pass: impl FnMut() -> io::Result<T>,
        ) -> io::Result<T> {
            match call {
                Call::Allocate(..) => Err(io::ErrorKind::QuotaExceeded.into()),
                _ => pass(),
            }
        }
    }
    let directory = copy_with(&member(2, Leadership::Elected), |log| append(log, 1, 1, "value", 1));
    let data = directory.path().join("data");
    let disk: Arc<dyn Disk> = Arc::new(Quota);
    let replacement = Replacement::begin(&*disk, &data).unwrap();
    let found = Survivor::in_place(&*disk, &data, &replacement).unwrap();
    let error = found.recover(&disk, Incarnation(99), Some(&replacement)).err().unwrap();
    assert!(error.to_string().contains("reserve disk space for the new node"), "{error}");
}

#[test]
fn a_second_repair_does_not_hide_the_log_that_the_first_has_set_aside() {
    let identity = member(2, Leadership::Elected);
    let directory = copy_with(&identity, |log| (1..=5).for_each(|index| append(log, 1, index, "value", 1)));
    add_checkpoint(&directory, &identity, 1, 1);
    for _ in 0..2 {
        begin_repair(&directory, 1);
    }
    assert_eq!(recover(&find(&directory).unwrap()).1, ["value"; 4]);
}

#[test]
fn a_segment_that_is_cut_short_is_read_up_to_the_cut() {
    for (length, last) in [(12 << 10, 2), (10 << 10, 1)] {
        let directory = copy_with(&member(2, Leadership::Elected), |log| {
            (1..=2).for_each(|index| append(log, 1, index, "v", 0))
        });
        assert_eq!(last_after_cut(&directory, length), last);
    }
}

#[test]
fn a_cut_that_costs_an_older_segment_no_batch_costs_no_later_entry() {
    let large = "v".repeat(5000);
    let directory = copy_with(&member(2, Leadership::Elected), |log| {
        (1..=2).for_each(|index| append(log, 1, index, &large, 0))
    });
    assert_eq!(last_after_cut(&directory, 12 << 10), 2);
}

/// Cuts the first segment to this length, and returns the last entry that can be recovered.
fn last_after_cut(directory: &TempDir, length: u64) -> Index {
    let log = log_of(&directory.path().join("data"));
    fs::File::options()
        .write(true)
        .open(log.join(format!("{:020}.log", 1)))
        .unwrap()
        .set_len(length)
        .unwrap();
    let found = readable::read(&RealDisk, &log, (0, 0), false, |_| Ok(())).unwrap();
    assert!(found.damage.unwrap().to_string().contains("the file ends here"));
    found.last
}

/// Makes this many changes of names, and then fails every call, as if the process was killed.
#[derive(Clone, Debug)]
struct KilledAfter(Arc<AtomicI32>);

impl Hook for KilledAfter {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(&self, call: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let cost =
            matches!(call, Call::Create | Call::CreateDirectory | Call::Rename(_) | Call::Remove).into();
        if self.0.fetch_sub(cost, Ordering::Relaxed) < cost {
            Err(io::Error::other("killed"))
        } else {
            pass()
        }
    }
}

#[test]
fn a_takeover_in_place_that_is_killed_anywhere_leaves_the_old_data_or_the_new_and_keeps_the_old() {
    let killed_after =
        |changes| -> Arc<dyn Disk> { Arc::new(KilledAfter(Arc::new(AtomicI32::new(changes)))) };
    let files = |directory: &Path| {
        let own = contents(directory).into_iter().filter(|(path, _)| !path.ends_with("LOCK"));
        own.map(|(_, bytes)| bytes).collect::<Vec<_>>()
    };
    let mut outcomes = Vec::new();
    for changes in 0.. {
        let directory = copy_with(&member(2, Leadership::Elected), |log| append(log, 1, 1, "a", 1));
        let data = directory.path().join("data");
        let (old, disk) = (files(&data), killed_after(changes));
        let take_over = || {
            let replacement = Replacement::begin(&*disk, &data)?;
            let found = Survivor::in_place(&*disk, &data, &replacement)?;
            found.recover(&disk, Incarnation(99), Some(&replacement))?;
            Ok::<_, OfflineError>(replacement.commit()?)
        };
        let is_done = take_over().is_ok();
        // The starts that follow are killed, too.
        assert!((1..20).any(|changes| finish_replacement(&*killed_after(changes), &data).is_ok()));
        let is_new = Identity::load(&RealDisk, &data).unwrap().incarnation == Incarnation(99);
        if is_new {
            let checked = check(&RealDisk, &data).unwrap();
            assert!(checked.ok && checked.checkpoints[0].whole.as_ref().unwrap().keys == 1, "{checked:?}");
        }
        assert!(files(&if is_new { data.join("old-1") } else { data }) == old, "after {changes} changes");
        outcomes.push((is_new, is_done));
        if is_done {
            break;
        }
    }
    outcomes.dedup();
    assert_eq!(outcomes, [(false, false), (true, false), (true, true)]);
}
