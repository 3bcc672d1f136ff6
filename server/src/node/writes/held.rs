//! [`HeldWrite`]: a write that has to wait, and so outlives the buffer in which it was received.

use quorate_protocol::extension::Write;
use quorate_protocol::parse;
use quorate_protocol::request::WriteOptions;

use crate::node::requester::Requester;

#[derive(Debug)]
pub(crate) struct HeldWrite {
    pub(crate) requester: Requester,
    pub(crate) options: WriteOptions,
    /// The encoded [`Write`].
    pub(super) bytes: Box<[u8]>,
}

impl HeldWrite {
    pub(crate) fn new(requester: Requester, options: WriteOptions, write: &Write<'_>) -> Self {
        Self { requester, options, bytes: postcard::to_stdvec(write).expect("writes serialise").into() }
    }

    pub(crate) fn write(&self) -> Write<'_> {
        parse(&self.bytes).expect("this node has encoded it")
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }
}
