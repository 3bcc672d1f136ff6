//! The regions as real processes, the links to them, and their replicators.

use std::collections::BTreeMap;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bench_harness::systems::quorate::cluster::{self, Cluster, Program, Settings};
use bench_harness::systems::quorate::proxy::Proxy;
use futures_lite::future::or;
use quorate_client::region::State;
use quorate_client::{Client, Durability, Error, Quorums, starting_with};
use smol::channel::Sender;
use smol::{Timer, block_on};
use tempfile::TempDir;

use crate::history::Key;
use crate::support::{PROGRAM, WAIT_MAX};

/// The numbers of the regions. They are also their names, and their ends of the proxy's links.
pub(super) const REGIONS: [u8; 3] = [1, 2, 3];

/// The ends of the proxy's links at which clients are.
pub(super) const SITES: [u8; 3] = [11, 12, 13];

const PREFIX: &str = "shared/";

/// Tombstones go while calls are still on their way. No promise may depend on this time.
const KEEP: Duration = Duration::from_millis(20);

const OPTIONS: &str = "--segment-mib 1 --checkpoint-mib 1 --disk-timeout-ms 600000";

/// The shared keys with their values.
pub(super) type Held = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn key_name(key: Key) -> String {
    format!("{PREFIX}{key}")
}

/// The addresses at which each place and each region reaches each other region.
#[derive(Clone, Default)]
pub(super) struct Links(BTreeMap<(u8, u8), Vec<String>>);

impl Links {
    /// A new client of each region.
    pub(super) fn clients(&self, site: u8) -> Vec<Client> {
        REGIONS.map(|region| self.client(site, region)).into()
    }

    fn client(&self, from: u8, to: u8) -> Client {
        Client::builder().servers(self.0[&(from, to)].clone()).discover(false).connect().unwrap()
    }
}

/// A running exchange. It stops when the sender is dropped, and its thread returns why it has ended before.
type Replicator = (Sender<()>, JoinHandle<Option<Error>>);

pub(super) struct Scene {
    replicators: BTreeMap<u8, Replicator>,
    clusters: BTreeMap<u8, Cluster>,
    proxy: Proxy,
    links: Links,
    directory: TempDir,
}

impl Drop for Scene {
    fn drop(&mut self) {
        if thread::panicking() {
            self.directory.disable_cleanup(true);
            println!("data and logs of the nodes stay in {}", self.directory.path().display());
        }
    }
}

impl Scene {
    /// Starts regions of this many nodes, without replicators. Only those of one node are behind the proxy, as a
    /// client would follow a node to its leader's own address.
    pub(super) fn start(nodes: u8) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let start = |region: u8| {
            let directory = directory.path().join(format!("region-{region}"));
            std::fs::create_dir(&directory).unwrap();
            let settings = Settings {
                program: Program::harness(PROGRAM).with_options(OPTIONS.split(' ')),
                quorums: Quorums::new(nodes, nodes / 2 + 1).unwrap(),
                durability: Durability::Fsync,
                leader: None,
                name: "nemesis".to_owned(),
                directory,
                links: cluster::Links::Direct,
            };
            (region, Cluster::start(settings).unwrap())
        };
        let (clusters, proxy) = (REGIONS.map(start).into(), Proxy::start(crate::seed()).unwrap());
        let mut scene =
            Self { replicators: BTreeMap::new(), clusters, proxy, links: Links::default(), directory };
        for to in REGIONS {
            scene.leader(to);
            for from in REGIONS.into_iter().chain(SITES).filter(|from| *from != to) {
                let addresses = if nodes == 1 {
                    let (listen, target) = (([127, 0, 0, 1], 0).into(), scene.cluster(to).address(1));
                    vec![scene.proxy.add_links(&[from], to, listen, target).unwrap().address().to_string()]
                } else {
                    scene.addresses(to)
                };
                scene.links.0.insert((from, to), addresses);
            }
        }
        let all = REGIONS.map(|region| (region.to_string(), scene.addresses(region))).into();
        let regions = scene.client(1).regions().keep_tombstones(KEEP);
        carry_out("adding the regions", regions.add(all, Some(PREFIX.as_bytes())));
        scene
    }

    pub(super) fn links(&self) -> &Links {
        &self.links
    }

    pub(super) fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    pub(super) fn cluster(&mut self, region: u8) -> &mut Cluster {
        self.clusters.get_mut(&region).unwrap()
    }

    /// A new client that reaches a region without the proxy.
    pub(super) fn client(&self, region: u8) -> Client {
        Client::connect(self.addresses(region)).unwrap().with_deadline(WAIT_MAX)
    }

    fn addresses(&self, region: u8) -> Vec<String> {
        self.clusters[&region].addresses().iter().map(ToString::to_string).collect()
    }

    /// Waits until a region takes writes, and returns its leader.
    pub(super) fn leader(&mut self, region: u8) -> u8 {
        block_on(self.cluster(region).wait_ready(WAIT_MAX)).unwrap()
    }

    /// Starts those replicators that do not run.
    pub(super) fn start_replicators(&mut self) {
        for from in REGIONS {
            if self.replicators.contains_key(&from) {
                continue;
            }
            let (links, (stop, stopped)) = (self.links.clone(), smol::channel::bounded(1));
            let connect = move |to: &str, _: &[String]| Ok(Some(links.client(from, to.parse().unwrap())));
            let regions = self.client(from).regions().connect_with(connect);
            let thread = thread::spawn(move || {
                let stopped = async { stopped.recv().await.ok().and(None) };
                block_on(or(stopped, async { regions.exchange().await.err() }))
            });
            self.replicators.insert(from, (stop, thread));
        }
    }

    /// Drops the replicator of a region in the middle of its work. Returns why it has ended before, if it has.
    pub(super) fn stop_replicator(&mut self, region: u8) -> Option<Error> {
        let (stop, thread) = self.replicators.remove(&region)?;
        drop(stop);
        thread.join().unwrap()
    }

    /// Kills a region of one node, and starts it with an empty directory.
    pub(super) fn lose_disk(&mut self, region: u8) {
        self.stop_replicator(region);
        let cluster = self.cluster(region);
        cluster.kill(1).unwrap();
        std::fs::remove_dir_all(cluster.data_directory(1)).unwrap();
        std::fs::create_dir(cluster.data_directory(1)).unwrap();
        cluster.restart(1).unwrap();
        self.leader(region);
    }

    pub(super) fn remove(&mut self, region: u8, force: bool) {
        let regions = self.client(region % 3 + 1).regions();
        carry_out("removing a region", regions.remove(&region.to_string(), force));
        self.stop_replicator(region);
    }

    pub(super) fn add(&self, region: u8) {
        let (regions, new) =
            (self.client(region % 3 + 1).regions(), (region.to_string(), self.addresses(region)));
        carry_out("adding a region", regions.add(vec![new], None));
    }

    /// Checks that no node and no replicator has ended by itself.
    pub(super) fn check_up(&mut self) {
        for region in REGIONS {
            self.cluster(region).check_running().unwrap_or_else(|error| panic!("region {region}: {error:#}"));
            if self.replicators.get(&region).is_some_and(|(_, thread)| thread.is_finished()) {
                panic!("the exchange of region {region} has ended: {:?}", self.stop_replicator(region));
            }
        }
    }

    /// What each region says about itself; none if one does not answer.
    pub(super) fn states(&self) -> Option<Vec<State>> {
        let reports = block_on(self.client(1).regions().reports()).ok()?;
        assert_eq!(reports.len(), REGIONS.len(), "{reports:?}");
        reports.into_iter().map(|region| region.report.ok()?.state).collect()
    }

    /// What the regions hold, if each of their nodes holds the same and no tombstone is left.
    pub(super) fn settled(&self) -> Option<Held> {
        let held = scan(&self.client(1))?;
        let is_equal = |(region, cluster): (&u8, &Cluster)| {
            let nodes = (1..=cluster.quorums().replicas()).map(|node| cluster.client(node).unwrap());
            nodes.chain([self.client(*region)]).all(|client| scan(&client).as_ref() == Some(&held))
        };
        let is_tidy = self.states()?.iter().all(|state| state.tombstones == 0);
        (is_tidy && self.clusters.iter().all(is_equal)).then_some(held)
    }
}

fn carry_out(what: &str, change: impl Future<Output = Result<(), Error>>) {
    let too_late = async {
        Timer::after(WAIT_MAX).await;
        Err(Error::Deadline)
    };
    block_on(or(change, too_late)).unwrap_or_else(|error| panic!("{what}: {error}"));
}

fn scan(client: &Client) -> Option<Held> {
    let mut scan = client.scan(starting_with(PREFIX)).items_per_page(1000);
    let found = std::iter::from_fn(|| block_on(scan.next()));
    found.map(|entry| entry.ok().map(|found| (found.key.to_vec(), found.value.to_vec()))).collect()
}
