//! `delete --prefix` names the log entry that an undo needs, however it ends.

use std::future::poll_fn;
use std::process::Child;
use std::task::Poll;

use quorate_client::Client;
use quorate_client::internal::Deletion;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Item, Outcome, Versioned};
use rustix::process::{Pid, Signal, kill_process};

use crate::commands::{end, quorate_fed, start};
use crate::fake::{Fake, Peer, extension_id, is_reverse_scan, plain, token, unsupported, written};
use crate::programs::{PATIENCE, servers};

/// Plays a node whose scans find `a1` and then `a2` at entry 40. Returns the id of the next write.
fn next_write(peer: &mut Peer) -> u64 {
    loop {
        let body = peer.frame().expect("a request");
        let Some(Request { id, operation, .. }) = plain(&body) else {
            peer.answer(extension_id(&body), unsupported());
            continue;
        };
        match operation {
            Operation::Write { .. } => return id,
            Operation::OpenSession => peer.answer(id, written(41)),
            Operation::Scan { range, .. } => {
                let more = range.start == b"a" && !is_reverse_scan(&body);
                let key = if more { b"a1" } else { b"a2" };
                let items = vec![Item { key, versioned: Versioned { revision: 1, value: b"" } }];
                peer.answer(id, Outcome::Page { token: token(40), items, more });
            }
            _ => {}
        }
    }
}

/// Runs the command up to its first batch, whose id `then` gets. Returns standard error.
fn said_after(then: impl FnOnce(&Child, &mut Peer, u64)) -> String {
    let server = Fake::start();
    let command = start(&server.address, &["delete", "--prefix", "a"]);
    let mut peer = server.peer();
    let id = next_write(&mut peer);
    then(&command, &mut peer, id);
    end(command).2
}

#[test]
fn a_command_that_is_killed_midway_has_named_its_first_entry() {
    let said = said_after(|command, peer, id| {
        peer.answer(id, written(45));
        next_write(peer);
        kill_process(Pid::from_child(command), Signal::KILL).unwrap();
    });
    assert_eq!(said, "quorate: the deletes begin at log entry 45\n");
}

#[test]
fn a_first_batch_without_an_outcome_gets_a_lower_bound() {
    let interrupted =
        said_after(|command, _, _| kill_process(Pid::from_child(command), Signal::TERM).unwrap());
    let failed = said_after(|_, peer, id| peer.answer(id, Outcome::Pong));
    for said in [interrupted, failed] {
        assert!(said.ends_with("any deletes begin at log entry 41 or later\n"), "{said}");
    }
}

#[test]
fn a_first_batch_that_is_refused_has_no_entry() {
    let said = said_after(|_, peer, id| peer.answer(id, unsupported()));
    assert!(said.contains("run the command again") && !said.contains("log entry"), "{said}");
}

#[test]
fn each_shard_has_its_own_lower_bound() {
    let shards = crate::shards::builder(1).start_shards(2).unwrap();
    let connect = || Client::connect([servers(&shards[0])]).unwrap().with_deadline(PATIENCE);
    let writer = connect();
    // Without the map, a write for shard 2 would first go to shard 1.
    smol::block_on(writer.shards().map()).unwrap();
    let expected = [(1, "b"), (2, "a")].map(|(shard, key)| {
        let next = smol::block_on(writer.set(key, "")).unwrap().revision() + 1;
        format!("any deletes in shard {shard} begin at log entry {next} or later")
    });
    let client = connect();
    let deletion = Deletion::new(&client);
    let deleting = async { panic!("{:?}", deletion.delete((..).into(), drop).await) };
    let begun = poll_fn(|_| if deletion.unconfirmed().is_empty() { Poll::Pending } else { Poll::Ready(()) });
    smol::block_on(smol::future::or(deleting, begun));
    assert_eq!(deletion.unconfirmed().iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
}

#[test]
fn the_refusal_of_an_undo_of_shared_keys_says_what_works_instead() {
    let clusters = [(); 2].map(|()| crate::shards::builder(1).start().unwrap());
    let named =
        ["eu", "us"].iter().zip(&clusters).map(|(name, cluster)| (name.to_string(), cluster.addresses()));
    smol::block_on(crate::shards::connect(&clusters[0]).regions().add(named.collect(), Some(b"s/"))).unwrap();
    let import = |arguments: &[&str]| quorate_fed(&servers(&clusters[0]), arguments, "local\t1\ns/a\t1\n");
    let refusal = import(&["import", "--if-absent"]).code(1);
    let said = String::from_utf8_lossy(&refusal.get_output().stderr);
    assert!(said.contains("at line 2") && said.contains("import without --if-absent"), "{said}");
    import(&["import"]).success();
}
