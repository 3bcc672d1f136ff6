//! The command-line arguments of `quorate`.

mod escapes;
mod familiar;
mod import;
mod keys;
mod parsing;
mod redis;
mod regions;
mod shards;
mod users;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_client::{Acks, Expected, InvalidToken, NodeId, SessionToken, WatchPosition};
use quorate_command_line::database::Database;
use quorate_command_line::help::usual;
use quorate_command_line::reference::Reference;
use quorate_protocol::shard::ShardId;

pub(super) use self::escapes::ESCAPES_HINT;
pub(super) use self::import::RedisSource;
pub(super) use self::keys::{Conditions, LockArguments, TimeToLive};
use self::keys::{time_to_live, time_to_live_or_none};
pub(super) use self::parsing::parse;
use self::parsing::{acks, duration, expected, member_address, node_id, server};
pub(super) use self::redis::RedisArguments;
use self::regions::RegionOptions;
pub(super) use self::regions::RegionsCommand;
pub(super) use self::shards::ShardsCommand;
pub(super) use self::users::{UsersArguments, UsersChange};
use super::exit;

/// The heading of the options that every command accepts.
const EVERYWHERE: &str = "Options of every command";

/// Talks to a Quorate cluster.
#[derive(Parser, Debug)]
#[command(name = "quorate", version, after_long_help = exit::HELP)]
#[command(mut_args = usual(&["servers", "tls", "timeout", "token-file", "format"]))]
pub(super) struct Arguments {
    /// Addresses of the cluster's nodes; `quorate` finds the leader among them. `status` asks each of them
    #[arg(
        long,
        env = "QUORATE_SERVERS",
        hide_env_values = true,
        default_value = "127.0.0.1:7401",
        value_delimiter = ',',
        value_name = "HOST:PORT,…",
        value_parser = server,
        global = true,
        help_heading = EVERYWHERE
    )]
    pub(super) servers: Vec<String>,

    /// Encrypt all connections with the certificates in this directory, as `quorate-server certificates` has
    /// made them. Only `authority.pem` is necessary
    #[arg(
        long,
        env = "QUORATE_TLS",
        hide_env_values = true,
        value_name = "DIR",
        global = true,
        help_heading = EVERYWHERE
    )]
    pub(super) tls: Option<PathBuf>,

    /// Time limit of the command, for example 500ms, 2s or 1m. For `scan`, `export`, `import`, `delete --prefix`
    /// and moves of slots it counts from the last progress, and is ten times as long in an overload. For `watch` it
    /// applies to each connection to a node, for `lock` and `wait` to each request, and for a change of the members
    /// to each step. For a write of one key, the limit applies twice: to opening a session, and to the write
    #[arg(long, default_value = "2s", value_parser = duration, global = true, help_heading = EVERYWHERE)]
    pub(super) timeout: Duration,

    /// File with the access token of your user, in a cluster with users [default: the token in the variable
    /// QUORATE_TOKEN; for `redis`, in QUORATE_REDIS_TOKEN]
    #[arg(long, value_name = "FILE", global = true, help_heading = EVERYWHERE)]
    pub(super) token_file: Option<PathBuf>,

    /// In a sharded cluster: the shard for `status`, `wait`, `members`, `quorum`, `transfer-leader` and `admit`, or whose users
    /// are printed [default: that of --servers; `status` shows all]
    #[arg(long, value_name = "N", value_parser = shards::shard(), global = true, help_heading = EVERYWHERE)]
    pub(super) shard: Option<ShardId>,

    /// How results are printed
    #[arg(long, value_enum, default_value_t = Format::Text, global = true, help_heading = EVERYWHERE)]
    pub(super) format: Format,

    /// Read the keys, prefixes and values among the arguments with the escapes that `scan` prints, as in
    /// 'stock@\x02tea\x00'
    ///
    /// It also takes `\0`, `\"`, `\'` and `\u{N}`, and no other backslash. Standard input and the command of `lock`
    /// stay as they are. For the value `-`, write `\x2d`.
    #[arg(long, global = true, help_heading = EVERYWHERE)]
    escaped: bool,

    /// The keys and prefixes are in this database of the Redis proxy, from 0 to 15
    ///
    /// `import` puts all keys into it. The lines of `export` name their database themselves.
    #[arg(long, value_name = "N", global = true, help_heading = EVERYWHERE)]
    pub(super) database: Option<Database>,

    /// Whether `--escaped` is missing, and would change a key.
    #[arg(skip)]
    pub(super) looks_escaped: bool,

    /// Whether `servers` was given, and is not just the default.
    #[arg(skip)]
    pub(super) has_servers: bool,

    /// The same for `timeout`.
    #[arg(skip)]
    pub(super) has_timeout: bool,

    #[command(flatten)]
    pub(super) regions: RegionOptions,

    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Format {
    /// For people and line tools: key, tab, value
    Text,
    /// For programs: one object a line; `status` of several servers is one array
    Json,
}

#[derive(Subcommand, Debug)]
pub(super) enum Command {
    /// Give a key a value, and print how safe the write is
    ///
    /// If a condition does not hold, JSON has `"applied":false`, and the `revision` that was found.
    #[command(alias = "put")]
    Set {
        /// 1 to 4096 bytes; write `--` before a key that begins with a dash
        key: OsString,
        /// Up to 1 MiB; `-` reads the value from standard input
        #[arg(allow_hyphen_values = true)]
        value: OsString,
        /// Let the key expire after this time, for example 10s, 1h30m or 7d [default: it does not expire, even
        /// if it had an expiry]
        #[arg(long, value_name = "DURATION", value_parser = time_to_live, allow_hyphen_values = true)]
        ttl: Option<Duration>,
        /// Keep the expiry that the key has
        #[arg(long, conflicts_with = "ttl")]
        keep_ttl: bool,
        #[command(flatten)]
        conditions: Conditions,
        #[command(flatten)]
        acknowledged: Acknowledged,
        /// Print a line each time another node has stored the write, with the time since the write was sent,
        /// until all nodes have stored it
        #[arg(long, conflicts_with_all = ["acks", "Conditions"])]
        progress: bool,
    },
    /// Print the value of a key
    ///
    /// A newline follows it. The exit code is 3 if the key is absent.
    Get {
        /// 1 to 4096 bytes; write `--` before a key that begins with a dash
        key: OsString,
        /// Print only the bytes of the value, without a newline after them
        #[arg(long)]
        raw: bool,
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Remove a key, or all keys with a prefix
    ///
    /// An absent key is not an error.
    #[command(
        aliases = ["del", "rm", "unlink"],
        override_usage = "quorate delete [OPTIONS] <KEY>\n       quorate delete [OPTIONS] --prefix <PREFIX>"
    )]
    Delete {
        /// 1 to 4096 bytes; write `--` before a key that begins with a dash
        #[arg(required_unless_present = "prefix")]
        key: Option<OsString>,
        /// Remove all keys that begin with PREFIX, and print how many. It must not be empty. The keys are
        /// removed in batches, not all at once. JSON has the number in `deleted`. Standard error names the first
        /// log entry in each shard, for an undo with `quorate-server export --before`
        #[arg(long, conflicts_with_all = ["key", "acks", "Conditions"])]
        prefix: Option<OsString>,
        /// With --prefix: only count the keys, and delete nothing. JSON has the number in `would_delete`
        #[arg(long, requires = "prefix", conflicts_with = "key")]
        dry_run: bool,
        #[command(flatten)]
        conditions: Conditions,
        #[command(flatten)]
        acknowledged: Acknowledged,
    },
    /// Print how long a key has left, or change that
    ///
    /// The exit code is 3 if the key is absent.
    ///
    /// The time is printed like 1h29m58s, or as `none` if the key does not expire. JSON has `key`, `exists`
    /// and `ttl_ms`, which is null without an expiry.
    Ttl {
        /// 1 to 4096 bytes; write `--` before a key that begins with a dash
        key: OsString,
        /// Let the key expire this long from now, for example 10s, 1h30m or 7d; `none` removes its expiry
        #[arg(value_name = "DURATION|none", value_parser = time_to_live_or_none)]
        ttl: Option<TimeToLive>,
    },
    /// Add to a counter, exactly once, and print the sum
    ///
    /// An absent key counts as 0. The exit code is 1, and nothing changes, if the value is not an integer or the
    /// sum does not fit into 64 bits. JSON has `key`, and the sum in `number`.
    #[command(aliases = ["incr", "incrby"])]
    Increment {
        /// 1 to 4096 bytes; write `--` before a key that begins with a dash
        key: OsString,
        /// What to add; it may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true, value_parser = keys::amount)]
        by: i64,
        /// If this creates the key, let it expire after this time, for example 10s, 1h30m or 7d. A key that
        /// exists keeps its expiry
        #[arg(long, value_name = "DURATION", value_parser = time_to_live, allow_hyphen_values = true)]
        ttl: Option<Duration>,
    },
    /// Give a key a value if it has the expected revision
    ///
    /// The exit code is 1 if the revision differs.
    Cas {
        /// 1 to 4096 bytes; write `--` before a key that begins with a dash
        key: OsString,
        /// Up to 1 MiB; `-` reads the value from standard input
        #[arg(allow_hyphen_values = true)]
        value: OsString,
        /// The revision that the key must have, or `absent`
        #[arg(long, value_name = "R|absent", value_parser = expected)]
        revision: Expected,
        #[command(flatten)]
        acknowledged: Acknowledged,
    },
    /// Print the keys with a prefix, in order: key, tab, value
    ///
    /// This is not a snapshot: each page of up to 10,000 keys is read separately.
    #[command(alias = "ls")]
    Scan {
        /// Leave PREFIX out for all keys; write `--` before one that begins with a dash
        #[arg(default_value = "")]
        prefix: OsString,
        /// Print at most N keys
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// Begin with the last key, and descend
        #[arg(long)]
        reverse: bool,
        /// Print the keys without their values
        #[arg(long)]
        keys_only: bool,
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Print every change of the keys with a prefix, until Ctrl-C
    ///
    /// The changes come in order, as they are committed.
    ///
    /// A text line has these columns, separated by tabs: `set` or `delete`, the index in the log, the key,
    /// and for `set` the value. A key that has expired is a `delete` with `expired` after the key, or
    /// with `"expired":true` in JSON.
    ///
    /// A JSON line also has a `token`: another watch with `--after POSITION` continues
    /// after that line. A write that changes nothing is not printed. When the watch ends, it says on standard
    /// error how to continue; changes of a batch that was partly printed may then be printed again. If a node
    /// fails, the watch continues at another one without a gap. If it reaches no node for as long as
    /// `--timeout`, it ends with exit code 4. Nodes keep a limited history: if it no longer reaches back to
    /// `--after`, the exit code is 1.
    ///
    /// If its output is not read, a signal ends the watch after 2 s, and it does not say how to continue.
    Watch(WatchArguments),
    /// Run a command while holding a lock
    ///
    /// Waits for the lock, and passes on the command's exit code.
    ///
    /// The command finds the lock's fencing token in QUORATE_FENCING_TOKEN. Each holder gets a higher number
    /// than those before it. Standard input and output belong to the command. With `--format json`, one object
    /// with `key`, `fencing_token` and `token` is printed before it starts.
    ///
    /// SIGINT, SIGTERM and SIGHUP are passed on to the command; Ctrl-C reaches it only once. If it ends after
    /// a signal, or fails, its remaining processes get SIGTERM, and SIGKILL 5 s later. A further signal, more
    /// than a second after the first, kills them at once. The lock is released when none is left.
    ///
    /// If the lock may be lost, also after Ctrl-Z, all these processes get SIGTERM, and SIGKILL before the lock
    /// expires. The exit code is then 7. It is 4 if the lock was not free in time, 126 or 127 if the command
    /// cannot be started, and 128 + N if signal N has ended it.
    Lock(LockArguments),
    /// Print the keys with a prefix, in order, for `import`
    ///
    /// This is not a snapshot: each page of up to 10,000 keys is read separately. Of two changes made during the
    /// export, the lines may contain only the later one.
    ///
    /// The line of a key that expires has its expiry, as `expires_at_ms` in milliseconds since 1970. JSON
    /// has that field and `kind` also in `scan` and `watch`.
    Export {
        /// Leave PREFIX out for all keys; write `--` before one that begins with a dash
        #[arg(default_value = "")]
        prefix: OsString,
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Write the lines of an export, or the keys of a Redis
    ///
    /// Reads the lines from standard input, as `export` prints them, and prints how many were written.
    ///
    /// Lines are key, tab, value; with `--format json` they are objects with `key` or `key_hex` and `value`
    /// or `value_hex`. They are written in batches, several at a time. If two lines have the same key, the
    /// later one wins. If the outcome of a batch is unknown, it is sent again, and never written twice.
    /// `--timeout` counts from the last progress. Keys keep their TTLs, and a line that has expired is skipped.
    ///
    /// The text is UTF-8, or UTF-16 with a byte-order mark. It may have the line ends of any system.
    /// Empty lines are ignored. Tabs, line ends and other control characters within a key or value must be
    /// escaped, as `export` does.
    ///
    /// The import ends at the first line that it cannot read or write, after it has written all lines before
    /// that one. Ctrl-C, SIGTERM or SIGHUP ends it once the lines already sent are written; a second signal
    /// ends it at once. The import prints how many lines were written, and with which line to continue.
    ///
    /// It also fails if the export has failed or was killed midway, and if a pipe ends without a line end.
    ///
    /// JSON has `written`, `skipped` and `token`, and `expired` if any of the skipped lines were.
    #[command(
        override_usage = "quorate import [OPTIONS] < FILE\n       quorate import [OPTIONS] --from-redis HOST:PORT"
    )]
    Import {
        /// Skip lines that cannot be read, or keys of Redis that cannot be copied, and say which
        #[arg(long)]
        skip_bad: bool,
        /// Skip the keys that exist, so that newer writes stay
        #[arg(long, conflicts_with = "from_redis")]
        if_absent: bool,
        #[command(flatten)]
        redis: RedisSource,
    },
    /// Print whether the cluster is healthy, and what blocks writes
    ///
    /// Also prints the state of each node, how far it lags behind the leader, its rank, and its recent times.
    Status {
        /// Also print the details of each node: its log, elections, clients, messages and followers
        #[arg(long, short)]
        verbose: bool,
    },
    /// Wait until nodes are up, or until one may be stopped
    ///
    /// Without options, waits until all members are up, connected, have caught up, and have disk space. The command
    /// does not wait for free memory, so that you can restart a full node with a higher limit. The condition
    /// must last for a second. The command must reach the nodes that it relies on, and takes the access token
    /// of any user.
    ///
    /// With --may-stop, it keeps waiting while the cluster has no leader, is changing its members, or is
    /// overloaded, and while the other nodes lack the disk space to take writes. A node whose disk is as full
    /// as theirs may stop, so enlarge the fullest disk first.
    ///
    /// A learner, or a node that is already down, may stop as soon as the cluster has a leader. A follower
    /// with no space left to store writes may stop as soon as enough other nodes can vote.
    ///
    /// At a quorum of 1, --may-stop waits for all other voting members. No leader can be elected while a node
    /// is down, so stop a leader with SIGTERM, which lets it transfer its leadership.
    ///
    /// The exit code is 4 after a timeout. It is 1 if waiting cannot help: the node is not a member, or writes
    /// would stop without that node. JSON has `node` and `verdict`.
    Wait(WaitArguments),
    /// Let a node with a new data directory vote again
    ///
    /// The node must have caught up.
    Admit {
        /// The number of the node
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u8).range(1..=63))]
        node: u8,
    },
    /// Transfer leadership to another node, and print the new term
    ///
    /// Writes are refused until the new leader is elected, usually for less than 100 ms. The exit code is 1
    /// if this cluster cannot transfer leadership, and 4 if no other node has become leader.
    ///
    /// In an overload it takes seconds, so without `--timeout` the command waits for 10 s. If the leader cannot be
    /// reached, a follower passes the request on.
    ///
    /// JSON has `term` and `leader`, which is null if no node could name it.
    #[command(name = "transfer-leader")]
    HandOver {
        /// The number of the new leader [default: the follower with the most complete log]
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u8).range(1..))]
        to: Option<u8>,
    },
    /// Print the members and what they survive, or change them
    ///
    /// A change waits until it is complete, and prints its steps on standard error. If it was interrupted or
    /// has failed, run it again: it continues. With `--format json`, one object is printed at the end.
    ///
    /// JSON has `replicas`, `quorum` and `election_quorum`; `down_max`, how many voters may be down while writes go
    /// on; `index`, the log entry that set the members, or 0; `settled`, whether the change is complete; and
    /// `members`, each with `node`, `role` (voter, learner) and `address`. The list also has `state` (leads, up,
    /// behind, not-admitted, not-reached) and `entries_behind`, which are null without a leader or a needed access
    /// token.
    Members(MembersArguments),
    /// Print or set how many voting members must store each write
    ///
    /// A write is acknowledged when that many have stored it durably. JSON has the fields of `members`.
    Quorum {
        /// From 1 to the number of voting members; the leader counts as one of them [default: only print it]
        #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=15))]
        quorum: Option<u8>,
        /// Print the plan, and change nothing. The leader may still refuse the change itself
        #[arg(long, requires = "quorum")]
        dry_run: bool,
    },
    /// Print the users of the cluster, or change them
    ///
    /// In a cluster with users, a client needs an access token, and may only do what its user is allowed to do.
    /// Without users, clients on 127.0.0.1 or with a certificate may do everything.
    ///
    /// In JSON, each user has `user`, the number of valid `tokens`, and `rights`, each with `right` (read, write,
    /// administer) and, for the first two, `prefix` or `prefix_hex`. `add` and `new-token` print `user` and
    /// `token`, which is null with --no-token.
    Users(UsersArguments),
    /// Print the shards, or add, balance and remove them
    ///
    /// Each key belongs to one of 16384 slots, and each slot to one shard, which has nodes of its own. A change
    /// waits until it is complete, at least 15 s for each step, and prints its progress on standard error. You
    /// can interrupt or kill it at any time: all keys stay served, and it goes on when you run it again.
    ///
    /// JSON has the open `moves`, the `unowned` ranges, and `shards`, each with `shard`, `slots`, `ranges`, `keys`,
    /// `memory_bytes`, `nodes_up`, `servers`, `leaving`, `sweeping` and `health` (well, has problems, takes no
    /// writes, not reached, refuses, restored, replaced, not added). What is unknown is null. A move has `from`,
    /// `to`, the number of `slots`, and their `ranges`.
    ///
    /// `rebalance`, `move` and `remove` print `moves`; `add` prints `shard`; `slot` prints `slot` and `shard`; and
    /// `repair` prints `resumed`, `emptied` and `users_copied_to`.
    #[command(after_help = shards::EXAMPLES)]
    Shards {
        #[command(subcommand)]
        command: Option<ShardsCommand>,
    },
    /// Print the regions that share keys, or change them
    ///
    /// Each region is a cluster that takes writes to the shared keys, also while it is cut off. Of two writes to a
    /// key, the later one wins. The lag says how far back a region may lack changes of another; a second is
    /// normal. The clock is that of the region's leader, compared with this machine's.
    ///
    /// A region that does not answer leaves the exit code at 0. JSON has `prefix`, `keep_tombstones_ms`,
    /// `problems`, and `regions`, each with `region`, `servers`, `state`, `clock_ahead_ms`, `tombstones`,
    /// `conflicts`, and in `lag_ms` a number for each other region. What is unknown is null. `add` prints `added`,
    /// and `remove` prints `removed`.
    #[command(after_help = regions::EXAMPLES)]
    Regions {
        #[command(subcommand)]
        command: Option<RegionsCommand>,
    },
    /// Serve the keys of the cluster to Redis clients, until Ctrl-C
    ///
    /// Redis libraries and redis-cli then work with strings, hashes, expiry, transactions and Lua scripts. A
    /// client on this machine has the permissions of this command's access token, unless it logs in. A client on another
    /// machine must log in with AUTH and the access token of a user, over TLS. `--timeout` applies to each command.
    #[command(hide = !cfg!(feature = "redis"))]
    Redis(RedisArguments),
    #[command(flatten)]
    Reference(Reference),
}

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct WaitArguments {
    /// Wait until the others have caught up, and can elect a leader and commit in time without this node. The
    /// command reserves nothing, so stop one node at a time
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u8).range(1..=63), conflicts_with = "up")]
    pub(super) may_stop: Option<u8>,
    /// Wait only until this node is up, connected, has caught up, and has disk space for a checkpoint
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u8).range(1..=63))]
    pub(super) up: Option<u8>,
    /// Give up after this time
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    pub(super) within: Duration,
    /// In an upgrade, accept that a node now refuses clients without a certificate
    #[arg(long, env = "QUORATE_CLIENTS_HAVE_CERTIFICATES")]
    pub(super) clients_have_certificates: bool,
}

/// How many nodes must store a write before the command reports success.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Acknowledged {
    /// Wait until this many nodes have stored the write durably. If that is fewer than the cluster's quorum,
    /// a change of leader may drop the write. If it is more, the exit code is 6 when the write is committed,
    /// but not on that many nodes within --timeout
    #[arg(long, value_name = "quorum|all|N", default_value = "quorum", value_parser = acks)]
    pub(super) acks: Acks,
}

/// How recent the data of a read must be.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Freshness {
    /// How recent the data must be
    #[arg(long, value_enum, default_value_t = ReadConsistency::Linearizable)]
    pub(super) read: ReadConsistency,
    /// For `--read session`: the `token` that an earlier command printed with `--format json`. The read sees
    /// at least what that command has seen
    #[arg(long = "position", value_name = "POSITION")]
    #[arg(required_if_eq("read", "session"))]
    pub(super) token: Option<SessionToken>,
}

#[derive(Args, Debug)]
pub(super) struct WatchArguments {
    /// Leave PREFIX out for all keys; write `--` before one that begins with a dash
    #[arg(default_value = "")]
    pub(super) prefix: OsString,
    /// Watch this key only, instead of a prefix
    #[arg(long, conflicts_with = "prefix")]
    pub(super) key: Option<OsString>,
    /// Continue after this position, which an earlier command printed with `--format json` [default:
    /// begin with the next change]
    #[arg(long, value_name = "POSITION", value_parser = |text: &str| text.parse::<WatchPosition>().or(Err(InvalidToken)))]
    pub(super) after: Option<WatchPosition>,
    /// First print each key that is there as a `set`, and then a line `current`. No change is missed in between. If
    /// the nodes lose the history that the watch needs, the watch prints what differs, and `current` again
    #[arg(long, conflicts_with = "after")]
    pub(super) with_current: bool,
    /// End after N changes; the keys of --with-current count, too
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) count: Option<u64>,
}

#[derive(Args, Debug)]
pub(super) struct MembersArguments {
    #[command(subcommand)]
    pub(super) change: Option<MembersChange>,
    /// Print the plan, and change nothing. The leader may still refuse the change itself
    #[arg(long, global = true)]
    pub(super) dry_run: bool,
}

#[derive(Subcommand, Debug)]
pub(super) enum MembersChange {
    /// Add nodes, and let them vote once they have caught up
    ///
    /// Start each new node with `quorate-server --id ID --join HOST:PORT`, before this command or while it
    /// waits. The command ends with exit code 4 if a node makes no progress for 5 times `--timeout`.
    ///
    /// A quorum that was a majority stays one. Any other is kept.
    Add {
        /// The number of a new node, and the address at which other nodes connect to it: its machine, and the
        /// port of its `--listen-peers`
        #[arg(value_name = "ID=HOST:PORT", required = true, value_parser = member_address)]
        nodes: Vec<MemberAddress>,
        /// Let the nodes serve reads, but not vote. Their copies of writes do not count towards the quorum
        #[arg(long)]
        learner: bool,
        /// How many voting members must store each write afterwards [default: a majority stays one]
        #[arg(long, value_name = "N", conflicts_with = "learner", value_parser = clap::value_parser!(u8).range(1..=15))]
        quorum: Option<u8>,
    },
    /// Remove nodes, which can be stopped afterwards
    ///
    /// If one of them is the leader, another node becomes leader first. A quorum that was a majority stays one.
    /// Any other is kept.
    Remove {
        /// The number of a node
        #[arg(value_name = "ID", required = true, value_parser = node_id)]
        nodes: Vec<NodeId>,
        /// How many voting members must store each write afterwards [default: a majority stays one]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=15))]
        quorum: Option<u8>,
    },
    /// Give a node a new machine, an empty disk or another address, and keep its number
    ///
    /// Stop the old node, and start the new one with an empty data directory and `quorate-server --id ID
    /// --join HOST:PORT`, before this command or while it waits. The new node votes once it has caught up. A
    /// node that still has its data keeps its vote.
    Replace {
        /// The number of the node, and the address at which other nodes connect to it: its machine, and the
        /// port of its `--listen-peers`
        #[arg(value_name = "ID=HOST:PORT", value_parser = member_address)]
        node: MemberAddress,
    },
}

/// A node, and the address at which other nodes connect to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MemberAddress {
    pub(super) node: NodeId,
    pub(super) address: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum ReadConsistency {
    /// Sees every write committed before the read began
    Linearizable,
    /// Sees at least as much as the command that printed the position given with `--position`
    Session,
    /// Answered at once by any node; the latest writes may be missing
    Local,
}
