//! Commands with old, partial and shuffled addresses, while replaced shards and restored copies run.

use quorate_client::blocking::Wait;
use quorate_client::shard::{Request, Slots, Step};
use quorate_client::shards::overview::Task;
use quorate_client::{Incarnation, NodeId, Reason, internal};
use quorate_server::testing::TestCluster;
use quorate_server::tools::offline;
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::command_line_shards::waits;
use crate::programs::users::{add, quorate_as, refused};
use crate::programs::{Program, quorate, servers};
use crate::restored_shards::{backup, check, fill, restore, two_shards};
use crate::shards::{builder, connect};
use crate::shards_interrupted::interrupt_add;
use crate::shards_late::ask;

fn node(id: u8) -> NodeId {
    id.try_into().unwrap()
}

fn all(clusters: &[&TestCluster]) -> String {
    Vec::from_iter(clusters.iter().copied().map(servers)).join(",")
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn run(at: &[&TestCluster], line: &str) -> String {
    quorate(&all(at), &words(line)).printed()
}

/// Adds `root`, but leaves clients without a token their permissions.
fn add_root(at: &TestCluster) {
    _ = ["users add anonymous --admin", "users add root --admin"].map(|line| run(&[at], line));
}

/// Runs a command that must end with this code and these words, and must append nothing to the watched logs.
fn changes_nothing(watched: &[&TestCluster], at: &[&TestCluster], line: &str, code: i32, said: &str) {
    let reports = || Vec::from_iter(watched.iter().map(|cluster| ask(cluster, Request::Report)));
    let is_sweeping = || reports().iter().flat_map(|report| &report.state).any(|state| state.is_sweeping);
    crate::programs::wait_for("the sweeps end", || (!is_sweeping()).then_some(()));
    // This is answered after the last entries of a sweep.
    watched.iter().for_each(|cluster| _ = ask(cluster, Request::Step(Step::Sweep)));
    let before = reports();
    let (ended, stdout, stderr) = crate::commands::ended(quorate(&all(at), &words(line)).ended());
    assert!(
        ended == Some(code) && format!("{stdout}{stderr}").contains(said),
        "{line}: {ended:?} {stdout}{stderr}"
    );
    assert_eq!(reports(), before, "{line}");
}

fn whole(at: &[&TestCluster]) -> Json {
    serde_json::from_slice(&quorate(&all(at), &words("shards --format json")).ended().stdout).unwrap()
}

/// Checks the worst problem, and runs the command that it names.
fn follow_advice(at: &[&TestCluster], kind: &str) -> String {
    let whole = whole(at);
    assert!(whole["well"] == false && whole["problems"][0]["kind"] == kind, "{whole}");
    let command = words(whole["problems"][0]["command"].as_str().unwrap());
    quorate(command[2], &command[3..]).printed()
}

/// Starts a shard of one node with its data at another address.
fn relocated(shard: &mut TestCluster) -> TestCluster {
    shard.stop(node(1)).unwrap();
    builder(1).start_with(|settings| settings.data = shard.directory().join("node-1")).unwrap()
}

fn restore_without_users(saved: &TempDir) -> TestCluster {
    let first = builder(1).start_with(|settings| {
        let (from, fresh) = (saved.path(), Incarnation(7));
        offline::restore_without_users(
            &settings.disk,
            from,
            &settings.data,
            &settings.identity,
            fresh,
            settings.segment_bytes,
        )
        .unwrap();
    });
    first.unwrap()
}

/// Shards 1 and 2, restored from backups that do not know shard 3, which has run on.
fn restored_beside_a_later_shard() -> [TestCluster; 3] {
    let shards = two_shards();
    let (saved, third) = (shards.each_ref().map(backup), builder(1).shard(3).start().unwrap());
    run(&[&shards[0]], &format!("shards add {}", servers(&third)));
    run(&[&shards[0]], "shards move 13000-16383 --to 3");
    fill(&third, "new");
    drop(shards);
    [restore(&saved[0], 1), restore(&saved[1], 2), third]
}

#[test]
fn a_repair_hears_a_running_shard_that_is_named_last_and_waits_for_one_that_is_down() {
    let [first, second, mut third] = restored_beside_a_later_shard();
    let repair = format!("shards repair {}", all(&[&first, &second]));
    third.kill(node(1)).unwrap();
    changes_nothing(&[&first, &second], &[&first, &second, &third], &repair, 1, "does not answer");
    third.restart(node(1)).unwrap();
    third.wait_until_ready().unwrap();
    run(&[&first, &second, &third], &repair);
    check([&first, &third], &[("13000-16383", "new"), ("0-16383", "old")]);
}

#[test]
fn two_owners_are_the_worst_verdict_and_stop_all_commands_until_the_advice_is_followed() {
    let [first, second, third] = restored_beside_a_later_shard();
    run(&[&first, &second], "shards repair");
    let shards = [&first, &second, &third];
    changes_nothing(&shards, &shards, "status", 2, "two owners");
    changes_nothing(
        &shards,
        &[&first],
        &format!("shards add {}", servers(&third)),
        1,
        "as different clusters",
    );
    // Release 0.1.2 has added such a shard.
    let maps = shards.map(|cluster| ask(cluster, Request::Report).state.unwrap().map);
    for (shard, map) in shards.iter().flat_map(|shard| maps.iter().map(move |map| (shard, map))) {
        ask(shard, Request::Step(Step::Learn(map.clone())));
    }
    assert!(run(&[&first], "shards").starts_with("some slots have two owners"));
    for line in ["shards repair", "shards rebalance", "shards remove 3", "shards move 0 --to 2"] {
        changes_nothing(&shards, &[&first], line, 1, "both own the slots 13000-16383");
    }
    let saved = [second, third].map(|cluster| backup(&cluster));
    let (second, third) = (restore(&saved[0], 2), restore(&saved[1], 3));
    follow_advice(&[&first, &second, &third], "restored");
    check([&first, &third], &[("0-16383", "old")]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_replaced_shard_that_starts_again_is_reported_and_stops_serving() {
    let [first, mut old] = two_shards();
    let second = restore(&backup(&old), 2);
    old.kill(node(1)).unwrap();
    follow_advice(&[&second, &first], "restored");
    old.restart(node(1)).unwrap();
    assert!(run(&[&old], "shards").starts_with("some slots have two owners"));
    let client = connect(&old);
    let mut watch = client.watch_key(b"a");
    watch.begin().wait().unwrap();
    assert!(follow_advice(&[&old], "replaced").contains("no longer serving"));
    assert_eq!(client.status(false).wait().unwrap().view().watches, 0);
    waits("", &servers(&old), "set a 1", 4, &["has replaced its shard"]);
    // An application whose settings still name it is sent on.
    let late = connect(&old).with_deadline(std::time::Duration::from_millis(300));
    crate::programs::wait_for("the heir is used", || late.get("a").wait().ok());
    changes_nothing(&[&first, &old], &[&first], &format!("shards add {}", servers(&old)), 1, "has replaced");
    check([&first, &second], &[("0-16383", "old")]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_paused_shard_is_replaced_only_by_force() {
    let [first, mut paused] = two_shards();
    let second = restore(&backup(&paused), 2);
    paused.pause(node(1)).unwrap();
    let both = [&first, &second];
    changes_nothing(&both, &both, "shards repair", 1, "may only be paused");
    run(&both, "shards repair --force");
    paused.resume(node(1)).unwrap();
    assert!(follow_advice(&[&paused], "replaced").contains("no longer serving"));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_shard_without_room_for_a_connection_is_not_taken_for_lost() {
    let first = builder(1).start().unwrap();
    let busy = builder(1).shard(2).start_with(|settings| settings.connections_max = 16).unwrap();
    run(&[&first], &format!("shards add {}", servers(&busy)));
    let (copy, clients) = (restore(&backup(&busy), 2), [(); 16].map(|()| connect(&busy)));
    clients.iter().for_each(|client| client.ping().wait().unwrap());
    changes_nothing(&[&first, &copy], &[&first, &copy], "shards repair", 1, "stop its nodes before");
}

#[test]
fn a_slow_repair_does_not_replace_the_heir_of_one_that_has_ended() {
    let [first, lost] = two_shards();
    let mut heirs = [(); 2].map(|()| restore(&backup(&lost), 2));
    drop(lost);
    // Of equal versions, the higher id would win.
    heirs.sort_by_key(|cluster| ask(cluster, Request::Report).cluster.0);
    let ([quick, slow], task) = (heirs, Task::Repair { accept_empty: false });
    let (_, plan) = internal::dry_run(&connect(&first).shards(), &task, &slow.addresses()).wait().unwrap();
    run(&[&first, &quick], "shards repair");
    ask(&first, Request::Step(Step::Learn(plan.map)));
    changes_nothing(&[&first, &slow], &[&first, &slow], "shards repair", 1, "shard 2 still runs");
    check([&first, &quick], &[("0-16383", "old")]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_restored_copy_never_leads_to_its_original_and_works_after_its_repair() {
    let [first, mut second] = two_shards();
    let (one, two) = (restore(&backup(&first), 1), restore(&backup(&second), 2));
    fill(&first, "new");
    let told = format!("{:?}", ask(&one, Request::Report));
    assert!(!told.contains(&servers(&first)) && !told.contains(&servers(&second)), "{told}");
    waits("", &all(&[&one, &two]), "set a drill", 4, &["was restored from a backup"]);
    // The Redis proxy does this for CLUSTER SLOTS and FLUSHALL.
    let client = connect(&one);
    client.shards().map().wait().unwrap();
    client.with_deadline(std::time::Duration::from_millis(200)).delete_range(..).wait().unwrap_err();
    second.pause(node(1)).unwrap();
    changes_nothing(&[&first, &two], &[&two], "shards repair", 1, "shard 1 is not among these addresses");
    second.resume(node(1)).unwrap();
    let original = [&first, &second];
    changes_nothing(&original, &[&one, &two], "users add root --admin", 1, "it was restored");
    changes_nothing(&original, &[&one, &two], "shards repair", 0, "serving again: shards 1 and 2");
    for line in ["shards repair", "shards remove 2", "users add root --admin", "--shard 2 quorum 1"] {
        changes_nothing(&[&first, &second, &one, &two], &[&one, &second], line, 1, "as different clusters");
    }
    check([&one, &two], &[("0-16383", "old")]);
    check(original, &[("0-16383", "new")]);
}

#[test]
fn a_refused_repair_leaves_the_lost_shard_its_place_and_an_open_move_its_target() {
    let ([first, mut second], empty) = (two_shards(), builder(1).shard(2).start().unwrap());
    let (slots, secret) = (Slots::from(9000..9100), [7; 16]);
    let begun = ask(&second, Request::Step(Step::Begin { slots: slots.clone(), to: 1, secret, after: 0 }));
    ask(&first, Request::Step(Step::Expect { id: begun.moving().unwrap().id, slots, secret }));
    second.stop(node(1)).unwrap();
    let (watched, repair) = ([&first, &empty], format!("shards repair {}", servers(&empty)));
    changes_nothing(&watched, &[&first], &repair, 1, "--accept-empty");
    let repair = repair + " --accept-empty";
    changes_nothing(&watched, &[&first], &format!("{repair} --dry-run"), 0, "would give up the keys");
    second.restart(node(1)).unwrap();
    second.wait_until_ready().unwrap();
    changes_nothing(&watched, &[&first], &repair, 1, "shard 2 still runs");
    check([&first, &second], &[("0-16383", "old")]);
}

#[test]
fn a_dry_run_prints_the_plan_and_writes_nothing() {
    let ([first, second], third) = (two_shards(), builder(1).shard(3).start().unwrap());
    for (line, said) in [
        (&*format!("add {}", servers(&third)), "as shard 3"),
        ("move 0-9 --to 2", "would move 10 slots from shard 1 to shard 2"),
        ("remove 2", "to shard 1\nwould remove shard 2"),
        ("repair", "nothing has to be repaired"),
    ] {
        changes_nothing(&[&first, &second, &third], &[&first], &format!("shards {line} --dry-run"), 0, said);
    }
}

#[test]
fn a_dry_run_of_users_or_members_checks_the_change_and_writes_nothing() {
    let ([first, second], plain) = (two_shards(), builder(3).start().unwrap());
    _ = [&first, &plain].map(add_root);
    for (at, line, code, said) in [
        (&second, "users add app", 0, "would add user app\nwould do so in shards 1 and 2"),
        (&second, "users add root", 1, "already"),
        (&second, "users new-token root", 0, "would give user root a new token"),
        (&plain, "users allow root --read a", 0, "do everything, read a"),
        (&plain, "users remove root --format json", 0, r#"{"steps":["remove user root"]}"#),
        (&first, "--shard 2 members add 2=127.0.0.1:1", 0, "so that writes need 2 of 2"),
        (&first, "members remove 1", 1, "no voting member would be left"),
        (&plain, "members remove 3", 0, "would remove node 3"),
        (&plain, "members replace 4=127.0.0.1:1", 1, "not a member"),
        (&plain, "quorum 3", 0, "so that writes need 3 of 3"),
    ] {
        changes_nothing(&[&first, &second], &[at], &format!("{line} --dry-run"), code, said);
    }
    assert_eq!(run(&[&plain], "users"), run(&[&first], "users"));
    assert_eq!(connect(&plain).members().wait().unwrap().index, 0);
}

#[test]
fn a_removed_shard_is_no_source_of_users() {
    let [first, _second, third]: [_; 3] = builder(1).start_shards(3).unwrap().try_into().unwrap();
    add_root(&third);
    for line in ["users add eve", "shards remove 1", "shards remove 2"] {
        run(&[&third], line);
    }
    _ = ["users remove eve", "users add app"].map(|line| run(&[&third], line));
    run(&[&first], "users add bob");
    for shard in [&first, &third] {
        let users = run(&[shard], "users");
        assert_eq!(
            [" app ", " bob ", " eve "].map(|name| users.contains(name)),
            [true, true, false],
            "{users}"
        );
    }
}

#[test]
fn if_all_shards_are_lost_their_heirs_get_the_newer_users_of_a_removed_one() {
    let [first, removed] = two_shards();
    add_root(&first);
    run(&[&first], "users add eve");
    let saved = backup(&first);
    _ = ["users remove eve", "shards remove 2"].map(|line| run(&[&first], line));
    drop(first);
    for heir in [builder(1).start().unwrap(), restore(&saved, 1), restore_without_users(&saved)] {
        run(&[&removed, &heir], "shards repair --accept-empty");
        let users = run(&[&heir], "users");
        assert!(users.contains(" root ") && !users.contains(" eve "), "{users}");
    }
}

#[test]
fn a_cluster_that_has_lost_its_users_does_not_open_a_shard_by_adding_it() {
    let [first, removed] = two_shards();
    add_root(&first);
    run(&[&first], "shards remove 2");
    let open = restore_without_users(&backup(&first));
    drop(first);
    run(&[&open], "shards repair");
    let add = format!("shards add {}", servers(&removed));
    changes_nothing(&[&open, &removed], &[&open], &add, 1, "would be open to all");
    _ = ["users add anonymous --admin", &add].map(|line| run(&[&open], line));
}

#[test]
fn a_removal_that_has_missed_a_shard_is_shown_and_wins_also_from_a_backup() {
    for is_restored in [false, true] {
        let [mut first, mut second] = two_shards();
        add_root(&first);
        let eve = &add("", &servers(&first), &["eve", "--write", ""]);
        second.stop(node(1)).unwrap();
        assert_eq!(quorate(&servers(&first), &words("users remove eve")).ended().status.code(), Some(5));
        second.restart(node(1)).unwrap();
        second.wait_until_ready().unwrap();
        assert_eq!(whole(&[&first])["problems"][0]["kind"], "users");
        if is_restored {
            first = restore(&backup(&first), 1);
            assert!(follow_advice(&[&first, &second], "restored").contains("copied to shard 2"));
        } else {
            run(&[&second], "users remove eve");
        }
        _ = [(&first, "b"), (&second, "a")]
            .map(|(shard, key)| refused(eve, &servers(shard), &["set", key, "1"]));
        assert_eq!(whole(&[&first])["well"], true);
    }
}

#[test]
fn a_backup_that_refuses_the_present_token_is_named_and_is_closed_after_a_restore_without_users() {
    let [first, second] = two_shards();
    let (at, old) = (&servers(&second), &add("", &servers(&first), &["root", "--admin"]));
    let saved = backup(&first);
    let root = &quorate_as(old, at, &words("users new-token root")).printed();
    quorate_as(root, at, &words("users new-token root --drop-old")).printed();
    drop(first);
    let first = restore(&saved, 1);
    let said = refused(root, at, &["shards", "repair", &servers(&first)]);
    assert!(said.contains(&servers(&first)) && said.contains("--without-users"), "{said}");
    let first = restore_without_users(&saved);
    quorate_as(root, at, &["shards", "repair", &servers(&first)]).printed();
    _ = ["", old].map(|token| refused(token, &servers(&first), &["set", "b", "1"]));
    quorate_as(root, &servers(&first), &["set", "b", "1"]).printed();
}

#[test]
fn shards_without_a_common_token_are_shown_a_way_out() {
    let [first, mut second] = two_shards();
    let (at, old) = (&servers(&first), &add("", &servers(&first), &["root", "--admin"]));
    second.stop(node(1)).unwrap();
    let new = String::from_utf8(quorate_as(old, at, &words("users add new --admin")).ended().stdout).unwrap();
    assert_eq!(quorate_as(new.trim(), at, &words("users remove root")).ended().status.code(), Some(5));
    second.restart(node(1)).unwrap();
    second.wait_until_ready().unwrap();
    let said = refused(new.trim(), at, &words("shards repair"));
    assert!(
        said.contains("shard 2: the token of user \"new\"") && said.contains("--without-users"),
        "{said}"
    );
}

#[test]
fn naming_the_present_addresses_of_shards_is_enough() {
    let mut old = two_shards();
    let [first, mut moved] = old.each_mut().map(relocated);
    run(&[&first], &format!("shards repair {}", servers(&moved)));
    assert_eq!(whole(&[&first])["well"], true);
    moved.stop(node(1)).unwrap();
    let second = builder(1).start_with(|settings| settings.data = old[1].directory().join("node-1")).unwrap();
    assert_eq!(whole(&[&second])["problems"][0]["kind"], "addresses");
    run(&[&first], &format!("shards add {}", servers(&second)));
    check([&first, &second], &[("0-16383", "old")]);
}

#[test]
fn the_shards_that_are_up_learn_of_new_members_while_another_is_down() {
    let [first, mut second, mut third]: [_; 3] = builder(1).start_shards(3).unwrap().try_into().unwrap();
    third.stop(node(1)).unwrap();
    second.join(node(2)).unwrap();
    run(&[&first], &format!("--shard 2 members add 2={}", second.peer_address(node(2)).unwrap()));
    run(&[&first], "--shard 2 members remove 1");
    second.kill(node(1)).unwrap();
    assert!(run(&[&first], "set c 1").contains("in shard 2"));
    third.restart(node(1)).unwrap();
    follow_advice(&[&third], "addresses");
    assert!(run(&[&third], "set c 2").contains("in shard 2"));
}

#[test]
fn a_change_of_one_cluster_needs_its_number_unless_all_addresses_are_its_own() {
    let [mut first, second]: [_; 2] = builder(3).start_shards(2).unwrap().try_into().unwrap();
    let both = [&first, &second].map(|cluster| cluster.address(node(1)).unwrap()).join(",");
    waits("", &both, "transfer-leader", 2, &["--shard N"]);
    first.kill(node(1)).unwrap();
    for line in ["members remove 1", "quorum 3", "admit 1"] {
        waits("", &both, line, 2, &["--shard N"]);
    }
    run(&[&first], "members remove 1");
    let members = |shard| connect(shard).members().wait().unwrap().configuration.quorums().replicas();
    assert_eq!([&first, &second].map(members), [2, 3]);
}

#[test]
fn a_removal_that_cannot_end_is_refused_and_can_be_called_off_if_it_was_forced() {
    let shards = builder(1).settings(|node| node.memory_bytes_max = 4 << 20).start_shards(2).unwrap();
    let (client, both) = (connect(&shards[0]), [&shards[0], &shards[1]]);
    (0..160).for_each(|at| _ = client.set(format!("key/{at}"), vec![7; 30_000]).wait().unwrap());
    changes_nothing(&both, &both, "shards remove 2", 1, "quorate: shard 1 has no memory");
    assert_eq!(client.shards().remove(2).wait().unwrap_err().reason(), Reason::MemoryFull);
    let keep = format!("shards add {}", servers(both[1]));
    changes_nothing(&[], &both, "shards remove 2 --force", 1, &keep);
    _ = [&keep, "shards rebalance"].map(|line| run(&both, line));
    let second = &whole(&both)["shards"][1];
    assert!(second["leaving"] == false && second["slots"] == 8192, "{second}");
}

#[test]
fn an_interrupted_add_can_be_called_off() {
    let ([first, second], third) = (two_shards(), builder(1).shard(3).start().unwrap());
    interrupt_add(&first, &third, 3).wait();
    run(&[&second], "shards remove 3");
    drop(third);
    check([&first, &second], &[("0-16383", "old")]);
}
