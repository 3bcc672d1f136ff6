//! Tests of `quorate regions` and `--leaderless` with real processes. `transcripts/regions` has their messages.

use std::fs;
use std::process::{Child, Command, Stdio};

use quorate_client::blocking::Wait;
use quorate_client::leaderless::{Leaderless, Mode};
use quorate_server::testing::TestCluster;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;
use tempfile::NamedTempFile;

use super::node;
use crate::command_line_shards::waits;
use crate::commands::{ended, quorate_fed};
use crate::programs::{Program, quorate, servers, wait_for};
use crate::proxy::{Network, Proxy};
use crate::shards::builder;

/// A running `quorate regions replicate`. Dropping it kills it.
pub(super) struct Replicator {
    child: Child,
    log: NamedTempFile,
}

impl Replicator {
    pub(super) fn start(mut command: Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        Self { child: command.stdin(Stdio::null()).stderr(log.reopen().unwrap()).spawn().unwrap(), log }
    }

    fn of(servers: &str) -> Self {
        Self::start(command(servers, "regions replicate"))
    }

    /// Waits until it has said this, and returns all that it has said.
    pub(super) fn says(&self, words: &str) -> String {
        wait_for(words, || fs::read_to_string(self.log.path()).ok().filter(|said| said.contains(words)))
    }

    fn stop(&mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Replicator {
    fn drop(&mut self) {
        _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn command(servers: &str, line: &str) -> Command {
    quorate(servers, &line.split(' ').collect::<Vec<_>>())
}

fn run(servers: &str, line: &str) -> String {
    command(servers, line).printed()
}

fn json(servers: &str, line: &str) -> Json {
    serde_json::from_str(&run(servers, &format!("{line} --format json"))).unwrap()
}

/// Regions of one node each, without replicators, and their addresses.
fn regions<const COUNT: usize>(names: [&str; COUNT]) -> ([TestCluster; COUNT], [String; COUNT]) {
    let clusters = names.map(|_| builder(1).start().unwrap());
    let addresses = clusters.each_ref().map(servers);
    let named: Vec<_> = names.iter().zip(&addresses).map(|(name, at)| format!("{name}={at}")).collect();
    run(&addresses[0], &format!("regions add {} --prefix s/ --keep-tombstones 1ms", named.join(" ")));
    (clusters, addresses)
}

fn wait_for_keys(servers: &str, keys: &str) {
    wait_for(keys, || (run(servers, "scan s/") == keys).then_some(()));
}

#[test]
fn a_replicator_goes_on_where_a_killed_one_has_stopped_and_ends_at_a_signal_or_with_its_region() {
    let (_clusters, [eu, us]) = &regions(["eu", "us"]);
    let (mut from_eu, mut from_us) = (Replicator::of(eu), Replicator::of(us));
    _ = ["set s/gone 1", "set s/kept 1"].map(|line| run(eu, line));
    wait_for_keys(us, "s/gone\t1\ns/kept\t1\n");
    assert_eq!(from_eu.stop(Signal::KILL), None);
    _ = ["delete s/gone", "set s/new 2"].map(|line| run(eu, line));
    assert_eq!(json(us, "regions")["regions"][0]["tombstones"], 1);

    for signal in [Signal::TERM, Signal::INT] {
        from_eu = Replicator::of(eu);
        wait_for_keys(us, "s/kept\t1\ns/new\t2\n");
        wait_for("all is well, and the tombstones are gone", || {
            let shown = json(us, "regions");
            let is_tidy = [0, 1].map(|at| shown["regions"][at]["tombstones"] == 0) == [true; 2];
            (is_tidy && shown["problems"][0].is_null()).then_some(())
        });
        assert_eq!(from_eu.says("sending"), "quorate: sending from eu to us\n");
        assert_eq!(from_eu.stop(signal), Some(0));
    }

    run(eu, "regions remove us");
    from_us.says("this cluster is not a region");
    assert_eq!(from_us.child.wait().unwrap().code(), Some(1));
}

#[test]
fn a_conflict_is_shown_once_as_harmless_text_and_its_value_can_be_got_back() {
    let (_clusters, [eu, us]) = &regions(["eu", "us"]);
    let (short, long) = (&b"\x1b[2J\xff"[..], &[b'x'; 5000][..]);
    for (key, value) in [("s/short", short), ("s/long", long)] {
        quorate_fed(eu, &["set", key, "-"], value).success();
    }
    _ = ["set s/short later", "delete s/long"].map(|line| run(us, line));
    let replicators = [Replicator::of(eu), Replicator::of(us)];
    _ = [eu, us].map(|servers| wait_for_keys(servers, "s/short\tlater\n"));

    let table = wait_for("both are found", || {
        Some(run(eu, "regions conflicts"))
            .filter(|table| table.contains("s/long") && table.contains("s/short"))
    });
    assert!(table.contains(r"┆ us  ┆ eu   ┆ \x1b[2J\xff") && table.contains("(4.9 KiB)"), "{table}");
    assert!(table.lines().all(|line| line.chars().count() <= 80 && !line.contains('\x1b')), "{table}");
    let found = json(us, "regions conflicts s/short");
    let fields = ["won", "lost", "value_hex"].map(|field| found[field].as_str().unwrap());
    assert_eq!(fields, ["us", "eu", "1b5b324aff"]);
    assert_eq!(command(eu, "regions conflicts s/short --raw").ended().stdout, short);
    let (code, kept, said) = ended(command(eu, "regions conflicts s/long --raw").ended());
    assert_eq!((code, kept.as_bytes()), (Some(0), &long[..4096]));
    assert_eq!(said, "quorate: only the first 4096 of its 5000 bytes are kept\n");
    drop(replicators);
    wait_for("each region lists as many as it counts", || {
        let here =
            [eu, us].map(|cluster| run(cluster, "regions conflicts --here --format json").lines().count());
        let shown = json(eu, "regions");
        (0..2).all(|at| shown["regions"][at]["conflicts"] == here[at]).then_some(())
    });
}

#[test]
fn a_mistaken_address_renames_no_region_and_changes_no_other_regions() {
    let ((_clusters, [eu, us]), (_other_clusters, [ap])) = (&regions(["eu", "us"]), &regions(["ap"]));
    for (named, why) in [
        (format!("new={us}"), "the addresses of new lead to region us"),
        (format!("eu={us}"), "the addresses of eu lead to region us"),
        (format!("us={us},{ap}"), "the addresses of us lead to different clusters"),
        (format!("us={us} --prefix s/ --keep-tombstones 1h"), "tombstones for 1ms, and that cannot change"),
        (format!("us={ap}"), "share their keys with other regions"),
        (format!("ap={ap} --prefix s/"), "share their keys with other regions"),
    ] {
        let (code, _, said) = ended(command(eu, &format!("regions add {named}")).ended());
        assert!(code == Some(1) && said.contains(why), "{named}: {said}");
    }
    assert_eq!(json(eu, "regions")["regions"][1]["region"], "us");
    assert_eq!(json(ap, "regions")["regions"][0]["region"], "ap");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_lost_region_is_a_row_and_once_it_is_back_its_removal_spares_its_successor() {
    let ([_eu, mut lost], [eu, us]) = regions(["eu", "us"]);
    lost.kill(node()).unwrap();
    let shown = waits("", &eu, "regions", 0, &["has problems", "┆ serving", "┆ not reached"]);
    assert!(shown.lines().find(|line| line.starts_with("- ")).unwrap().starts_with("- us at "), "{shown}");
    waits("", &eu, "regions conflicts", 4, &["region us", "its conflicts are missing"]);
    let (code, _, said) = ended(command(&eu, "regions remove us --force").ended());
    assert!(code == Some(0) && said.contains("may lack all writes at us"), "{said}");
    let successor = builder(1).start().unwrap();
    run(&eu, &format!("regions add us={}", servers(&successor)));

    lost.restart(node()).unwrap();
    let shown = json(&us, "regions");
    assert_eq!(shown["regions"][1]["state"], "leaving", "{shown}");
    let advice = format!("quorate --servers {us} regions remove us");
    let problems = shown["problems"].to_string();
    assert!(problems.contains(&advice) && problems.contains("writes that reach no other region"), "{shown}");
    run(&us, "regions remove us");
    assert!(run(&us, "regions").contains("not a region"));
    assert_eq!(json(&eu, "regions")["regions"][1]["state"], "serving");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_region_that_has_gone_to_other_regions_has_left_and_its_roster_does_not_count() {
    let ([mut away, _us], [eu, us]) = regions(["eu", "us"]);
    let third = builder(1).start().unwrap();
    away.kill(node()).unwrap();
    // In the new roster, the seat that eu has in the old one is taken and left.
    let add = format!("regions add ap={} us={us} --prefix t/", servers(&third));
    _ = ["regions remove eu --force", "regions remove us", &add, "regions remove ap"]
        .map(|line| run(&us, line));

    away.restart(node()).unwrap();
    let shown = json(&eu, "regions");
    assert_eq!([0, 1].map(|at| &shown["regions"][at]["state"]), ["serving", "removed"], "{shown}");
}

#[test]
fn leaderless_commands_need_no_single_member_and_say_if_a_write_is_superseded() {
    let (mut clusters, members) = super::clusters::<3>();
    let proxy = Proxy::to(&clusters[2]);
    let [a, b, c] = [servers(&clusters[0]), servers(&clusters[1]), proxy.addresses()[0].clone()];
    run(&a, &format!("regions add a={a} b={b} c={c} --prefix s/"));
    let all = &format!("{a},{b},{c}");
    // A later write overtakes that of the command on its way to the last member.
    proxy.set(Network::Holding("first"));
    let overtaken = command(all, "set s/raced first --leaderless 3,1 --rounds 1 --format json").start();
    super::arrives(&members[0], "s/raced", Some("first"));
    Leaderless::new(members.into(), 3, 3, Mode::TwoRounds).unwrap().set("s/raced", "second").wait().unwrap();
    proxy.set(Network::Whole);
    let (_, printed, said) = ended(overtaken.wait_with_output().unwrap());
    assert!(printed.contains(r#""superseded":true"#), "{printed}");
    assert!(said.starts_with("quorate: superseded: "), "{said}");
    assert_eq!(run(all, "get s/raced --leaderless 2,2"), "second\n");
    assert_eq!(json(all, "set s/raced third --leaderless 2,2")["superseded"], false);

    clusters[0].pause(node()).unwrap();
    assert_eq!(run(all, "get s/raced --leaderless 2,2 --raw"), "third");
    clusters[0].resume(node()).unwrap();
    clusters[0].kill(node()).unwrap();
    assert_eq!(run(all, "delete s/raced --leaderless 2,2"), "acknowledged by 2 members\n");
    assert_eq!(command(all, "get s/raced --leaderless 2,2").ended().status.code(), Some(3));
    waits("", all, "set s/raced fourth --leaderless 3,1", 4, &[]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn leaderless_commands_find_the_present_members_through_one_that_has_missed_its_removal() {
    let ([mut removed, _b, _c], [a, b, _]) = regions(["a", "b", "c"]);
    removed.kill(node()).unwrap();
    // The others have copied from it, so they know since when its writes are missing.
    assert!(json(&b, "regions remove a --force")["lost_ms"].is_u64());
    let successor = builder(1).start().unwrap();
    run(&b, &format!("regions add d={}", servers(&successor)));
    removed.restart(node()).unwrap();
    for quorums in ["3,1", "2,2", "1,3"] {
        run(&b, &format!("set s/{quorums} new --leaderless {quorums}"));
        assert_eq!(run(&a, &format!("get s/{quorums} --leaderless {quorums}")), "new\n");
    }
}

#[test]
fn new_regions_join_those_of_the_servers_and_never_form_a_second_group() {
    let (_clusters, [eu, _us]) = &regions(["eu", "us"]);
    let others = [(); 3].map(|()| builder(1).start().unwrap());
    let [ap, sa, apart] = &others.each_ref().map(servers);
    let add = format!("regions add ap={ap} sa={sa} --prefix s/");
    let (code, _, said) = ended(command(apart, &add).ended());
    assert!(code == Some(1) && said.contains("--servers would not be among the regions"), "{said}");
    assert_eq!(
        json(eu, &format!("{add} --dry-run"))["steps"][1],
        "copy the shared keys to regions ap and sa"
    );
    assert!(run(ap, "regions").contains("not a region"));

    _ = ["set s/a 1", &add].map(|line| run(eu, line));
    assert_eq!([ap, sa].map(|cluster| run(cluster, "get s/a")), ["1\n"; 2]);
}

#[test]
fn no_command_is_about_whichever_cluster_answers_first() {
    let ((_clusters, [eu, us]), (_other_clusters, [other])) = (&regions(["eu", "us"]), &regions(["us"]));
    for (second, line, code) in [
        (other, "regions remove us", 1),
        (other, "regions", 2),
        (other, "regions conflicts", 2),
        (us, "regions replicate", 2),
        (us, "regions conflicts --here", 2),
        (us, "regions remove us --dry-run", 0),
    ] {
        for servers in [format!("{eu},{second}"), format!("{second},{eu}")] {
            assert_eq!(command(&servers, line).ended().status.code(), Some(code), "{line}");
        }
    }
    _ = [us, other].map(|cluster| run(cluster, "regions conflicts"));
}

#[test]
fn the_setting_for_conditions_reaches_all_regions_and_later_ones_and_can_be_taken_back() {
    let ((_clusters, [eu, us]), third) = (&regions(["eu", "us"]), builder(1).start().unwrap());
    let ap = &servers(&third);
    let counts = |servers: &String| command(servers, "increment s/count").ended().status.success();
    assert_eq!([eu, us].map(counts), [false; 2]);
    run(eu, &format!("regions add eu={eu} --conditions local"));
    run(eu, &format!("regions add ap={ap}"));
    assert_eq!([eu, us, ap].map(counts), [true; 3]);
    run(eu, &format!("regions add eu={eu} --conditions refused"));
    assert_eq!([eu, us, ap].map(counts), [false; 3]);
}
