//! The settings of an embedded node. They pass through the program's flags, so both have the same names and checks.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::path::{self, Path};
use std::sync::Arc;

use futures_lite::future;

use super::{Error, ErrorKind, Node};
use crate::serve::settings::{MemoryBound, Plan, Settings, WrongSetting, descriptors, wrong};
use crate::serve::startup::{self, Background};
use crate::storage::disk::{Disk, RealDisk};

/// Sets up a [`Node`]. Each method is named after a flag of `quorate-server`, except [`members`](Self::members) and
/// [`disk`](Self::disk). Environment variables have no effect.
#[derive(Clone, Debug)]
#[must_use = "call `start` to run the node"]
pub struct Builder {
    members: Vec<String>,
    flags: BTreeMap<String, OsString>,
    disk: Arc<dyn Disk>,
}

impl Node {
    /// Sets up the node with this `id`, from 1 to 63. It keeps its data in `directory`, which it creates if necessary.
    /// A relative path refers to the working directory at the time of this call.
    pub fn builder(id: u8, directory: impl AsRef<Path>) -> Builder {
        let builder = Builder { members: Vec::new(), flags: BTreeMap::new(), disk: Arc::new(RealDisk) };
        builder.setting("id", id).flag("data", directory.as_ref().as_os_str()).setting("busy-poll-us", 0)
    }
}

impl Builder {
    /// Adds members, each as `ID=HOST:PORT` with the address at which the other nodes reach it. Name all of them, this
    /// node included. An item may list several, with commas between them. Default: this node is a cluster of one.
    ///
    /// Once the cluster has formed, its members are stored, and `quorate members` changes them. List the new ones here,
    /// too: a node that lists only itself and loses its directory begins a [second cluster](super::ErrorKind::SecondCluster).
    pub fn members(mut self, members: impl IntoIterator<Item = impl Into<String>>) -> Self {
        for item in members {
            self.members.extend(item.into().split(',').map(|member| member.trim().to_owned()));
        }
        self
    }

    /// How many members must store a write before it is acknowledged. Default: a majority.
    pub fn quorum(self, quorum: u8) -> Self {
        self.setting("quorum", quorum)
    }

    /// The `HOST:PORT` at which this node listens for clients, including those of the other copies of the application.
    /// Default: a free port at the host of this node's member address, or at 127.0.0.1 if it has none.
    pub fn listen(self, address: impl Display) -> Self {
        self.setting("listen", address)
    }

    /// The `HOST:PORT` at which clients reach this node, if that is not the address at which it listens.
    pub fn advertise(self, address: impl Display) -> Self {
        self.setting("advertise", address)
    }

    /// Encrypts all connections with the certificates in this directory, which `quorate-server certificates` makes.
    /// This needs the feature `tls`.
    pub fn tls(self, directory: impl AsRef<Path>) -> Self {
        self.flag("tls", directory.as_ref().as_os_str())
    }

    /// Lets every program that reaches this node do everything, or pose as another node. Without this or
    /// [`tls`](Self::tls), the node listens only on loopback.
    pub fn trust_network(self) -> Self {
        self.setting("trust-network", true)
    }

    /// Joins a running cluster, through the `HOST:PORT` at which clients reach any of its nodes. Give
    /// [`members`](Self::members) only this node. It becomes a member after `quorate members add`.
    pub fn join(self, address: impl Display) -> Self {
        self.setting("join", address)
    }

    /// Serves metrics and health checks over HTTP at this `HOST:PORT`.
    #[doc(alias = "metrics")]
    pub fn http(self, address: impl Display) -> Self {
        self.setting("http", address)
    }

    /// The memory for the data in MiB. Default: a quarter of what the machine or its cgroup has.
    pub fn memory_mib(self, mib: u32) -> Self {
        self.setting("memory-mib", mib)
    }

    /// Sets any setting of a node that `quorate-server --help` lists, as in `.setting("cluster", "orders")`. The last
    /// value for a name counts.
    pub fn setting(self, name: &str, value: impl Display) -> Self {
        match name.trim_start_matches('-') {
            "replica" => self.members([value.to_string()]),
            name => self.flag(name, value.to_string().as_ref()),
        }
    }

    /// Stores the data through another file system, for example one that injects faults in a test.
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.disk = disk;
        self
    }

    /// Checks the settings, opens the ports, and starts the node's thread. This blocks briefly, to read small files and
    /// to look up this node's host name. The node then loads its data in the background: [`Node::ready`] waits for that,
    /// and returns the error if the directory is locked or damaged.
    ///
    /// # Errors
    ///
    /// Usually [`ErrorKind::WrongSetting`] or [`ErrorKind::Listen`].
    pub fn start(self) -> Result<Node, Error> {
        let mut plan = self.plan().map_err(Error::of_setting)?;
        plan.inspect_directory().map_err(|error| Error::of_directory(&error))?;
        plan.server.tls = plan.tls.load(&plan.server).map_err(Error::of_setting)?;
        plan.check_ports().map_err(Error::of_setting)?;
        let (mut settings, addresses) = plan.into_parts();
        let listeners =
            startup::listen(&mut settings, &addresses).map_err(|error| Error::of_server(&error))?;
        let address = settings.node.advertise.clone();
        let http_address = listeners.http_address().ok().flatten();
        let background = Background::start(settings, listeners, Box::pin(future::pending()))
            .map_err(|error| Error::new(ErrorKind::Other, format!("cannot start a thread: {error}")))?;
        Ok(Node { background, address, http_address })
    }

    fn flag(mut self, name: &str, value: &OsStr) -> Self {
        // The application may change its working directory at any time. An empty path is refused later.
        let absolute = if matches!(name, "data" | "tls") { path::absolute(value).ok() } else { None };
        self.flags.insert(name.to_owned(), absolute.map_or_else(|| value.into(), Into::into));
        self
    }

    fn plan(mut self) -> Result<Plan, WrongSetting> {
        if self.flags.contains_key("started-file") {
            return wrong("--started-file is for the supervisor of a process: leave it out");
        }
        let listen = format!("{}:0", self.own_host().unwrap_or("127.0.0.1"));
        self.flags.entry("listen".into()).or_insert(listen.into());
        if !self.flags.contains_key("join") {
            self.flags.entry("quorum".into()).or_insert((self.members.len() / 2 + 1).to_string().into());
        }
        let members = self.members.iter().map(|member| ("replica", OsStr::new(member)));
        let flags = self.flags.iter().map(|(name, value)| (name.as_str(), value.as_os_str()));
        let mut plan = Settings::from_pairs(flags.chain(members))?
            .plan_with(MemoryBound::of_embedded_node, descriptors::soft_limit())?;
        if !self.flags.contains_key("connections") {
            plan.server.connections_max = descriptors::connections_in_half_of_limit(&plan.server);
        }
        plan.server.disk = self.disk;
        Ok(plan)
    }

    /// The host in this node's member address. The other members can reach it, so their clients can, too.
    fn own_host(&self) -> Option<&str> {
        let id = self.flags.get("id")?;
        let mut members = self.members.iter().filter_map(|member| member.split_once('='));
        let (_, address) = members.find(|(member, _)| id == member.trim())?;
        Some(address.trim().rsplit_once(':')?.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::support::machine;

    fn three(id: u8) -> Builder {
        Node::builder(id, "data").members(["1=a:7501, 2=b:7501", "3=[::1]:7501"])
    }

    #[test]
    fn an_id_a_directory_and_the_members_give_a_majority_and_an_address_that_others_reach() {
        let plan = three(2).plan().unwrap();
        let quorums = plan.server.identity.quorums;
        assert_eq!((quorums.replicas(), quorums.quorum(), plan.listen.as_str()), (3, 2, "b:0"));
        assert_eq!(three(3).plan().unwrap().listen, "[::1]:0");
        assert_eq!(Node::builder(1, "data").plan().unwrap().listen, "127.0.0.1:0");
    }

    #[test]
    fn the_defaults_leave_memory_and_processor_time_to_the_application() {
        let server = three(1).plan().unwrap().server;
        assert_eq!(server.busy_poll, Duration::ZERO);
        assert!(server.node.memory_bytes_max <= machine::memory_bytes().unwrap() / 4);
    }

    #[test]
    fn a_setting_overrides_each_default() {
        let builder = three(1).quorum(1).quorum(3).listen("c:1").memory_mib(7);
        let plan = builder.setting("--busy-poll-us", 50).setting("connections", 9999).plan().unwrap();
        assert_eq!((plan.server.identity.quorums.quorum(), plan.listen.as_str()), (3, "c:1"));
        assert_eq!((plan.server.node.memory_bytes_max, plan.server.connections_max), (7 << 20, 9999));
        assert_eq!(plan.server.busy_poll, Duration::from_micros(50));
    }

    #[test]
    fn a_wrong_setting_is_refused_in_one_line_that_names_it() {
        for (builder, expected) in [
            (three(4), "--id is 4, but there is no --replica 4="),
            (three(0), "--id is 0"),
            (three(1).quorum(4), "--quorum 4"),
            (three(1).members(["4=a"]), "not of the form HOST:PORT"),
            (three(1).join("a:7401"), "leave out --replica for another node"),
            (three(1).setting("heartbeat-ms", "5s"), "give a whole number"),
            (three(1).setting("heartbeat-ms", 500), "must be three heartbeats or more"),
            (three(1).setting("clustr", "a"), "'--cluster'"),
            (three(1).setting("help", "a"), "'--help'"),
            (three(1).setting("started-file", "a"), "leave it out"),
        ] {
            let message = builder.plan().unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains('\n'), "{message}");
        }
    }

    #[test]
    fn the_default_quorum_is_a_majority_also_of_an_even_number_of_members() {
        let quorum = |count: u8| {
            let builder =
                Node::builder(1, "data").members((1..=count).map(|id| format!("{id}=host-{id}:7501")));
            builder.plan().unwrap().server.identity.quorums.quorum()
        };
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 7].map(quorum), [1, 1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn members_add_up_and_may_be_given_as_the_setting_replica() {
        let plan = three(4).setting("--replica", "4=d:7501").plan().unwrap();
        assert_eq!((plan.server.identity.quorums.replicas(), plan.listen.as_str()), (4, "d:0"));
    }

    #[test]
    fn each_method_sets_the_flag_of_its_name_and_only_when_it_is_called() {
        let names = ["advertise", "http", "join", "tls", "trust-network"];
        assert!(names.iter().all(|name| !three(1).flags.contains_key(*name)));
        let builder = three(1).advertise("a:1").http("b:2").join("c:3").tls("/tls").trust_network();
        assert_eq!(names.map(|name| &builder.flags[name]), ["a:1", "b:2", "c:3", "/tls", "true"]);
    }
}
