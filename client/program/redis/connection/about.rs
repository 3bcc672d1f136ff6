//! The commands about the connection, the proxy and its scripts. Libraries send most of them when they connect.

use quorate_client::{Client, internal};
use quorate_command_line::database::Database;
use quorate_protocol::shard::{SLOTS, slot_of};

use super::session::{Failure, Session};
use crate::redis::commands::pattern::Pattern;
use crate::redis::commands::{self, Action, Answer, Command, Keys, Spec, TABLE, is, one_of};
use crate::redis::engine::User;
use crate::redis::errors::{self, NO_SCRIPTS, quoted};
use crate::redis::proxy::Peer;
use crate::redis::resp::{Bytes, Reply};

/// The first release of Redis that has all commands of the proxy. Libraries choose their commands by this number.
pub(super) const REDIS_VERSION: &str = "7.2.0";

/// The longest name of a connection.
const NAME_BYTES_MAX: usize = 1024;

/// The most patterns in one `CONFIG GET`.
const PATTERNS_MAX: usize = 64;

/// The settings of Redis that tools ask for, and that have a true value here.
const CONFIGURATION: [(&str, &str); 7] = [
    ("appendonly", "yes"),
    ("databases", "16"),
    ("maxmemory-policy", "noeviction"),
    ("notify-keyspace-events", ""),
    ("proto-max-bulk-len", "1048576"),
    ("save", ""),
    ("timeout", "0"),
];

/// Returns which of its subcommands a command names.
fn subcommand(command: &Command, names: &[&'static str]) -> Result<&'static str, Reply> {
    one_of(&command[1], names).ok_or_else(|| {
        let known = names.join(", ").to_uppercase();
        Reply::error(format!(
            "ERR unknown subcommand '{}'. {} has only {known}.",
            quoted(&command[1]),
            command.name().to_uppercase()
        ))
    })
}

fn arity(command: &Command, subcommand: &str) -> Reply {
    errors::arity(&format!("{}|{subcommand}", command.name()))
}

/// Answers a command whose action is [`Action::Local`].
pub(super) fn answer(session: &mut Session<'_>, command: &Command) -> Answer {
    let names: &[_] = match command.name() {
        "unwatch" => return Ok(Reply::OK),
        "info" => return Ok(info(session, &command[1..], None, None)),
        "command" if command.len() == 1 => return Ok(TABLE.iter().map(describe).collect()),
        // Without `DOCS`, redis-cli uses its own help.
        "command" => &["count", "getkeys", "info", "list"],
        "client" => &["getname", "id", "setinfo", "setname"],
        "script" => &["exists", "flush", "load"],
        "config" => &["get"],
        _ => &["flush"],
    };
    let name = subcommand(command, names)?;
    let scripts = session.scripts().ok_or(NO_SCRIPTS);
    match (command.name(), name, &command[2..]) {
        ("client", "getname", []) => Ok(session.name.clone().into()),
        ("client", "id", []) => Ok(Reply::Integer(session.id as i64)),
        ("client", "setname", [new]) => {
            session.name = client_name(new)?;
            Ok(Reply::OK)
        }
        ("client", "setinfo", [what, _]) => match one_of(what, &["lib-name", "lib-ver"]) {
            Some(_) => Ok(Reply::OK),
            None => Err(Reply::error(format!("ERR Unrecognized option '{}'", quoted(what)))),
        },
        ("script", "load", [source]) => Ok(Reply::bulk(scripts?.load(source)?.digest.clone())),
        ("script", "exists", digests @ [_, ..]) => {
            scripts.map(|scripts| digests.iter().map(|digest| Reply::from(scripts.exists(digest))).collect())
        }
        (_, "flush", modes)
            if modes.len() > 1 || modes.iter().any(|mode| one_of(mode, &["sync", "async"]).is_none()) =>
        {
            Err(Reply::error(format!(
                "ERR {} FLUSH only support SYNC|ASYNC option",
                command.name().to_uppercase()
            )))
        }
        ("script", "flush", _) => scripts.map(|scripts| scripts.flush()).map(|()| Reply::OK),
        ("function", "flush", _) => Ok(Reply::OK), // There are no functions.
        ("config", "get", patterns) if patterns.len() > PATTERNS_MAX => {
            Err(Reply::error(format!("ERR CONFIG GET takes at most {PATTERNS_MAX} patterns")))
        }
        ("config", "get", patterns @ [_, ..]) => {
            let is_named = |name: &str, text: &Bytes| {
                Pattern::new(&text.to_ascii_lowercase()).and_then(|pattern| pattern.matches(name.as_bytes()))
                    == Ok(true)
            };
            let named =
                CONFIGURATION.iter().filter(|(name, _)| patterns.iter().any(|text| is_named(name, text)));
            Ok(Reply::Map(named.map(|(name, value)| (Reply::bulk(*name), Reply::bulk(*value))).collect()))
        }
        ("command", "count", []) => Ok(TABLE.len().into()),
        ("command", "list", []) => Ok(TABLE.iter().map(|spec| Reply::bulk(spec.name)).collect()),
        ("command", "info", []) => Ok(TABLE.iter().map(describe).collect()),
        ("command", "info", names) if names.len() <= 1024 => {
            Ok(names.iter().map(|name| commands::find(name).map_or(Reply::Null, describe)).collect())
        }
        ("command", "getkeys", words @ [_, ..]) => match Command::new(words.to_vec(), Database::default()) {
            Ok(asked) if asked.spec.keys == Keys::None => {
                Err(Reply::error("ERR The command has no key arguments"))
            }
            Ok(asked) => Ok(asked.keys().cloned().map(Reply::Bulk).collect()),
            Err(_) => Err(Reply::error("ERR Invalid arguments specified for command")),
        },
        _ => Err(arity(command, name)),
    }
}

pub(super) fn client_name(name: &Bytes) -> Result<Option<Bytes>, Reply> {
    match name.len() <= NAME_BYTES_MAX && name.iter().all(u8::is_ascii_graphic) {
        true => Ok(Some(name.clone()).filter(|name| !name.is_empty())),
        false => Err(Reply::error("ERR Client names cannot contain spaces, newlines or special characters.")),
    }
}

/// Returns a command's entry in `COMMAND INFO`. Clients of a Redis Cluster use it to find the command's keys.
fn describe(spec: &Spec) -> Reply {
    let flags: &[_] = match spec.action {
        Action::Reads(_) if spec.keys != Keys::None => &["readonly"],
        Action::Changes(_) | Action::Overwrites(_) => &["write"],
        Action::Script => &["movablekeys"],
        _ => &[],
    };
    let keys = match spec.keys {
        Keys::None | Keys::Counted => [0, 0, 0],
        Keys::One => [1, 1, 1],
        Keys::Two => [1, 2, 1],
        Keys::All => [1, -1, 1],
        Keys::Pairs => [1, -1, 2],
    };
    let flags = Reply::Set(flags.iter().map(|flag| Reply::Status((*flag).into())).collect());
    let start = [Reply::bulk(spec.name), Reply::Integer(spec.arity.into()), flags];
    start.into_iter().chain(keys.map(Reply::Integer)).chain(vec![Reply::Set(Vec::new()); 4]).collect()
}

/// Answers `INFO` outside a transaction, with key counts. A failed count is an error only for `INFO keyspace`.
pub(super) async fn info_with_keys(
    session: &Session<'_>,
    user: &User,
    wanted: &[Bytes],
) -> Result<Reply, Failure> {
    let asks_for = |names| wanted.iter().any(|word| one_of(word, names).is_some());
    let key_space = match wanted {
        [only] if is(only, "keyspace") => Some(user.keyspace_stats.count(&user.client).await?),
        _ if asks_for(&["keyspace", "all", "everything"]) => {
            user.keyspace_stats.count(&user.client).await.ok()
        }
        _ if wanted.is_empty() || asks_for(&["default"]) => user.keyspace_stats.glance(&user.client).await,
        _ => None,
    };
    let memory = match wanted {
        [only] if is(only, "memory") => internal::memory(&user.client).await.ok(),
        _ if wanted.is_empty() || asks_for(&["memory", "default", "all", "everything"]) => {
            user.keyspace_stats.memory(&user.client).await
        }
        _ => None,
    };
    Ok(info(session, wanted, key_space, memory))
}

fn info(
    session: &Session<'_>,
    wanted: &[Bytes],
    key_space: Option<String>,
    memory: Option<(u64, u64)>,
) -> Reply {
    let (proxy, counts) = (session.proxy, &session.proxy.counts);
    let server = format!(
        "redis_version:{REDIS_VERSION}\nquorate_version:{}\nredis_mode:standalone\nprocess_id:{}\ntcp_port:{}\nuptime_in_seconds:{}\n",
        env!("CARGO_PKG_VERSION"),
        std::process::id(),
        session.peer.local.port(),
        proxy.started.elapsed().as_secs(),
    );
    let (connections, commands) = (counts.connections_total.get(), counts.commands.get());
    let memory =
        memory.map(|(used, limit)| format!("used_memory:{used}\nmaxmemory:{limit}\n")).unwrap_or_default();
    let sections = [
        ("Server", server),
        ("Clients", format!("connected_clients:{}\n", counts.connections.get())),
        ("Memory", memory + "maxmemory_policy:noeviction\n"),
        ("Persistence", "loading:0\n".into()),
        ("Stats", format!("total_connections_received:{connections}\ntotal_commands_processed:{commands}\n")),
        ("Replication", "role:master\n".into()),
        ("Cluster", "cluster_enabled:0\n".into()),
    ];
    let is_wanted = |name: &str| {
        wanted.is_empty()
            || wanted
                .iter()
                .any(|word| is(word, name) || one_of(word, &["all", "default", "everything"]).is_some())
    };
    let shown = sections
        .into_iter()
        .chain(key_space.map(|lines| ("Keyspace", lines)))
        .filter(|(name, _)| is_wanted(name))
        .map(|(name, lines)| format!("# {name}\n{lines}"));
    Reply::Text(shown.collect::<Vec<_>>().join("\n").replace('\n', "\r\n"))
}

/// Names the proxy itself for all slots. So a client of a Redis Cluster keeps its commands within one slot, and is never
/// sent to an address that it may not reach.
pub(super) async fn cluster(client: &Client, peer: Peer, command: &Command) -> Result<Reply, Failure> {
    if !client.is_sharded() {
        client.shards().map().await?.ok_or(Reply::error("ERR This instance has cluster support disabled"))?;
    }
    let name = subcommand(command, &["info", "keyslot", "nodes", "shards", "slots"])?;
    let host = peer.local.ip().to_canonical();
    let port = peer.local.port();
    let id = "0".repeat(40);
    let last = SLOTS - 1;
    let line = format!("{id} {host}:{port}@0 myself,master - 0 0 0 connected 0-{last}\n");
    let (host, port) = (Reply::bulk(host.to_string()), Reply::Integer(port.into()));
    let (id, slots) = (Reply::bulk(id), [0, last].map(|slot| Reply::Integer(slot.into())));
    let map = |pairs: Vec<(&'static str, Reply)>| {
        Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    };
    match (name, &command[2..]) {
        ("info", []) => Ok(Reply::Text(format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:1\r\ncluster_size:1\r\n"
        ))),
        ("nodes", []) => Ok(Reply::Text(line)),
        ("keyslot", [key]) => Ok(Reply::Integer(slot_of(key).unwrap_or(0).into())),
        ("slots", []) => {
            Ok(Reply::Array(vec![slots.into_iter().chain([Reply::Array(vec![host, port, id])]).collect()]))
        }
        ("shards", []) => {
            let mut node = vec![("id", id), ("port", port), ("ip", host.clone()), ("endpoint", host)];
            node.extend([
                ("role", Reply::bulk("master")),
                ("replication-offset", 0.into()),
                ("health", Reply::bulk("online")),
            ]);
            Ok(Reply::Array(vec![map(vec![
                ("slots", Reply::Array(slots.into())),
                ("nodes", Reply::Array(vec![map(node)])),
            ])]))
        }
        _ => Err(arity(command, name).into()),
    }
}
