//! Runs the transcripts of `quorate` in `tests/transcripts`.

use std::mem;

use crate::fake::cluster::cluster;
use crate::fake::{nobody, node, store};
use crate::programs::{PATIENCE, servers};
use crate::transcript::Shell;
use quorate_server::testing::TestCluster;

/// `quorate` talks to `$SERVER`. `$OTHER` is an empty store, and no server listens at `$NOBODY`.
fn check(transcript: &str, server: &str, world: &dyn Fn(&[&str]) -> String) {
    check_with(transcript, &[("SERVER", server), ("OTHER", &store()), ("NOBODY", &nobody())], world);
}

fn check_with(transcript: &str, variables: &[(&str, &str)], world: &dyn Fn(&[&str]) -> String) {
    let directory = tempfile::tempdir().unwrap();
    let shell = Shell {
        program: env!("CARGO_BIN_EXE_quorate"),
        start: r#"QUORATE_SERVERS=${QUORATE_SERVERS-$SERVER} "$PROGRAM" --timeout 20s"#,
        directory: directory.path(),
        variables,
        world,
    };
    shell.check(transcript);
}

#[test]
#[ignore = "slow: runs many real commands"]
fn commands_on_keys_print_what_their_transcripts_say() {
    for transcript in ["keys", "import", "settings"] {
        check(transcript, &store(), &|_| String::new());
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_write_whose_result_cannot_be_printed_is_not_said_to_be_undone() {
    check("full_disk", &store(), &|_| String::new());
}

#[test]
fn changes_of_members_print_and_make_what_their_transcript_says() {
    let leader = cluster(3, 2);
    check("members", &leader.address, &|words| {
        let number = |word: &str| word.parse::<u8>().unwrap();
        match *words {
            ["reset", voters] => *leader.lock() = cluster(number(voters), 2).lock().clone(),
            ["start", id, "lacks", entries] => leader.run(number(id), 9, number(entries).into()),
            ["stop", id] => drop(leader.lock().running.remove(&node(number(id)))),
            ["unknown-outcomes", count] => leader.lock().unknown = number(count).into(),
            [] => return format!("made: {:?}", mem::take(&mut leader.lock().made)),
            _ => panic!("{words:?} is no command"),
        }
        String::new()
    });
}

#[test]
fn deadlines_conditions_counters_and_locks_print_what_their_transcripts_say() {
    for transcript in ["deadlines", "conditions", "counters", "ranges", "lock"] {
        let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
        check(transcript, &servers(&cluster), &|_| String::new());
    }
}

#[test]
fn every_key_can_be_named_as_it_is_printed() {
    let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    check("escapes", &servers(&cluster), &|_| String::new());
}

#[test]
fn changes_of_shards_print_what_their_transcript_says() {
    let shards = [1, 2, 3].map(|shard| crate::shards::builder(1).shard(shard).start().unwrap());
    let [first, second, third] = &shards.each_ref().map(servers);
    check_with("shards", &[("SERVER", first), ("SECOND", second), ("THIRD", third)], &|_| String::new());
}

#[test]
fn changes_of_regions_print_what_their_transcript_says() {
    let clusters = [(); 3].map(|()| crate::shards::builder(1).start().unwrap());
    let [first, second, third] = &clusters.each_ref().map(servers);
    check_with("regions", &[("SERVER", first), ("SECOND", second), ("THIRD", third)], &|_| String::new());
}

#[test]
fn changes_of_users_print_what_their_transcript_says() {
    let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    check("users", &servers(&cluster), &|_| String::new());
}
