//! Client of Quorate, a replicated key-value store.
//!
//! An application needs ten items:
//!
//! | item | is |
//! |---|---|
//! | [`Client`] | the handle to a cluster: [`get`](Client::get), [`set`](Client::set), [`delete`](Client::delete), [`batch_of`](Client::batch_of), [`increment`](Client::increment), [`update`](Client::update) |
//! | [`Builder`] | its settings: servers, timeout, access token, TLS |
//! | [`WriteCall`] | a write before it is awaited: [`ttl`](WriteCall::ttl), [`if_absent`](WriteCall::if_absent), [`if_revision`](WriteCall::if_revision) |
//! | [`Condition`] | what [`only_if`](WriteCall::only_if) demands of any key |
//! | [`Scan`] | the keys [`starting_with`] something, or of a [range](KeyRange), from [`scan`](Client::scan) |
//! | [`Watch`] | the changes of a range or of [`exactly`] one key, from [`watch`](Client::watch) |
//! | [`Table`] | keys and values of your own types, from [`table`](Client::table) |
//! | [`LockGuard`] | a lock that renews itself and has a fencing token, from [`lock`](Client::lock) |
//! | [`Error`] | what has failed, with its [`Reason`]: see [Errors](#errors) |
//! | [`blocking::Wait`] | the same calls without async |
//!
//! ```no_run
//! use quorate_client::Client;
//! use quorate_client::blocking::Wait;
//!
//! fn main() -> Result<(), quorate_client::Error> {
//!     let client = Client::connect(["127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"])?;
//!     let written = client.set("greeting", "hello").wait()?;
//!     println!("survives {} lost disks", written.receipt.survivable_disk_losses());
//!     if let Some(found) = client.get("greeting").wait()?.value {
//!         println!("{}", String::from_utf8_lossy(&found.value));
//!     }
//!     client.close().wait();
//!     Ok(())
//! }
//! ```
//!
//! Add the client to an application with `cargo add quorate-client --git URL`, where `URL` is that of the repository.
//! `quorate-server local --replicas 3 --quorum 2` runs a cluster at these addresses. With `quorate_server::embedded`, the
//! application runs the nodes itself.
//!
//! Calls are set up like builders, and happen when they are awaited. Keys and values are text or bytes.
//!
//! # With tokio or smol
//!
//! The client has a thread for its connections, so its calls work on any executor. Make one client. A call borrows
//! it, so give each task a clone.
//!
//! ```
//! use quorate_client::{Client, Error, exactly};
//!
//! async fn with_tokio(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//!     let mut watch = client.watch(exactly("report"));
//!     watch.begin().await?;
//!     let worker = client.clone();
//!     let task = tokio::spawn(async move {
//!         let guard = worker.lock("locks/report").await?;
//!         tokio::select! {
//!             done = work(&worker) => done?,
//!             () = guard.lost() => eprintln!("the lock may be lost"),
//!         }
//!         guard.release().await
//!     });
//!     task.await??;
//!     println!("{:?}", watch.next().await.transpose()?);
//!     Ok(())
//! }
//!
//! async fn with_smol(client: Client) -> Result<(), Error> {
//!     let mut watch = client.watch(exactly("report"));
//!     watch.begin().await?;
//!     let worker = client.clone();
//!     let task = smol::spawn(async move {
//!         let guard = worker.lock("locks/report").await?;
//!         let lost = async {
//!             guard.lost().await;
//!             eprintln!("the lock may be lost");
//!             Ok(())
//!         };
//!         smol::future::or(work(&worker), lost).await?;
//!         guard.release().await
//!     });
//!     task.await?;
//!     println!("{:?}", watch.next().await.transpose()?);
//!     Ok(())
//! }
//!
//! async fn work(client: &Client) -> Result<(), Error> {
//!     client.set("report", "done").await.map(drop)
//! }
//! # let cluster = quorate_server::testing::TestCluster::start(1, 1).unwrap();
//! # let client = Client::connect(cluster.addresses()).unwrap().with_deadline(std::time::Duration::from_secs(30));
//! # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(with_tokio(client.clone())).unwrap();
//! # smol::block_on(with_smol(client)).unwrap();
//! ```
//!
//! # Errors
//!
//! [`Error::kind`] says whether anything has happened, and whether another try can help. [`Error::reason`] says why.
//! The message is for people: do not search it.
//!
//! ```
//! use quorate_client::{Client, ErrorKind, Reason};
//!
//! /// Stores an upload, and returns the status of an HTTP response.
//! async fn store(client: &Client, key: &str, value: &[u8]) -> u16 {
//!     for _ in 0..3 {
//!         let Err(error) = client.set(key, value).await else { return 200 };
//!         return match error.reason() {
//!             // Nothing has happened. The client has tried until its deadline, but you may try again.
//!             _ if error.kind() == ErrorKind::Retryable => {
//!                 smol::Timer::after(std::time::Duration::from_secs(1)).await;
//!                 continue;
//!             }
//!             // A read can show that the write has happened. If it does not, the write may happen yet.
//!             Reason::OutcomeUnknown => match client.get(key).await.map(|read| read.value) {
//!                 Ok(Some(found)) if found.value == value => 200,
//!                 _ => 504,
//!             },
//!             // An administrator has to act. The message names the command.
//!             Reason::NotAllowed | Reason::Unauthenticated => 403,
//!             // The same call will never work: split it.
//!             Reason::TooLarge => 413,
//!             // Reads still work, and writes do again once there is room.
//!             Reason::MemoryFull | Reason::DiskFull => 507,
//!             _ => 500,
//!         };
//!     }
//!     503
//! }
//! # let cluster = quorate_server::testing::TestCluster::start(1, 1).unwrap();
//! # let client = Client::connect(cluster.addresses()).unwrap().with_deadline(std::time::Duration::from_secs(30));
//! # assert_eq!(smol::block_on(store(&client, "a", b"1")), 200);
//! # assert_eq!(smol::block_on(store(&client, "a", &vec![0; 2 << 20])), 413);
//! ```
//!
//! # A tour: the parts of a job queue
//!
//! ```
//! use std::time::Duration;
//! use quorate_client::table::{Event, Row};
//! use quorate_client::{Client, Condition, Error, ErrorKind, Table};
//!
//! # async fn tour(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! // A table has sorted keys, and values of any serde type. Its handle can be kept in a struct.
//! // A job and the claim on it share a table, so that one watch follows both.
//! let queue: Table<(i64, u8), String> = client.table("queue");
//! const JOB: u8 = 0;
//! const CLAIM: u8 = 1;
//!
//! // A counter gives each number once.
//! let id = client.increment("last-job", 1).await?;
//! queue.set(&(id, JOB), &"wash".into()).await?;
//!
//! async fn work(client: &Client, queue: &Table<(i64, u8), String>) -> Result<(), Error> {
//!     // This gives the rows that are there, then `Event::Current`, and then each change. If the history was lost
//!     // meanwhile, it gives what differs, and a claim that has expired is `Deleted`.
//!     let mut events = queue.watch().with_current();
//!     while let Some(event) = events.next().await {
//!         let id = match event? {
//!             Event::Set(Row { key: (id, JOB), .. }) => id,
//!             Event::Expired { key: (id, CLAIM), .. } | Event::Deleted { key: (id, CLAIM), .. } => id,
//!             _ => continue,
//!         };
//!         let (job, claim) = ((id, JOB), (id, CLAIM));
//!         let Some(Row { value: task, .. }) = queue.get(&job).await? else { continue };
//!
//!         // Only one worker gets the claim. If that worker dies, the claim expires.
//!         let claiming = queue.set(&claim, &"ada".into()).ttl(Duration::from_secs(60)).if_absent();
//!         let Ok(claimed) = claiming.only_if(queue.key(&job), Condition::Present).await? else { continue };
//!         println!("doing {task}");
//!
//!         // A batch happens completely or not at all. This one happens only if the claim is still this worker's.
//!         let result = client.set(format!("results/{id}"), "clean");
//!         let finish = client.batch_of([result, queue.delete(&job), queue.delete(&claim)]);
//!         if let Err(unmet) = finish.only_if(queue.key(&claim), Condition::Revision(claimed.revision())).await? {
//!             println!("too late: {unmet}");
//!         }
//! #   break;
//!     }
//!     Ok(())
//! }
//!
//! // After an outage the worker begins again, with the jobs that are there then.
//! while let Err(error) = work(&client, &queue).await {
//!     if error.kind() == ErrorKind::Refused {
//!         return Err(error.into());
//!     }
//!     eprintln!("still trying: {error}");
//!     smol::Timer::after(Duration::from_secs(1)).await;
//! }
//!
//! // A lock is a claim that renews itself, for work of any length. `try_once()` does not wait for it.
//! let guard = client.lock("report").await?;
//! let (mut keys, mut rows) = (queue.scan().keys(), 0);
//! while keys.next().await.transpose()?.is_some() {
//!     rows += 1;
//! }
//! client.set("rows", rows.to_string()).only_if(guard.name(), guard.condition()).await??;
//! guard.release().await?;
//! # assert!(queue.get(&(id, JOB)).await?.is_none());
//! # Ok(())
//! # }
//! # let cluster = quorate_server::testing::TestCluster::start(1, 1).unwrap();
//! # let client = Client::connect(cluster.addresses()).unwrap().with_deadline(Duration::from_secs(30));
//! # smol::block_on(tour(client)).unwrap();
//! ```
//!
//! The crate's `examples` are whole programs: a job queue, a rate limiter, a service registry and more.
//!
//! # What else it offers
//!
//! | | |
//! |---|---|
//! | [`get_many`](Client::get_many), [`delete_prefix`](Client::delete_prefix) | reads and removes many keys |
//! | [`expire`](Client::expire), [`persist`](Client::persist), [`Client::ttl`] | changes and reads the expiry of a key |
//! | [`acks`](WriteCall::acks), [`progress`](WriteCall::progress) | how many durable copies a write waits for; a receipt for each further copy |
//! | [`Consistency`], [`SessionToken`] | how fresh reads are; what a client has seen, to hand on to another process |
//! | [`members`](Client::members), [`configure`](Client::configure) | the members of the cluster and its quorum; changes of them while the cluster runs |
//! | [`shards`](Client::shards), [`shard::slot_of`] | adds and removes shards, and moves slots. Other calls find the shards by themselves |
//!
//! # What it promises
//!
//! - **Every call ends within its deadline**, with a result or an error. [`Error::kind`] says what you can do
//!   about an error: repeat the call later, change something first, or treat the outcome as unknown. Within
//!   the deadline the client retries at other replicas, with growing random pauses.
//! - **A write happens at most once.** Each write has a number in the client's session. The client sends the
//!   write again to the current leader until it has the result of the first execution, also across failovers,
//!   restarts and checkpoints. A session expires after long disuse. A write that may have happened in an
//!   expired session ends as unknown; a write that cannot have happened continues in a new session.
//! - **A write that may have happened is never reported as failed.** It ends as [`Error::OutcomeUnknown`],
//!   with what is known about it.
//! - **A write says how safe it is.** Its [`Receipt`] names the replicas that hold it durably, what "durably"
//!   means, whether the write survives a failover, how many lost disks it survives, and how many replicas may be down
//!   while it stays readable.
//! - **Reads are as fresh as their [`Consistency`] says.** A session reads its own committed writes and never
//!   goes backwards, also across replicas and failovers.
//! - **The client waits for a replica that is only slow**, and sends it each request once. If a replica answers not even a
//!   ping for 300 ms, the client asks the others who leads, whatever the deadline. Calls and watches go on at one that can
//!   serve them. A client that only watches notices the silence after about two seconds.
//! - **Everything is bounded**: keys (1 byte to 4 KiB), values (1 MiB), requests (2 MiB; see [`limits`]),
//!   calls in flight ([`Builder::in_flight_max`]), the data queued for a connection, the watches of one
//!   client at one replica (10,000, clones included), and the changes that a watch buffers.
//! - **Each replica in use has one pipelined connection.** All requests that are queued when the connection
//!   is ready go out in one send.
//!
//! # What it does not promise
//!
//! - Dropping a call does not take it back: a write may still happen.
//! - A [batch](Client::batch_of) is atomic. Several calls together are not, and the pages of a scan are not a
//!   snapshot.
//! - In a sharded cluster, all keys of a batch need the same `{tag}`, and a watch keeps the order of changes only
//!   within a slot.
//! - "At most once" ends with the process: if the process dies, no other client can find out what became of
//!   the calls in flight. Use a [condition](Conditional) where that matters.
//! - Keys expire by the leader's clock, so they expire early if it jumps forward. Session and local reads may see
//!   a key shortly after its time.
//! - The nodes must run release 0.1.7 or newer. An older one refuses some calls with
//!   [`Refusal::Unsupported`].
//! - A client belongs to the first cluster that it connects to. If another cluster takes over the same
//!   addresses, for example one restored from a backup, the client refuses it, because its session and tokens
//!   mean nothing there. Create a new client.
//! - A client does not survive a `fork()`: the threads that run clients and keep deadlines stay with the
//!   parent. A program that forks, such as a daemon, must create its clients after the fork and none before.
//!   Otherwise no call in the child ever ends, not even on clients that the child created.
//! - A watch reports what its replica has applied. If that replica stops applying entries, for example
//!   because it is cut off from the leader, the watch reports nothing new for about a second. Then it
//!   continues at another replica.
//! - Without [`Builder::tls`] nothing is encrypted. Use Quorate like that only in networks that you trust. A
//!   client then sends its [token](Builder::token) only to servers on the same machine.
//!
//! # Tests of applications
//!
//! `quorate_server::testing::TestCluster` runs a cluster inside a test, and can kill and restart its nodes.
//! It needs the crate `quorate-server` with the feature `testing`.
//!
//! # Features
//!
//! All are off by default.
//!
//! - `tls`: encrypted connections, with [`Builder::tls`] or [`Builder::certificates`].
//! - `load`: generates load in a closed or open loop, and records latency histograms.
//! - `cli`: the command line `quorate`, and `tls`.
//! - `redis`: the Redis proxy `quorate redis`, and `cli`. It needs a C++ compiler.
//! - `resp`: the protocol of Redis, for the project's own programs.
//! - `tracing`: these reports, under the target `quorate_client`. They have no values and no tokens.
//!
//! | report | level | fields |
//! |---|---|---|
//! | span `call`, inside the caller's span; one for each page of a scan and each step of an `update` | debug | `operation` |
//! | `sent again`, in that span | debug | `server`, and `after`: why the last try has failed |
//! | `connected`, `disconnected` | debug | `server`, and `node` or `reason` |
//! | `leader is now` | info | `server` |
//! | `the cluster is unavailable`, when the first read, write or watch fails for that; at most every 5 s | warn | `servers`, `error` |
//! | `the cluster is available again`, when the next one succeeds | info | `servers`, `after` |
//! | `a lock may be lost` | warn | `name`, `why` |

#![warn(missing_debug_implementations)]

mod api;
mod cluster;
#[cfg(feature = "load")]
pub mod load;
mod model;
#[cfg(feature = "resp")]
#[doc(hidden)]
pub mod redis;
#[doc(hidden)]
pub mod regions;
#[doc(hidden)]
pub mod runtime;
#[doc(hidden)]
pub mod shards;

/// Replication without a leader. It promises less than the ordinary [`Client`], so it stands apart.
pub mod leaderless {
    pub use crate::api::regions::Leaderless;
    #[doc(inline)]
    pub use crate::regions::{Found, Mode, Stored};
}

pub use api::Data;
pub use api::blocking;
pub use api::builder::Builder;
pub use api::client::Client;
pub use api::condition::{Condition, Conditional, Unmet};
pub use api::expiry::Ttl;
pub use api::increment::{Increment, IncrementError};
#[doc(hidden)]
pub use api::internal;
pub use api::lock::{Held, Holder, Holders, Lock, LockGuard, LockTrouble};
pub use api::range::{KeyRange, exactly, prefix, starting_with};
pub use api::read::GetCall;
pub use api::regions::{Exchanged, RegionReport, Regions};
pub use api::scan::{Entries, Scan};
pub use api::shards::{Repaired, Shards};
pub use api::table::{self, Table};
pub use api::watch::{Batches, Events, Watch};
pub use api::write::{Progress, WriteCall};
pub use cluster::driver::Driver;
pub use model::credentials::Certificates;
pub use model::error::{Appended, Error, ErrorKind, Explained, Unknown, Unreachable, Why};
pub use model::event::Event;
pub use model::reply::{
    Change, Entry, EntryPage, KeyValue, Lookup, Lookups, NodeStatus, Page, Value, Written,
};
pub use model::settings::{Consistency, ReadFrom, WhenFull};
pub use model::token::{InvalidToken, SessionToken};
pub use quorate_protocol::extension::ValueKind;
pub use quorate_protocol::handshake::HelloRefusal;
pub use quorate_protocol::health::{Health, Problem, ProblemKind};
pub use quorate_protocol::reason::Reason;
pub use quorate_protocol::request::{Acks, Expected, InvalidRequest, Mutation, Range, RangeEnd};
pub use quorate_protocol::response::{Obstacle, Receipt, Refusal, Role, SessionError, Status, WriteResult};
pub use quorate_protocol::vitals::{DiskSpace, LinkTimings, Rank, Timings, Usage};
pub use quorate_protocol::{
    Configuration, ConfigurationChange, ConfigurationError, ConfiguredMember, MemberRole, Members,
};
pub use quorate_protocol::{
    Durability, Incarnation, Index, NodeId, NodeSet, Quorums, Term, limits, region, shard,
};
#[doc(inline)]
pub use shards::plan::PlannedMove;
#[doc(inline)]
pub use shards::{InvalidPosition, MoveProgress, MoveStage, WatchPosition};
