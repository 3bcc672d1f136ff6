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
