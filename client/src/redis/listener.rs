//! Accepts the connections of the face.

use std::rc::Rc;

use async_io::Async;
use std::net::TcpListener;

use super::face::{Face, Peer};

pub(crate) async fn run(face: &Rc<Face>, listener: Async<TcpListener>) -> std::io::Result<()> {
    loop {
        let (stream, remote) = listener.accept().await?;
        stream.get_ref().set_nodelay(true)?;
        let peer = Peer { local: stream.get_ref().local_addr()?, remote, is_encrypted: false };
        face.executor.spawn(face.clone().serve(stream, peer)).detach();
    }
}
