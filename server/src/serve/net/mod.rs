//! Sockets, and the bytes that pass through them. [`event_loop`](crate::serve::event_loop) interprets these bytes.
//!
//! - `address`: host names and their addresses.
//! - `port`: reserves ports for a cluster on this machine.
//! - `redial`: when a node dials another one, and when it replaces a silent connection.
//! - `tcp_info`: asks the kernel whether a connection is silent.
//! - `stream`: the bytes of one connection in both directions, with their limits.
//! - `reactor`: reports which sockets are ready.
//! - `guard`: limits connections in number, time and memory.
//! - `tls`: which connections are encrypted, with which certificates.
//!
//! # Bounds
//!
//! A connection only takes buffer memory for bytes that have arrived. Its first message, the hello, may have
//! [`limits::HELLO_BYTES_MAX`] bytes and must be complete within [`HELLO_TIMEOUT`]. Every later frame must
//! be complete within [`FRAME_TIMEOUT`]. If a client leaves more than [`OUTPUT_BYTES_SOFT`] of answers
//! unread, the node stops reading from it. If the other side takes none of the queued bytes for
//! [`OUTPUT_TIMEOUT`], the connection is closed. The event loop also bounds the unsent answers of all clients together.
//!
//! With TLS, its handshake must be complete within [`HELLO_TIMEOUT`], too. Until then, a connection may take
//! up to 64 KiB more memory.

pub(crate) mod address;
mod busy_poll;
pub(crate) mod guard;
pub(crate) mod port;
pub(crate) mod reactor;
pub(crate) mod redial;
pub(crate) mod stream;
mod tcp_info;
pub(crate) mod tls;

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use quorate_protocol::limits;
use socket2::{SockRef, TcpKeepalive};

/// Longest time from accepting a connection until its first message, the hello, is complete. A client that
/// remains [unauthenticated](guard) has no more time for its requests, either.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest time from the first byte of a frame to its last. The largest frame takes 18 s over a line of 1
/// Mbit/s.
pub(crate) const FRAME_TIMEOUT: Duration = Duration::from_secs(20);

/// If the other side takes none of the queued bytes for this long, the connection is closed.
pub(crate) const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Above this number of unsent bytes, the node stops reading from a client.
pub(crate) const OUTPUT_BYTES_SOFT: usize = 1 << 20;

/// Above this number of unsent bytes, a client gets no changes for its watches. Since watches stop at this
/// lower limit, they never keep the node from reading the client's requests.
pub(crate) const WATCH_OUTPUT_BYTES_MAX: usize = 256 << 10;

/// Above this number of unsent bytes, the connection to a replica is closed. A leader normally waits for an
/// acknowledgement long before that.
pub(crate) const LINK_BYTES_MAX: usize = 64 << 20;

/// Limit of unauthenticated connections at the clients' port. Fewer are allowed near the limit of authenticated
/// clients.
const UNAUTHENTICATED_MAX: usize = 512;

/// The number of unauthenticated connections that may connect although the connection limit is reached. Only the hello
/// shows whether a new client is an administrator, and a TLS client cannot read an earlier refusal.
const UNAUTHENTICATED_MIN: usize = 16;

/// Limit of unauthenticated connections at the replicas' port.
const REPLICA_UNAUTHENTICATED_MAX: usize = 64;

/// Limit of the memory for the requests and answers of all unauthenticated connections. There is room for the largest request,
/// so that its client learns why it is refused.
const UNAUTHENTICATED_BYTES_MAX: usize = 8 * limits::REQUEST_BYTES_MAX;

/// Limit of an unauthenticated connection's unanswered requests. They share the node's queues with those of users.
pub(crate) const UNAUTHENTICATED_IN_FLIGHT_MAX: u32 = 4;

/// The default limit of the memory for the unfinished frames of all clients that are authenticated.
pub(crate) const UNFINISHED_BYTES_MAX: usize = 256 << 20;

/// The number of extra connections that administrators may open beyond the connection limit.
const ADMINISTRATOR_CONNECTIONS: usize = 16;

/// Time after which Linux reports that the other side of a connection has vanished. Other systems may take
/// longer: while data waits to be sent, they decide themselves how often to send it again.
const SILENCE_MAX: Duration = Duration::from_secs(20);

const _: () = assert!(WATCH_OUTPUT_BYTES_MAX <= OUTPUT_BYTES_SOFT);
const _: () = assert!(OUTPUT_BYTES_SOFT < limits::RESPONSE_BYTES_MAX);

/// Sets the options of every connection: no delay for small packets, and detection of vanished peers.
fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE_MAX / 2).with_interval(SILENCE_MAX / 4))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_protocol::frame;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn linux_is_told_to_give_up_a_silent_connection_after_20_seconds() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        set_socket_options(&stream).unwrap();
        let socket = SockRef::from(&stream);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(20)));
        // An idle connection sends nothing that could remain unanswered, so the system has to ask.
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(10));
    }

    #[test]
    fn the_largest_frame_arrives_in_time_over_a_line_of_1_mbit_per_second() {
        // An entry with the largest request is the longest message that a replica sends.
        let bytes = (frame::HEADER_BYTES + limits::ENTRY_BYTES_MAX + 1024) as u64;
        // Ethernet, IP and TCP add 90 bytes to 1,448.
        let arrival = Duration::from_micros(8 * bytes * 1538 / 1448);
        assert!(arrival < FRAME_TIMEOUT, "{arrival:?}");
    }
}
