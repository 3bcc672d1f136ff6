//! A founder that has lost its directory, and lists only itself, stops. Nodes with data go on while old nodes call them.

use std::fs;

use crate::support::site::Site;
use crate::support::wait_for;

const WHY: &str = "began a new, empty cluster";

#[test]
fn a_founder_without_its_directory_stops_says_why_and_is_repaired_as_it_advises() {
    const SCHEDULE: &str = "backup data-1 backups --every 1d --keep 1 --once";
    let (mut site, founding) = Site::grown_from_one();
    site.tool(SCHEDULE).expect(0, "");
    let good = fs::read_dir(site.path("backups")).unwrap().map(|entry| entry.unwrap().path());
    let good = Vec::from_iter(good.filter(|path| path.is_dir()));
    site.lose_disk(1);
    site.start(1, &founding);
    site.server(1).wait_logged(WHY);

    assert!(site.ask(&[1], "status").expect(0, "list all members").starts_with("serves nothing: node 1"));
    for command in ["increment count", "get count --read local", "members", "wait --within 1ms"] {
        let ask = || site.ask(&[1], &format!("--timeout 500ms {command}"));
        wait_for(command, || Some(ask()).filter(|ended| ended.text.contains(WHY))).expect(4, WHY);
    }
    for asked in [&[1, 2, 3][..], &[2]] {
        let status = site.wait_for_status(asked, "takes writes, but has a problem (node 1: stopped: second");
        assert_eq!(status.matches(WHY).count(), 1, "{status}");
    }
    assert_eq!(site.run("increment count"), "2");
    assert!(site.run("members").contains("2 of 3 voting members"));
    site.ask(&[1, 2, 3], "wait --within 1ms").expect(4, "node 1: stopped: second cluster");
    site.ask(&[1, 2, 3], "wait --may-stop 2 --within 1ms").expect(4, "node 1: stopped: second cluster");

    site.tool("backup data-1 backup").expect(0, WHY);
    site.tool("check backup --format json").expect(0, "\"doubt\": \"second-cluster\"");
    site.tool(SCHEDULE).expect(1, "-doubtful");
    assert!(!good.is_empty() && good.iter().all(|backup| backup.exists()), "{good:?}");

    site.stop(1);
    site.tool("check data-1").expect(0, WHY);
    let today = site.listing(&[1, 2, 3], 2);
    for (corrected, advice) in
        [(&today, "move the files aside"), (&site.joining(2), "needs an empty directory")]
    {
        site.start(1, corrected);
        site.ended(1).expect(3, advice);
    }
    fs::rename(site.path("data-1"), site.path("aside")).unwrap();
    site.start(1, &today);
    site.run("admit 1");
    site.check_caught_up(1, "2");
}

#[test]
fn a_second_cluster_stays_stopped_without_callers_until_its_mark_is_deleted() {
    let (mut site, founding) = Site::grown_from_one();
    site.lose_disk(1);
    site.start(1, &founding);
    site.server(1).wait_logged(WHY);
    for id in 1..=3 {
        site.stop(id);
    }
    site.start(1, &founding);
    site.wait_for_status(&[1], "serves nothing");
    site.stop(1);
    fs::remove_file(site.path("data-1/second-cluster")).unwrap();
    site.start(1, &founding);
    assert_eq!(site.run("increment count"), "1");
}

#[test]
fn a_single_node_with_data_keeps_working_and_both_sides_name_the_split_brain() {
    let (mut site, founding) = Site::grown_from_one();
    for id in [2, 3] {
        site.stop(id);
    }
    site.lose_disk(1);
    site.start(1, &founding);
    site.run("set own data");
    site.stop(1);
    site.start(1, &founding);
    for id in [2, 3] {
        site.start(id, &site.joining(1));
    }
    for side in [1, 2] {
        site.wait_for_status(&[side], "split brain");
    }
    site.ask(&[1], "set own more").expect(0, "");
    site.ask(&[2], "increment count").expect(0, "2");
    site.stop(1);
    site.start(1, &site.listing(&[1, 2, 3], 2));
    site.ended(1).expect(3, "if a larger cluster has this node as a member, move the files aside");
}

#[test]
fn a_restored_node_keeps_working_while_the_old_nodes_call_it() {
    let (mut site, founding) = Site::grown_from_one();
    site.tool("backup data-1 backup").expect(0, "");
    site.lose_disk(1);
    site.tool(&format!("restore backup --id 1 --data data-1 {founding}")).expect(0, "");
    site.start(1, &founding);
    site.wait_for_status(&[2], "node 1 refuse each other");
    site.ask(&[1], "increment count").expect(0, "2");
}
