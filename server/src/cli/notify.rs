//! Tells systemd that this replica has started, if its unit has `Type=notify`. So `systemctl start` waits
//! until the data is recovered, and fails if a setting is wrong.

use std::ffi::OsStr;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use std::{env, io};

/// systemd names its socket in this variable.
pub(super) const SOCKET: &str = "NOTIFY_SOCKET";

/// The longest time to wait for room in the socket. It is short, because the event loop stands still
/// meanwhile.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Whether systemd waits for the report of the start.
pub(super) fn is_awaited() -> bool {
    env::var_os(SOCKET).is_some_and(|socket| !socket.is_empty())
}

/// Reports the start. Does nothing if the process was not started by systemd.
pub(super) fn started() {
    let Some(socket) = env::var_os(SOCKET).filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, b"READY=1") {
        tracing::warn!("cannot tell systemd that this node has started, so systemd may stop it: {error}");
    }
}

fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(TIMEOUT))?;
    // A leading `@` stands for Linux's abstract namespace: see sd_notify(3).
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::{linux::net::SocketAddrExt, unix::net::SocketAddr};
        return sender.send_to_addr(message, &SocketAddr::from_abstract_name(name)?).map(drop);
    }
    sender.send_to(message, socket).map(drop)
}
