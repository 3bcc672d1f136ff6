//! The only node of a cluster, without sockets and threads. Its log is durable at once.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::extension;
use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::request::{Operation, Request, SessionSequence};
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::{Incarnation, Index, Leadership, NodeId, Quorums, Term};
use quorate_server::disk::{Disk, RealDisk};
use quorate_server::node::{self, ClientId, Effects, Event, Node, TransferCommand};
use quorate_server::replica::{HardState, Membership, ReadFor, Time};
use quorate_server::storage::checkpoint::{Block, BlockPace, CheckpointHeader};
use quorate_server::storage::directory::{DirectoryError, Identity};
use quorate_server::storage::log::{Durable, LogCommand, LogEvent, LogSettings};
use quorate_server::storage::store::Store;
use quorate_server::{DirectorySettings, NodeSettings};
use tempfile::TempDir;

pub(crate) struct LoneNode {
    node: Node,
    world: World,
}

#[derive(Default)]
struct World {
    appended: Option<Durable>,
    written: u64,
}

impl LoneNode {
    pub(crate) fn start() -> Self {
        let (directory, id) = (TempDir::new().unwrap(), NodeId::try_from(1).unwrap());
        let settings = NodeSettings::new([id].into_iter().collect());
        let mut identity = DirectorySettings::new("lone", id, Quorums::new(1, 1).unwrap());
        identity.leadership = Leadership::Configured(id);
        let (disk, log): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), LogSettings::default());
        let opened = node::open(&disk, directory.path(), &identity, Incarnation(1), log, &settings, None);
        let node = Node::new(settings, opened.unwrap().state, Arc::default());
        let mut lone = Self { node, world: World::default() };
        lone.node.handle(Time::ZERO, Event::Tick, &mut lone.world);
        lone.finish();
        lone
    }

    /// Opens a session for this write.
    pub(crate) fn open_session(&mut self, request: &mut Request<'_>) {
        self.write(&mut Request { operation: Operation::OpenSession, ..*request }, 1);
        let Operation::Write { options, .. } = &mut request.operation else { panic!("it is no write") };
        let session = 2; // Its entry follows the first one of the leader.
        options.session = Some(SessionSequence { session, sequence: 0, lowest_open: 1 });
    }

    /// Takes this many writes in one iteration, and answers them.
    pub(crate) fn write(&mut self, request: &mut Request<'_>, count: u64) {
        for open in 0..count {
            if let Operation::Write { options, .. } = &mut request.operation
                && let Some(at) = &mut options.session
            {
                (at.sequence, at.lowest_open) = (at.sequence + 1, at.sequence + 1 - open);
            }
            let event = Event::Request { client: 1, request: black_box(&*request).clone().into() };
            self.node.handle(Time::ZERO, event, &mut self.world);
        }
        self.finish();
        assert_eq!(std::mem::take(&mut self.world.written), count);
    }

    fn finish(&mut self) {
        self.node.finish_iteration(Time::ZERO, &mut self.world).unwrap();
        while let Some(durable) = self.world.appended.take() {
            self.node.handle(Time::ZERO, Event::Log(LogEvent::Durable(durable)), &mut self.world);
            self.node.finish_iteration(Time::ZERO, &mut self.world).unwrap();
        }
    }
}

type Stored = Result<(), DirectoryError>;

#[rustfmt::skip]
impl Effects for World {
    fn respond(&mut self, _: ClientId, response: &Response<'_>) {
        self.written += u64::from(matches!(black_box(response).outcome, Outcome::Written { .. }));
    }

    fn log(&mut self, command: LogCommand) {
        if let LogCommand::Append { generation, last: index, .. } = command {
            let (disk, sync) = (Duration::ZERO, Duration::ZERO);
            self.appended = Some(Durable { generation, index, disk, sync, entries: 1, bytes: 1 });
        }
    }

    fn send(&mut self, _: NodeId, _: &PeerMessage<'_>, _: Option<&Postscript>) {}
    fn respond_extension(&mut self, _: ClientId, _: &extension::Response<'_>) {}

    fn wall_clock(&self) -> extension::Timestamp {
        0
    }

    fn has_room(&self, _: ClientId) -> bool { true }
    fn read_log(&mut self, _: ReadFor, _: Index, _: Index, _: usize) {}
    fn transfer(&mut self, _: TransferCommand) {}
    fn discard(&mut self, _: Store) {}
    fn store_hard_state(&mut self, _: HardState) -> Stored { Ok(()) }
    fn store_led(&mut self, _: HardState) -> Stored { Ok(()) }
    fn store_held(&mut self, _: Option<(Term, Index)>) -> Stored { Ok(()) }
    fn store_members(&mut self, _: &Membership) -> Stored { Ok(()) }
    fn store_identity(&mut self, _: &Identity) -> Stored { Ok(()) }
    fn begin_checkpoint(&mut self, _: CheckpointHeader) {}
    fn checkpoint_block(&mut self, _: Block, _: BlockPace, _: bool) {}
}
