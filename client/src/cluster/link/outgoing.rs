//! [`Outgoing`]: makes a request of an operation, once the link has given it an id and a deadline.

use quorate_protocol::request::Operation;
use quorate_protocol::{extension, frame, region, shard};

/// The class of a request, which decides what the request waits for when the link is congested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Write,
    Read,
    /// The renewal of a lock, and a ping, wait neither for a window nor for a slot.
    Urgent,
    /// Other requests are few, and need only a slot.
    Other,
}

/// An operation that a link can send.
pub(crate) trait Outgoing {
    /// Appends the request for this operation to `out`, as one frame.
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>);

    /// The name of the operation in traces.
    #[cfg_attr(not(feature = "tracing"), allow(dead_code))]
    fn name(&self) -> &'static str;

    fn traffic(&self) -> Traffic;

    /// The size of the keys and values for whose upload bulk work allows time. A region reports the upload of a parcel
    /// as progress, so that needs none.
    fn data_bytes(&self) -> usize {
        0
    }

    /// Whether this is a write that the server answers only when a given number of replicas hold it.
    fn waits_for_copies(&self) -> bool {
        false
    }
}

impl Outgoing for Operation<'_> {
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        // These are the fields of a `Request`, which has the same bytes, but would have to own the operation.
        frame::encode(&(id, deadline_ms, self), out);
    }

    fn traffic(&self) -> Traffic {
        match self {
            Self::Get { .. } | Self::Scan { .. } => Traffic::Read,
            Self::Write { .. } => Traffic::Write,
            _ => Traffic::Other,
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Get { .. } => "get",
            Self::Scan { .. } => "scan",
            Self::Write { .. } => "write",
            Self::Watch { .. } | Self::Cancel { .. } => "watch",
            Self::OpenSession | Self::CloseSession { .. } => "session",
            Self::Ping => "ping",
            Self::Status { .. } | Self::Members | Self::Warnings => "status",
            Self::Admit { .. } | Self::HandOver { .. } | Self::Configure(_) => "configure",
        }
    }
}

impl Outgoing for extension::Operation<'_> {
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        encode_extension(self.clone(), id, deadline_ms, out);
    }

    fn data_bytes(&self) -> usize {
        match self {
            Self::Shard(shard::Request::Step(shard::Step::Load(page))) => page.bytes.len(),
            _ => 0,
        }
    }

    fn traffic(&self) -> Traffic {
        match self {
            Self::GetMany { .. } | Self::Scan { .. } | Self::ScanSlots { .. } => Traffic::Read,
            Self::Write { .. } => Traffic::Write,
            Self::Staleness => Traffic::Urgent,
            Self::Region(request) => match **request {
                region::Request::Get(_) => Traffic::Read,
                region::Request::Step(region::Step::Put(_)) => Traffic::Write,
                _ => Traffic::Other,
            },
            _ => Traffic::Other,
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::GetMany { .. } => "get",
            Self::Scan { .. } | Self::ScanSlots { .. } => "scan",
            Self::Write { .. } => "write",
            Self::Watch { .. } | Self::WatchShard { .. } => "watch",
            Self::Shard(_) => "shards",
            Self::Region(_) => "regions",
            Self::HandOver { .. } => "configure",
            _ => "status",
        }
    }
}

/// Like [`Outgoing::encode`], for a caller that has no further use for the operation.
pub(crate) fn encode_extension(
    operation: extension::Operation<'_>,
    id: u64,
    deadline_ms: u32,
    out: &mut Vec<u8>,
) {
    let mut request = extension::Request::new(operation);
    request.id = id;
    request.deadline_ms = deadline_ms;
    frame::encode(&request, out);
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::Consistency;

    use super::*;

    #[test]
    fn an_extension_has_the_window_and_the_name_of_its_plain_form() {
        let consistency = Consistency::Local;
        let get_many =
            extension::Operation::GetMany { consistency, keys: extension::Keys(vec![b"a"]), values: true };
        for (extended, plain) in [
            (get_many, Operation::Get { consistency, key: b"a" }),
            (extension::Operation::HandOver { to: None }, Operation::HandOver { to: None }),
        ] {
            assert!(extended.traffic() == plain.traffic());
            assert_eq!(extended.name(), plain.name());
        }
    }
}
