//! What the kernel knows about the acknowledgements of a connection.
//!
//! That needs `unsafe`, as neither `socket2` nor `rustix` reads `TCP_INFO`. The safe option `TCP_USER_TIMEOUT` is no
//! substitute. It also closes a connection whose receiver is paused, once its buffer is full.

use std::os::fd::AsFd;
use std::time::Duration;

/// A single timeout is usual on a full link.
#[cfg(target_os = "linux")]
const TIMEOUTS_MIN: u8 = 2;

/// For how long the other machine has acknowledged nothing, although TCP has asked repeatedly. It is zero for an idle
/// connection, and for a paused receiver, whose kernel still answers.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "see the module's documentation")]
pub(super) fn unacknowledged_for(socket: &impl AsFd) -> Duration {
    use std::os::fd::AsRawFd;

    let descriptor = socket.as_fd().as_raw_fd();
    let mut bytes = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: The struct has only integers, so any bits are valid, and the kernel writes at most `bytes` of them. If
    // the call fails, they stay zero.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        libc::getsockopt(descriptor, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &mut bytes);
        info
    };
    // TCP sends probes in place of data if the receiver's window is closed, or if this machine has dropped the data.
    if info.tcpi_retransmits.max(info.tcpi_probes) < TIMEOUTS_MIN {
        return Duration::ZERO;
    }
    Duration::from_millis(info.tcpi_last_ack_recv.into())
}

/// Other systems have other interfaces. A silent connection there waits for TCP's next retransmission.
#[cfg(not(target_os = "linux"))]
pub(super) fn unacknowledged_for(_: &impl AsFd) -> Duration {
    Duration::ZERO
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::thread::sleep;

    use socket2::{SockFilter, SockRef};

    use super::*;
    use crate::serve::net::redial::SILENCE_MIN;

    const LOOK_INTERVAL: Duration = Duration::from_millis(20);

    fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (sender, listener.accept().unwrap().0)
    }

    fn wait_until(what: &str, holds: impl Fn() -> bool) {
        assert!((0..3000).inspect(|_| sleep(LOOK_INTERVAL)).any(|_| holds()), "never happens: {what}");
    }

    #[test]
    #[ignore = "root: a filter on a TCP socket needs CAP_NET_ADMIN"]
    fn a_connection_is_silent_while_its_packets_are_dropped() {
        let (mut sender, receiver) = connected();
        let keep_no_byte = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
        SockRef::from(&receiver).attach_filter(&[keep_no_byte]).unwrap();
        assert_eq!(unacknowledged_for(&sender), Duration::ZERO);

        sender.write_all(b"lost").unwrap();
        wait_until("a silence", || unacknowledged_for(&sender) > Duration::ZERO);
        SockRef::from(&receiver).detach_filter().unwrap();
        wait_until("the end of the silence", || unacknowledged_for(&sender) == Duration::ZERO);
    }

    #[test]
    #[ignore = "slow: waits until TCP probes less often than a silence lasts"]
    fn a_connection_to_a_paused_receiver_is_not_silent() {
        let (mut sender, _receiver) = connected();
        sender.set_nonblocking(true).unwrap();
        for _ in 0..6 * SILENCE_MIN.as_millis() / LOOK_INTERVAL.as_millis() {
            while sender.write(&[0; 1 << 16]).is_ok() {}
            assert!(unacknowledged_for(&sender) < SILENCE_MIN);
            sleep(LOOK_INTERVAL);
        }
    }
}
