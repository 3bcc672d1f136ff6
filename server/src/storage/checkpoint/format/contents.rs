//! Checks that the blocks of a checkpoint fit together: their order, their sizes, and their keys.

use quorate_protocol::extension::{Item, WriteResult};
use quorate_protocol::{Configuration, Incarnation, Index, Member, NodeId, SessionId, Term, limits, parse};

use super::{
    BLOCK_BYTES, BlockProblem, Header, Kind, MEMBER_BYTES, PAYLOAD_BYTES_MAX, RESULT_BYTES,
    SESSION_HEADER_BYTES, TERM_BYTES, TERMS_PER_BLOCK, record_bytes, records, sessions, u64_at, version,
};
use crate::storage::store::Done;

/// A summary of the checkpoint's blocks that were written or read so far. The next block is checked against
/// this summary.
pub(in crate::storage::checkpoint) struct Contents {
    index: Index,
    term: Term,
    is_extended: bool,
    is_shard: bool,
    pub(in crate::storage::checkpoint) terms: Vec<(Index, Term)>,
    pub(in crate::storage::checkpoint) members: Vec<Member>,
    pub(in crate::storage::checkpoint) configuration: Option<Configuration>,
    pub(in crate::storage::checkpoint) sessions: u64,
    pub(in crate::storage::checkpoint) keys: u64,
    pub(in crate::storage::checkpoint) blocks: u64,
    last_session: SessionId,
    last_key: Vec<u8>,
    /// Whether a block of sessions was smaller than [`BLOCK_BYTES`]. Only the last block of sessions may be
    /// so small, so another block of sessions is then an error.
    sessions_ended: bool,
    /// Whether a block of records was smaller than [`BLOCK_BYTES`]. Only the last block of records may be so
    /// small, so another block of records is then an error.
    ended: bool,
}

impl Contents {
    pub(in crate::storage::checkpoint) fn new(header: &Header) -> Self {
        Self {
            index: header.index,
            term: header.term,
            is_extended: header.is_extended(),
            is_shard: header.is_shard(),
            terms: Vec::new(),
            members: Vec::new(),
            configuration: None,
            sessions: 0,
            keys: 0,
            blocks: 0,
            last_session: 0,
            last_key: Vec::new(),
            sessions_ended: false,
            ended: false,
        }
    }

    /// Checks the next block against this summary, and adds the block to the summary.
    pub(in crate::storage::checkpoint) fn take(
        &mut self,
        kind: Kind,
        payload: &[u8],
    ) -> Result<(), BlockProblem> {
        match kind {
            Kind::Terms => self.take_terms(payload)?,
            Kind::Members => self.take_members(payload)?,
            Kind::Configuration => self.take_configuration(payload)?,
            Kind::Sessions => self.take_sessions(payload)?,
            Kind::Records => self.take_records(payload)?,
        }
        self.blocks += 1;
        Ok(())
    }

    /// Checks that the list of terms ends with the term in the checkpoint's header. This must hold before the
    /// first block of another kind, and at the end of the file.
    pub(in crate::storage::checkpoint) fn check_terms(&self) -> Result<(), BlockProblem> {
        let leads = self.terms.last().is_some_and(|(first, term)| *first <= self.index && *term == self.term);
        if leads { Ok(()) } else { Err(BlockProblem::Terms) }
    }

    /// Checks at the end of a checkpoint file that it has a configuration if and only if its header says so.
    pub(in crate::storage::checkpoint) fn check_version(&self, header: &Header) -> Result<(), BlockProblem> {
        let is_right =
            header.version == version(self.is_shard, self.is_extended, self.configuration.is_some());
        if is_right { Ok(()) } else { Err(BlockProblem::Configuration) }
    }

    fn take_terms(&mut self, payload: &[u8]) -> Result<(), BlockProblem> {
        let full = self.terms.len().is_multiple_of(TERMS_PER_BLOCK);
        let length = 1..=TERMS_PER_BLOCK * TERM_BYTES;
        if !length.contains(&payload.len()) || !payload.len().is_multiple_of(TERM_BYTES) {
            return Err(BlockProblem::Length(payload.len()));
        }
        for pair in payload.as_chunks::<TERM_BYTES>().0 {
            let (first, term) = (u64_at(pair, 0), u64_at(pair, 8));
            let (first_before, term_before) = self.terms.last().copied().unwrap_or((0, 0));
            if first <= first_before || term <= term_before {
                return Err(BlockProblem::Terms);
            }
            self.terms.push((first, term));
        }
        let is_first = self.keys == 0 && self.sessions == 0 && self.members.is_empty();
        if full && is_first { Ok(()) } else { Err(BlockProblem::Terms) }
    }

    fn take_members(&mut self, payload: &[u8]) -> Result<(), BlockProblem> {
        self.check_terms()?;
        if payload.is_empty() || !payload.len().is_multiple_of(MEMBER_BYTES) {
            return Err(BlockProblem::Length(payload.len()));
        }
        if self.keys > 0 || self.sessions > 0 || !self.members.is_empty() {
            return Err(BlockProblem::Members);
        }
        for member in payload.as_chunks::<MEMBER_BYTES>().0 {
            let node = NodeId::try_from(member[0]).map_err(|_| BlockProblem::Members)?;
            if self.members.last().is_some_and(|last| last.node >= node) {
                return Err(BlockProblem::Members);
            }
            self.members.push(Member { node, incarnation: Incarnation(u64_at(member, 1)) });
        }
        Ok(())
    }

    fn take_configuration(&mut self, payload: &[u8]) -> Result<(), BlockProblem> {
        let configuration: Configuration = parse(payload).map_err(|_| BlockProblem::Configuration)?;
        let member = |(node, incarnation)| Member { node, incarnation };
        let has_same_voters = configuration.voters().map(member).eq(self.members.iter().copied());
        let is_next = self.keys == 0 && self.sessions == 0 && self.configuration.is_none();
        if !is_next || !has_same_voters {
            return Err(BlockProblem::Configuration);
        }
        self.configuration = Some(configuration);
        Ok(())
    }

    fn take_sessions(&mut self, payload: &[u8]) -> Result<(), BlockProblem> {
        self.check_terms()?;
        if payload.is_empty() || payload.len() > PAYLOAD_BYTES_MAX {
            return Err(BlockProblem::Length(payload.len()));
        }
        if self.keys > 0 {
            return Err(BlockProblem::Sessions);
        }
        if self.sessions_ended {
            return Err(BlockProblem::Boundary);
        }
        let (mut last_start, mut end) = (0, 0);
        for session in sessions(payload) {
            let (id, session) = session?;
            if session.last_used > self.index || !session.results().all(|done| self.can_store_result(done)) {
                return Err(BlockProblem::Session);
            }
            if id <= self.last_session || self.sessions == limits::SESSIONS_MAX as u64 {
                return Err(BlockProblem::Sessions);
            }
            self.last_session = id;
            self.sessions += 1;
            last_start = end;
            end += SESSION_HEADER_BYTES + session.results().len() * RESULT_BYTES;
        }
        if last_start >= BLOCK_BYTES {
            return Err(BlockProblem::Boundary);
        }
        self.sessions_ended = payload.len() < BLOCK_BYTES;
        Ok(())
    }

    /// Whether a checkpoint of this version can have a result.
    fn can_store_result(&self, done: &Done) -> bool {
        match done.result {
            _ if self.is_shard => true,
            WriteResult::Moved => false,
            WriteResult::ConditionFailed { revision, .. } => revision < Some(done.index),
            result => self.is_extended || result.released().is_some(),
        }
    }

    fn take_records(&mut self, payload: &[u8]) -> Result<(), BlockProblem> {
        if self.keys == 0 {
            self.check_terms()?;
        }
        if payload.is_empty() || payload.len() > PAYLOAD_BYTES_MAX {
            return Err(BlockProblem::Length(payload.len()));
        }
        if self.ended {
            return Err(BlockProblem::Boundary);
        }
        let mut last_key = self.last_key.as_slice();
        let mut last_start = 0;
        let mut end = 0;
        for item in records(payload) {
            let item @ Item { key, record } = item?;
            let revision_max = if self.is_shard { Index::MAX >> 1 } else { self.index };
            if !(1..=revision_max).contains(&record.revision) || !(self.is_extended || record.is_plain()) {
                return Err(BlockProblem::Record);
            }
            // `last_key` is empty before the first record. No valid key is empty, so the first key is always
            // greater.
            if key <= last_key {
                return Err(BlockProblem::Order);
            }
            last_key = key;
            last_start = end;
            end += record_bytes(&item);
            self.keys += 1;
        }
        if last_start >= BLOCK_BYTES {
            return Err(BlockProblem::Boundary);
        }
        self.last_key = last_key.to_vec();
        self.ended = payload.len() < BLOCK_BYTES;
        Ok(())
    }
}
