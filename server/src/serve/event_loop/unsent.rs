//! Bounds the memory of the answers that the sockets of all clients have not taken yet.
//!
//! Above the limit, large answers to reads and watches wait in the node, where they are not copied yet. Small ones go
//! on. Clients that have stalled are disconnected, as they would otherwise keep the memory from those that read.
//!
//! The memory is counted at the end of an iteration, so it can exceed the limit by the answers of one iteration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::replica::Time;
use crate::serve::net::stream::Stream;

/// Above the limit, a client gets only answers below this size, and only while it has fewer unsent bytes.
pub(super) const SMALL_ANSWER_BYTES: usize = 16 << 10;

/// After an answer, a client keeps its empty buffer only if that is within its equal share of this memory.
pub(super) const IDLE_BYTES: usize = 8 << 20;

/// A client has stalled if its socket has stayed full for this long. That outlasts two retransmissions by TCP.
const STALL_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct UnsentAnswers {
    /// The connections whose sockets are full, by their place in memory. Usually there is none.
    blocked: BTreeMap<*const Stream, Weak<Stream>>,
    is_above_limit: bool,
}

impl UnsentAnswers {
    /// Notes a connection that was just flushed.
    #[inline]
    pub(super) fn note(&mut self, stream: &Rc<Stream>) {
        if stream.output_moved().is_some() {
            self.blocked.insert(Rc::as_ptr(stream), Rc::downgrade(stream));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocked.is_empty()
    }

    pub(super) fn is_above_limit(&self) -> bool {
        self.is_above_limit
    }

    /// Counts the memory. While it exceeds `bytes_max`, closes the connection that has stalled longest. Returns the
    /// addresses of the closed connections.
    pub(super) fn enforce(&mut self, bytes_max: usize, now: Time) -> Vec<SocketAddr> {
        let mut bytes = 0;
        let mut stalled = Vec::new();
        self.blocked.retain(|_, stream| {
            let Some(stream) = stream.upgrade() else { return false };
            let Some(moved) = stream.output_moved() else {
                stream.trim(0);
                return false;
            };
            bytes += stream.capacity();
            if now > moved + STALL_TIME {
                stalled.push(stream);
            }
            true
        });
        let mut closed = Vec::new();
        while bytes > bytes_max
            && let Some(longest) = (0..stalled.len()).min_by_key(|at| stalled[*at].output_moved())
        {
            let stream = stalled.swap_remove(longest);
            bytes -= stream.capacity();
            stream.close();
            self.blocked.remove(&Rc::as_ptr(&stream));
            closed.push(stream.remote);
        }
        self.is_above_limit = bytes > bytes_max;
        closed
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use socket2::SockRef;

    use super::*;
    use crate::serve::net::reactor::Reactor;

    const ANSWER_BYTES: usize = 4 << 20;

    /// Three clients that have last taken a part of their answers after 0, 1 and 2 ms.
    fn blocked_clients() -> (UnsentAnswers, [(TcpStream, Rc<Stream>); 3]) {
        let reactor = Reactor::new(Duration::ZERO).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut unsent = UnsentAnswers::default();
        let clients = [0, 1, 2].map(|ms| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (accepted, _) = listener.accept().unwrap();
            SockRef::from(&accepted).set_send_buffer_size(4096).unwrap();
            let stream = Rc::new(Stream::new(&reactor, accepted.try_into().unwrap()).unwrap());
            stream.push(|out| *out = vec![0; ANSWER_BYTES]);
            stream.flush(Time::from_millis(ms));
            unsent.note(&stream);
            (client, stream)
        });
        (unsent, clients)
    }

    #[test]
    fn stalled_clients_are_closed_only_as_far_as_the_limit_demands_and_the_longest_stalled_first() {
        let (mut unsent, clients) = blocked_clients();
        assert_eq!(unsent.enforce(3 * ANSWER_BYTES, 9 * STALL_TIME), []);
        assert!(!unsent.is_above_limit());
        assert_eq!(unsent.enforce(2 * ANSWER_BYTES, 9 * STALL_TIME), [clients[0].1.remote]);
        assert!(!unsent.is_above_limit());
    }

    #[test]
    fn clients_that_read_stay_connected_above_the_limit_and_count_until_they_are_gone() {
        let (mut unsent, clients) = blocked_clients();
        assert_eq!(unsent.enforce(0, STALL_TIME), []);
        assert!(unsent.is_above_limit());
        drop(clients);
        assert_eq!(unsent.enforce(0, STALL_TIME), []);
        assert!(unsent.is_empty() && !unsent.is_above_limit());
    }
}
