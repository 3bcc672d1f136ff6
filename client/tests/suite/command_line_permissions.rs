//! Tries every command of `quorate`, and the other calls of the library, with the token of a user who lacks
//! only the right that is needed. Each must be refused, and the refusal must name the right.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::TcpListener;

use crate::programs::users::{add, fed, quorate_as, refused};
use crate::programs::{PATIENCE, Program, cluster, quorate, servers};
use quorate_client::blocking::Wait;
use quorate_client::{Client, ConfigurationChange, Consistency, ErrorKind, NodeId, Range, RangeEnd};
use quorate_protocol::user;
use quorate_server::testing::TestCluster;

/// A user, its command, and the right that it lacks. `ADDRESS` stands for an address where no node listens,
/// and `SERVERS` for the cluster. The input has the keys `a/1` and `b/1`.
///
/// `reader` may read all keys, `writer` may write all keys, and `operator` may do both. `app` may do both,
/// but only with keys that begin with `a/`.
const REFUSED: &[(&str, &str, &str)] = &[
    ("reader", "set a/1 y", "--write a/"),
    ("reader", "set a/1 y --progress", "--write a/"),
    ("reader", "delete a/1", "--write a/"),
    ("reader", "cas a/1 y --revision absent", "--write a/"),
    ("writer", "cas a/1 y --revision absent", "--read a/"),
    ("writer", "set a/1 y --if-present", "--read a/"),
    ("writer", "delete a/1 --if-value x", "--read a/"),
    ("reader", "delete --prefix a/", "--write PREFIX"),
    ("writer", "delete --prefix a/", "--read a/"),
    ("writer", "ttl a/1", "--read a/"),
    ("reader", "ttl a/1 1ms", "--write a/"),
    ("reader", "increment a/2", "--write PREFIX"),
    ("writer", "increment a/2", "--read a/"),
    ("reader", "lock a/2 -- echo a/1", "--write PREFIX"),
    ("app", "lock b/2 -- echo a/1", "--write b/"),
    ("writer", "watch a/ --with-current", "--read a/"),
    ("writer", "get a/1", "--read a/"),
    ("writer", "get a/1 --read local", "--read a/"),
    ("writer", "scan a/", "--read a/"),
    ("writer", "watch a/", "--read a/"),
    ("writer", "watch --key a/1", "--read a/1"),
    ("writer", "export a/", "--read a/"),
    ("reader", "import", "--write PREFIX"),
    ("app", "get other", "--read other"),
    ("app", "set b/1 y", "--write b/"),
    ("app", "set b/1 y --progress", "--write b/"),
    ("app", "scan", "--read \"\""),
    ("app", "scan a", "--read a"),
    ("app", "watch a", "--read a"),
    ("app", "export", "--read \"\""),
    ("app", "import", "--write b/"),
    ("operator", "transfer-leader", "--admin"),
    ("operator", "admit 2", "--admin"),
    ("operator", "members add 4=ADDRESS", "--admin"),
    ("operator", "members remove 3", "--admin"),
    ("operator", "members replace 3=ADDRESS", "--admin"),
    ("operator", "quorum 3", "--admin"),
    ("operator", "shards add ADDRESS", "--admin"),
    ("operator", "shards rebalance", "--admin"),
    ("operator", "shards move 0 --to 2", "--admin"),
    ("operator", "shards remove 2", "--admin"),
    ("operator", "shards repair", "--admin"),
    ("operator", "regions add eu=SERVERS --prefix a/", "--admin"),
    ("operator", "regions replicate", "--admin"),
    ("operator", "regions conflicts", "--admin"),
    ("operator", "regions remove eu", "--admin"),
    ("operator", "users", "--admin"),
    ("operator", "users add more", "--admin"),
    ("operator", "users allow app --read b/", "--admin"),
    ("operator", "users deny app --read a/", "--admin"),
    ("operator", "users new-token app", "--admin"),
    ("operator", "users remove app", "--admin"),
];

/// The commands that need no permission.
const FOR_EVERY_USER: [&[&str]; 6] =
    [&["status"], &["wait"], &["regions"], &["members"], &["shards"], &["shards", "slot", "b/1"]];

/// The commands that connect to no node.
const WITHOUT_CLUSTER: [&str; 2] = ["completions", "man"];

/// The commands whose clients bring their own users. `redis/users.rs` tries those without their permissions.
const FOR_OTHERS: [&str; 1] = ["redis"];

/// Returns every command of `quorate`, such as `members add`, as the help lists them.
fn commands(parent: &[&str]) -> Vec<String> {
    let help = quorate("", &[parent, &["--help"]].concat()).printed();
    let Some((_, list)) = help.split_once("\nCommands:\n") else { return Vec::new() };
    let entries = list.lines().take_while(|line| line.starts_with(' '));
    // The lines of a description begin with more spaces.
    let names = entries.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let with_its_own = |name: &str| {
        let command = [parent, &[name]].concat();
        [vec![command.join(" ")], commands(&command)].concat()
    };
    names.filter(|name| !["", "help"].contains(name)).flat_map(with_its_own).collect()
}

#[test]
fn each_help_fits_80_columns_and_each_short_one_a_screen() {
    for command in commands(&[]).iter().map(String::as_str).chain([""]) {
        for help in ["-h", "--help"] {
            let text = quorate("", &command.split_whitespace().chain([help]).collect::<Vec<_>>()).printed();
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(help == "--help" || text.lines().count() <= 50, "{text}");
        }
    }
}

#[test]
fn each_command_is_documented_and_was_tried_without_its_right() {
    let commands = commands(&[]);
    let page = include_str!("../../../docs/command-line.md");
    for command in &commands {
        let first = command.split(' ').next().unwrap();
        assert!(page.contains(&format!("`{first}")), "docs/command-line.md lacks `{first}`");
    }
    let tried = REFUSED.iter().map(|(_, line, _)| {
        let begins = |command: &&String| format!("{line} ").starts_with(&format!("{command} "));
        let command = commands.iter().filter(begins).max_by_key(|command| command.len());
        command.unwrap_or_else(|| panic!("no such command: {line}")).as_str()
    });
    let free = FOR_EVERY_USER.map(|words| words[..words.len().min(2)].join(" "));
    let free = free.iter().map(String::as_str).chain(WITHOUT_CLUSTER).chain(FOR_OTHERS);
    let known: BTreeSet<&str> = tried.chain(free).collect();
    assert_eq!(known, commands.iter().map(String::as_str).collect::<BTreeSet<_>>());
}

#[test]
fn users_can_do_only_what_their_permissions_allow() {
    let cluster = cluster();
    let servers = &servers(&cluster);
    let root = &add("", servers, &["root", "--admin"]);
    let tokens: BTreeMap<&str, String> = [
        &["reader", "--read", ""][..],
        &["writer", "--write", ""],
        &["operator", "--read", "", "--write", ""],
        &["app", "--read", "a/", "--write", "a/"],
    ]
    .map(|user| (user[0], add(root, servers, user)))
    .into();
    a_call_of_the_library_without_its_right_fails_and_names_the_right(&cluster, &tokens["app"]);
    a_command_without_its_right_does_nothing_and_names_the_right(servers, root, &tokens);
    an_import_names_the_line_whose_key_the_user_may_not_write(servers, root);
    a_user_without_permissions_sees_the_status_and_a_stranger_only_the_members(&cluster, root);
}

fn a_command_without_its_right_does_nothing_and_names_the_right(
    servers: &str,
    root: &str,
    tokens: &BTreeMap<&str, String>,
) {
    for key in ["a/1", "b/1"] {
        quorate_as(root, servers, &["set", key, "x"]).printed();
    }
    let content = || ["scan", "users"].map(|command| quorate_as(root, servers, &[command]).printed());
    let before = content();

    let input = tempfile::NamedTempFile::new().unwrap();
    fs::write(input.path(), "a/1\tx\nb/1\ty\n").unwrap();
    let unused = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = unused.local_addr().unwrap().to_string();
    for (user, line, right) in REFUSED {
        let line = line.replace("ADDRESS", &address).replace("SERVERS", servers);
        let arguments: Vec<&str> = line.split(' ').collect();
        let token = &tokens[user];
        let (code, stdout, stderr) =
            fed(File::open(input.path()).unwrap().into(), quorate_as(token, servers, &arguments));
        assert_eq!(code, Some(1), "{user}: {line}: {stderr}");
        let refusal = stderr.lines().last().unwrap_or_default();
        let advice = format!("'quorate users allow {user} {right}'");
        assert!(refusal.contains(&advice), "{user}: {line}: {stderr}");
        assert!(!stdout.contains("/1"), "{user}: {line}: it has printed a key: {stdout}");
        assert!(!stderr.contains(token) && !stdout.contains(token), "{user}: {line}: {stderr}");
    }
    assert_eq!(content(), before);
    quorate_as(&tokens["writer"], servers, &["set", "a/1", "y", "--progress"]).printed();
}

fn a_user_without_permissions_sees_the_status_and_a_stranger_only_the_members(
    cluster: &TestCluster,
    root: &str,
) {
    let servers = &servers(cluster);
    let idle = &add(root, servers, &["idle"]);
    for command in FOR_EVERY_USER {
        quorate_as(idle, servers, command).printed();
    }
    // A node that does not know the users yet would answer a stranger.
    cluster.wait_until_ready().unwrap();
    let stranger = &format!("gone.{}", "Z".repeat(43));
    let members = quorate_as(stranger, servers, &["members"]).printed();
    assert!(members.contains("127.0.0.1:") && members.contains("┆ unknown"), "{members}");
    assert!(members.starts_with("the states are unknown: "), "{members}");
    let told = refused(stranger, servers, &["status"]);
    assert!(told.contains("'quorate users new-token gone'"), "{told}");
}

fn an_import_names_the_line_whose_key_the_user_may_not_write(servers: &str, root: &str) {
    let app = &add(root, servers, &["importer", "--write", "a/"]);
    let input = tempfile::NamedTempFile::new().unwrap();
    // The line that is skipped counts, too.
    fs::write(input.path(), "a/1\tx\nno tab\na/3\tx\na/4\tx\nb/5\tx\na/6\tx\nb/7\tx\n").unwrap();
    let (.., said) =
        fed(File::open(input.path()).unwrap().into(), quorate_as(app, servers, &["import", "--skip-bad"]));
    assert!(said.contains("refused at line 5: user \"importer\" may not write"), "{said}");
    assert!(said.ends_with("continue with line 5\n"), "{said}");
    let written = quorate_as(root, servers, &["scan", "a/"]).printed();
    assert!(written.starts_with("a/1\tx\na/3\tx\na/4\tx\n"), "{written}");
}

/// All keys from `a/5` up to those that begin with `b`.
const BEYOND: Range<'static> = Range { start: b"a/5", end: RangeEnd::Before(b"b") };

fn a_call_of_the_library_without_its_right_fails_and_names_the_right(cluster: &TestCluster, app: &str) {
    let builder = || Client::builder().servers(cluster.addresses()).deadline(PATIENCE).token(app);
    let client = builder().connect().unwrap();
    let without_session = builder().exactly_once(false).connect().unwrap();
    let table = client.table::<u64, u64>("b/t");
    let node = NodeId::try_from(2).unwrap();
    let configured = |change| client.configure(change).wait().map(drop);
    for (right, called) in [
        ("--write b/", client.batch_of([client.set("a/1", "x"), client.set("b/1", "x")]).wait().map(drop)),
        ("--write b/", client.batch_of([client.set("a/1", "x"), client.delete("b/1")]).wait().map(drop)),
        ("--write b/", without_session.set("b/1", "x").wait().map(drop)),
        ("--write b/", client.set("b/1", "x").progress().next().wait().unwrap().map(drop)),
        ("--write b/", table.set(&7, &1).wait().map(drop)),
        ("--read b/", table.get(&7).wait().map(drop)),
        ("--read b/", client.get("b/1").consistency(Consistency::Session).wait().map(drop)),
        ("--read b/", client.get("b/1").consistency(Consistency::Local).wait().map(drop)),
        ("--read a", client.scan(BEYOND).next().wait().unwrap().map(drop)),
        ("--read a", client.watch(BEYOND).next().wait().unwrap().map(drop)),
        ("--read b/1", client.watch_key(b"b/1").next().wait().unwrap().map(drop)),
        ("--admin", client.get(user::key_of("root")).wait().map(drop)),
        ("--admin", configured(ConfigurationChange::SetQuorum(3))),
        ("--admin", configured(ConfigurationChange::Promote { node })),
        ("--admin", client.admit(node).wait().map(drop)),
        ("--admin", client.hand_over(Some(node)).wait().map(drop)),
    ] {
        let error = called.unwrap_err();
        let advice = format!("'quorate users allow app {right}'");
        assert!(
            error.kind() == ErrorKind::Refused && error.to_string().contains(&advice),
            "{right}: {error}"
        );
    }
    client.ping().wait().unwrap();
    client.members().wait().unwrap();
    client.status(true).wait().unwrap();
    assert!(client.get("a/1").wait().unwrap().value.is_none(), "no part of a refused batch is written");
}
