//! The limits of the models, and functions that create models with the usual ones.

use super::super::super::Role;
use super::*;

/// The maximum number of heartbeat rounds of one leader in a model whose messages arrive at once or never
/// ([`Network::Prompt`]), and whose configuration may change. While n changes, a leader that steps down may
/// resume its leadership again and again, each time in a new round. Without a limit, the search would not
/// end.
const RESUMED_ROUNDS_MAX: u64 = 6;

/// The limits of a model, or the numbers of events so far.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Counts {
    pub(super) terms: Term,
    pub(super) entries: u8,
    pub(super) crashes: u8,
    /// Disks that are replaced by empty ones.
    pub(super) wipes: u8,
    /// Earlier directories that come back.
    pub(super) returns: u8,
    /// Logs that are damaged.
    pub(super) damages: u8,
    /// Followers that take their leader for gone.
    pub(super) closings: u8,
    /// Linearizable reads at leaders.
    pub(super) reads: u8,
    /// Linearizable reads at followers and learners.
    pub(super) follower_reads: u8,
    /// Questions of such reads, and answers to them, that arrive twice.
    pub(super) repeats: u8,
    pub(super) heartbeats: u8,
    /// Hellos that a node accepts from a node to which it has a good link.
    pub(super) hellos: u8,
    /// Appends and answers that may arrive late, in a model whose other messages arrive at once or never
    /// ([`Network::Prompt`]).
    pub(super) delays: u8,
    /// Configurations that leaders append. All leaders together append at most this number.
    pub(super) changes: u8,
    /// Heartbeat rounds of one leader. If a follower's log does not match, the leader begins another round.
    pub(super) rounds: u64,
}

impl Counts {
    pub(super) fn count(&mut self, event: &Event) {
        match event {
            Event::Propose => self.entries += 1,
            Event::Crash { .. } => self.crashes += 1,
            Event::LoseLeader => self.closings += 1,
            Event::Read { .. } => self.reads += 1,
            Event::FollowerRead { .. } => self.follower_reads += 1,
            Event::Heartbeat => self.heartbeats += 1,
            Event::Wipe { .. } => self.wipes += 1,
            Event::Return { .. } => self.returns += 1,
            Event::Damage { .. } => self.damages += 1,
            Event::Configure { .. } => self.changes += 1,
            Event::Stand
            | Event::StepDown
            | Event::Receive { .. }
            | Event::Sync
            | Event::Reconnect { .. }
            | Event::Admit { .. }
            | Event::Settle => {}
        }
    }
}

/// A model with delayed messages.
pub(super) fn small(m: u8, n: u8, terms: Term, entries: u8) -> Small {
    Small {
        m,
        n,
        learners: 0,
        most: Counts { terms, entries, rounds: 4, ..Counts::default() },
        targets: [None; TARGETS_MAX],
        has_pre_votes: false,
        network: Network::InOrder,
        forgets: true,
        is_prepared: false,
        mutant: None,
        notes: false,
    }
}

/// A model with prompt messages.
pub(super) fn prompt(m: u8, n: u8, terms: Term, entries: u8) -> Small {
    let mut model = Small { network: Network::Prompt, ..small(m, n, terms, entries) };
    // If n replicas are too few for an election, a leader may step down and resume without end, each time in a
    // new round.
    let resumes = model.can_lose_office() && n < Quorums::new(m, n).unwrap().election_quorum();
    if !resumes {
        model.most.rounds = u64::MAX;
    }
    model
}

impl Small {
    pub(super) fn with_crashes(mut self, crashes: u8) -> Self {
        self.most.crashes = crashes;
        self
    }

    pub(super) fn with_wipes(mut self, wipes: u8) -> Self {
        self.most.wipes = wipes;
        self
    }

    pub(super) fn with_returns(mut self, returns: u8) -> Self {
        self.most.returns = returns;
        self
    }

    pub(super) fn with_damages(mut self, damages: u8) -> Self {
        self.most.damages = damages;
        self
    }

    pub(super) fn with_closings(mut self, closings: u8) -> Self {
        self.most.closings = closings;
        self
    }

    pub(super) fn with_delays(mut self, delays: u8) -> Self {
        self.most.delays = delays;
        self
    }

    pub(super) fn with_reads(mut self, reads: u8) -> Self {
        self.most.reads = reads;
        self
    }

    pub(super) fn with_follower_reads(mut self, reads: u8) -> Self {
        self.most.follower_reads = reads;
        self
    }

    pub(super) fn with_repeats(mut self, repeats: u8) -> Self {
        self.most.repeats = repeats;
        self
    }

    pub(super) fn with_learners(self, learners: u8) -> Self {
        Self { learners, ..self }
    }

    /// Whether reads may wait for heartbeat rounds.
    pub(super) fn has_reads(&self) -> bool {
        self.most.reads > 0 || self.most.follower_reads > 0
    }

    /// Whether the state is within the limits for terms and heartbeat rounds. A node could exceed the limit
    /// for terms, because a restarted node that needs no election begins a term by itself.
    pub(super) fn is_within(&self, state: &State) -> bool {
        let resumes = self.network == Network::Prompt && self.most.changes > 0;
        let rounds_max = if resumes { RESUMED_ROUNDS_MAX } else { self.most.rounds };
        let rounds = |node: &Node| match &node.replica.role {
            Role::Leader(leader) => leader.round,
            _ => 0,
        };
        let is_within = |node: &Node| node.replica.term() <= self.most.terms && rounds(node) <= rounds_max;
        state.nodes.iter().all(|node| is_within(node))
    }
}
