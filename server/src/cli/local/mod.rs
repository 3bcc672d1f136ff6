//! `quorate-server local`: a cluster on this machine, whose nodes are processes of this program.
//!
//! This file decides which cluster to run, and where.
//!
//! - `supervisor`: starts the nodes, and tells what happens to them.
//! - `process`: one process, with its files.
//! - `regions`: makes the clusters regions, and runs their replicators.
//! - `shards`: brings the shards together, if there are several.
//!
//! # Invariants
//!
//! - The nodes listen only at 127.0.0.1, and take no setting from the environment.
//! - No node outlives this process, however it ends.

mod process;
mod regions;
mod shards;
mod supervisor;

use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, CommandFactory};
use quorate_command_line::arguments;
use quorate_protocol::region::REGIONS_MAX;
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Index, NodeId, Quorums, limits};

use super::log_output::{Failure, LogOutput, run_with_log};
use super::{Command, EXIT_FAILURE, EXIT_WRONG_SETTING};
use crate::serve::net::port::Port;
use crate::serve::settings::{MemoryBound, Number};
use crate::storage::directory::DirectoryErrorKind::NotForUs;
use crate::storage::directory::{self, DirectoryLock, IDENTITY, Identity};
use crate::storage::disk::RealDisk;
use process::{Group, Node};
use supervisor::Cluster;

const REPLICAS: u8 = 3;

/// A node's port for replicas is this much higher than its port for clients. So this is also the most nodes.
const PEER_PORT_OFFSET: u16 = 100;

pub(super) const AFTER_HELP: &str = "\
DIR has the data of node 1 in node-1, and its log in node-1.log. While the
processes run, node-1.pid, leader.pid and local.pid have their ids:

  kill -9 $(cat cluster/leader.pid)     kills the leader
  kill -USR1 $(cat cluster/local.pid)   starts the dead nodes again

The files of shard 2 begin with shard-2-, as in shard-2-leader.pid, and those
of region r2 with r2-. Each region also has exchange.pid and exchange.log.
If no node is dead, SIGUSR1 applies to one that ends within 5 seconds.
The nodes take no settings from QUORATE_ variables, and share the memory that
one node would use by default.

Exit codes:
  0  stopped on request
  1  failed
  2  usage error, or a port is in use
  3  the directory is in use, or has another cluster
  4  a node's data is damaged";

#[derive(Args, Debug)]
pub(super) struct Local {
    /// The number of shards, each with M nodes. If the kept data has fewer, the new ones wait for 'quorate shards
    /// add' [default: as in the kept data, or 1]
    #[arg(long, value_name = "COUNT")]
    shards: Option<Number<ShardId>>,
    /// The number of regions, from 2 to 8, each with M nodes and a replicator. They share the keys that begin with
    /// shared/. This needs the program 'quorate' [default: as in the kept data, or none]
    #[arg(long, value_name = "COUNT", conflicts_with = "shards")]
    regions: Option<Number<u16>>,
    /// The number of nodes, from 1 to 15 [default: as in the kept data, or 3]
    #[arg(long, value_name = "M")]
    replicas: Option<Number<u8>>,
    /// How many nodes must hold a write before it is acknowledged [default: as in the kept data, or a
    /// majority]
    #[arg(long, value_name = "N")]
    quorum: Option<Number<u8>>,
    /// The directory for the data and the logs of all nodes
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    data: PathBuf,
    /// The port for the clients of node 1. The other nodes take the next ones, and the peer ports are 100 higher.
    /// Once shards have users, always start them with the same port. 0: any free ports
    #[arg(long, value_name = "PORT", default_value = "7401")]
    port: Number<u16>,
}

/// The number of replicas and the quorum of a cluster.
#[derive(Clone, Copy)]
struct Size {
    /// Those with which the cluster began. They are the settings of the nodes.
    founded: Quorums,
    /// Those after all changes by `quorate members` and `quorate quorum`.
    current: Quorums,
}

/// Runs the cluster until this process is told to stop.
pub(super) fn run(local: &Local) -> ExitCode {
    run_with_log(|log| {
        let first = local.size()?;
        let (count, is_new) = local.shards(first)?;
        let _lock = lock(&local.data)?;
        process::remove_pid_files(&local.data);
        let new = Size { founded: first.founded, current: first.founded };
        let sizes: Vec<_> = (1..=count).map(|shard| local.kept_shard_size(shard).unwrap_or(new)).collect();
        let shards = local.nodes(&sizes)?;
        remark_on_variables(log);
        (1..).zip(&sizes).for_each(|(shard, size)| local.remark_on_lost_data(shard, size.founded, log));
        if sizes.iter().any(|size| size.current.replicas() > size.founded.replicas()) {
            log.say("this cluster has nodes that were added by hand: start them by hand, too");
        }
        supervisor::run(shards, is_new, &local.data, log)
    })
}

impl Local {
    /// The size of the cluster whose data was kept, or else that of a new one.
    fn size(&self) -> Result<Size, Failure> {
        if let Some(dirt) = arguments::dirt("--data", self.data.as_os_str()) {
            return Err((dirt, EXIT_WRONG_SETTING));
        }
        let [replicas, quorum] = [self.replicas, self.quorum].map(|given| given.map(|number| number.0));
        let kept = self.kept_shard_size(1);
        let m = replicas.or(kept.map(|kept| kept.founded.replicas())).unwrap_or(REPLICAS);
        let Some(kept) = kept else {
            let new = Quorums::new(m, quorum.unwrap_or(m / 2 + 1));
            let new = new.map_err(|error| (error.to_string(), EXIT_WRONG_SETTING))?;
            return Ok(Size { founded: new, current: new });
        };
        let (kept_m, kept_n) = (kept.founded.replicas(), kept.current.quorum());
        if m == kept_m && quorum.is_none_or(|n| n == kept_n) {
            return Ok(kept);
        }
        let why = format!(
            "the directory '{}' has a cluster with --replicas {kept_m} --quorum {kept_n}: leave out both flags to go \
             on with it, or give --data another directory",
            self.data.display()
        );
        Err((why, NotForUs.exit_code()))
    }

    /// The size of a shard whose data was kept.
    fn kept_shard_size(&self, shard: ShardId) -> Option<Size> {
        let group = self.group(shard);
        // A node that was removed, or was down, has not stored the latest changes.
        let stored = node_ids(limits::REPLICAS_MAX).filter_map(|node| kept_size(&self.data_of(group, node)));
        stored.max_by_key(|(changed_at, _)| *changed_at).map(|(_, size)| size)
    }

    /// The number of shards or regions to run, and whether none of them has data yet. `first` is the size of shard 1.
    fn shards(&self, first: Size) -> Result<(ShardId, bool), Failure> {
        let count_max = PEER_PORT_OFFSET / u16::from(first.founded.replicas());
        let [shards, regions] = [Group::Shard, Group::Region].map(|kind| self.kept_count(kind));
        let kept = shards.max(regions);
        let count = self.shards.or(self.regions).map_or(kept.max(1), |given| given.0);
        let why = if let Group::Region(_) = self.group(1) {
            let count_max = count_max.min(REGIONS_MAX as u16);
            if shards > 1 || self.shards.is_some() {
                "cannot have both shards and regions: give --data another directory".into()
            } else if !(2..=count_max).contains(&count) {
                return Err((format!("--regions is {count}: use 2 to {count_max}"), EXIT_WRONG_SETTING));
            } else if count < kept {
                format!(
                    "has a cluster with --regions {kept}: leave out the flag to go on with it. For fewer regions, run \
                     'quorate regions remove r{kept}', stop the cluster, and delete the files r{kept}-*"
                )
            } else {
                return Ok((count, kept == 0));
            }
        } else if !(1..=count_max).contains(&count) {
            let why =
                format!("--shards is {count}: use 1 to {count_max}, for at most {PEER_PORT_OFFSET} nodes");
            return Err((why, EXIT_WRONG_SETTING));
        } else if count < kept {
            format!(
                "has a cluster with --shards {kept}: leave out the flag to go on with it. For fewer shards, run \
                 'quorate shards remove {kept}', stop the cluster, and delete the files shard-{kept}-*"
            )
        } else if kept > 1 && !self.has_any_data(Group::Shard(1)) {
            // An empty shard 1 would answer for the keys of all others.
            "has other shards, but no data of shard 1: put it back, or restore it from a backup".into()
        } else {
            return Ok((count, kept == 0));
        };
        Err((format!("the directory '{}' {why}", self.data.display()), NotForUs.exit_code()))
    }

    /// The shard or the region with this number, whichever the cluster has.
    fn group(&self, number: u16) -> Group {
        let has_regions = self.regions.is_some() || self.kept_count(Group::Region) > 1;
        if has_regions { Group::Region(number) } else { Group::Shard(number) }
    }

    /// The last shard or region that has data; 0 if none has.
    fn kept_count(&self, kind: fn(u16) -> Group) -> u16 {
        (1..=PEER_PORT_OFFSET).rfind(|number| self.has_any_data(kind(*number))).unwrap_or(0)
    }

    /// The nodes of each group, with their ports and settings. They do not run yet.
    fn nodes(&self, sizes: &[Size]) -> Result<Vec<Cluster>, Failure> {
        // The path is taken only once. After an upgrade, a node that starts again runs the new program.
        let program = env::current_exe();
        let program =
            program.map_err(|error| (format!("cannot find this program: {error}"), EXIT_FAILURE))?;
        let count = sizes.iter().map(|size| u16::from(size.founded.replicas())).sum();
        let mut ports = self.reserve(count, 0)?.into_iter().zip(self.reserve(count, PEER_PORT_OFFSET)?);
        let memory_mib = (MemoryBound::of_machine(None).store >> 20) / u64::from(count);
        let shard = |(shard, size): (ShardId, &Size)| {
            let nodes: Vec<_> = node_ids(size.founded.replicas()).zip(&mut ports).collect();
            let mut shared = vec![
                format!("--quorum={}", size.founded.quorum()),
                // The nodes listen only on loopback, and a trial may include users.
                "--trust-network".into(),
                format!("--memory-mib={}", memory_mib.clamp(1, u32::MAX.into())),
            ];
            let group = self.group(shard);
            shared.extend(matches!(group, Group::Shard(_)).then(|| format!("--shard={shard}")));
            shared.extend(nodes.iter().map(|(id, (_, port))| format!("--replica={id}={}", port.address)));
            let process =
                |(id, ports)| Node::new(&program, (group, id), &self.data_of(group, id), ports, &shared);
            Cluster::new(group, nodes.into_iter().map(process).collect(), size.current, &self.data)
        };
        Ok((1..).zip(sizes).map(shard).collect())
    }

    /// Reserves a port for each node, beginning `offset` above `--port`.
    fn reserve(&self, nodes: u16, offset: u16) -> Result<Vec<Port>, Failure> {
        let wrong =
            |why| (format!("{why}: give --port another port, or 0 for free ones"), EXIT_WRONG_SETTING);
        let first = self.port.0;
        if first.checked_add(PEER_PORT_OFFSET + nodes - 1).is_none() {
            return Err(wrong("the nodes would need a port above 65535".to_owned()));
        }
        let reserve = |port| {
            Port::reserve(port).map_err(|error| wrong(format!("cannot listen on 127.0.0.1:{port}: {error}")))
        };
        (0..nodes).map(|at| reserve(if first == 0 { 0 } else { first + offset + at })).collect()
    }

    /// Names the nodes that start without data in a cluster that has some.
    fn remark_on_lost_data(&self, shard: ShardId, founded: Quorums, log: &LogOutput) {
        let (nodes, group) = (node_ids(founded.replicas()), self.group(shard));
        let has_formed = |node| {
            Identity::load(&RealDisk, &self.data_of(group, node)).is_ok_and(|identity| identity.formed)
        };
        let has_formed = nodes.clone().any(has_formed);
        let flag = match group {
            Group::Shard(2..) => format!(" --shard {shard}"),
            Group::Region(2..) => " --servers …".into(),
            _ => String::new(),
        };
        for node in nodes.filter(|node| has_formed && !self.has_data(group, *node)) {
            let name = group.name(node);
            log.say(&format!("{name} has lost its data, and has no vote until 'quorate{flag} admit {node}'"));
        }
    }

    fn has_any_data(&self, group: Group) -> bool {
        node_ids(limits::REPLICAS_MAX).any(|node| self.has_data(group, node))
    }

    fn has_data(&self, group: Group, node: NodeId) -> bool {
        self.data_of(group, node).join(IDENTITY).exists()
    }

    fn data_of(&self, group: Group, node: NodeId) -> PathBuf {
        group.path(&self.data, &format!("node-{node}"))
    }
}

fn node_ids(replicas: u8) -> impl Iterator<Item = NodeId> + Clone {
    (1..=replicas).filter_map(|id| NodeId::try_from(id).ok())
}

/// The size that a node's directory has stored, after the index of its last committed change. If the directory
/// is damaged, the node will say so.
fn kept_size(data: &Path) -> Option<(Index, Size)> {
    let identity = Identity::load(&RealDisk, data).ok()?;
    let members = directory::load_members(&RealDisk, data).ok().flatten();
    let size = Size { founded: identity.quorums, current: identity.current_quorums(members.as_ref()) };
    Some((members.map_or(0, |members| members.changes_committed_through(0)), size))
}

/// Creates the cluster's directory, and keeps a second `local` out of it.
fn lock(data: &Path) -> Result<DirectoryLock, Failure> {
    if data.join(IDENTITY).exists() {
        let why = format!(
            "the directory '{}' has the data of a single node: give --data another directory",
            data.display()
        );
        return Err((why, NotForUs.exit_code()));
    }
    directory::create_durably(&RealDisk, data)
        .and_then(|()| DirectoryLock::take_for(&RealDisk, data, "quorate-server local"))
        .map_err(|error| (error.to_string(), error.kind().exit_code()))
}

/// Names the variables that a single node would obey.
fn remark_on_variables(log: &LogOutput) {
    let command = Command::command();
    let variables = command.get_arguments().filter_map(|flag| flag.get_env());
    let set = variables.filter(|name| env::var_os(name).is_some_and(|value| !value.is_empty()));
    let names: Vec<_> = set.map(|name| name.to_string_lossy()).collect();
    if !names.is_empty() {
        log.say(&format!("the nodes of a local cluster ignore {}", names.join(", ")));
    }
}
