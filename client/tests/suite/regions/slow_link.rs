//! Pages that take long to arrive.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_protocol::handshake::{Hello, Role};
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::{extension, frame, region};

use crate::programs::wait_for;

#[test]
fn a_replicator_is_told_that_its_request_is_still_arriving() {
    let ([cluster, _other], _) = super::regions();
    let mut stream = TcpStream::connect(&cluster.addresses()[0]).unwrap();
    let [mut start, mut long, mut progress, mut received] = [(); 4].map(|()| Vec::new());
    Hello { cluster: "", authentication: &[], role: Role::Client }.encode(&mut start);
    frame::encode(
        &extension::Request::new(extension::Operation::Region(region::Request::Time.into())),
        &mut start,
    );
    frame::encode(&vec![0_u8; 1 << 20], &mut long);
    frame::encode(&Response { id: 0, outcome: Outcome::Pong }, &mut progress);
    stream.write_all(&start).unwrap();
    stream.set_nonblocking(true).unwrap();
    let mut pieces = long.chunks(16);
    wait_for("a pong comes", || {
        stream.write_all(pieces.next().unwrap()).unwrap();
        _ = stream.read_to_end(&mut received);
        received.ends_with(&progress).then_some(())
    });
}
