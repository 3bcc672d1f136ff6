//! Tests connections over loopback, with a clock that only the test moves.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use futures_lite::future;
use smol::LocalExecutor;

use super::*;

/// Bytes that a test sends at once.
const CHUNK_BYTES: usize = 1 << 20;

fn connected(reactor: &Rc<Reactor>) -> (TcpStream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let other = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (accepted, _) = listener.accept().unwrap();
    (other, Stream::new(reactor, accepted.try_into().unwrap()).unwrap())
}

#[test]
fn a_frame_that_is_left_for_later_has_no_deadline() {
    let reactor = Reactor::new(Duration::ZERO).unwrap();
    let (mut other, stream) = connected(&reactor);
    let mut frames = Vec::new();
    (1..=3).for_each(|number: u8| frames.extend(frame_of(number)));
    let unfinished = frame_of(4);
    frames.extend(&unfinished[..unfinished.len() - 1]);
    other.write_all(&frames).unwrap();

    let mut receiver = Receiver::new(SharedBuffers::new());
    let mut taken = Vec::new();
    let mut receive = |second, count: usize| {
        let now = || Time::from_secs(second);
        let take = |_, body: &[u8]| {
            taken.extend_from_slice(body);
            taken.len() < count
        };
        reactor
            .block_on(&LocalExecutor::new(), stream.receive(&mut receiver, 100, now, take))
            .unwrap()
            .unwrap();
        (taken.len(), stream.frame_began())
    };
    assert_eq!(receive(1, 1), (1, None), "the connection does not wait for the client");
    assert_eq!(receive(100, 2), (2, None));
    assert_eq!(receive(200, 9), (3, Some(Time::from_secs(200))), "the last frame is unfinished");
}

#[test]
fn an_unfinished_frame_has_no_deadline_while_its_node_waits_for_the_client_to_take_answers() {
    let reactor = Reactor::new(Duration::ZERO).unwrap();
    let (mut other, stream) = connected(&reactor);
    let frame = frame_of(1);
    other.write_all(&frame[..frame.len() - 1]).unwrap();
    let mut receiver = Receiver::new(SharedBuffers::new());
    let begin = stream.receive(&mut receiver, 100, || Time::from_secs(1), |_, _| true);
    reactor.block_on(&LocalExecutor::new(), begin).unwrap().unwrap();
    assert_eq!(stream.frame_began(), Some(Time::from_secs(1)));

    stream.push(|out| out.resize(32 * CHUNK_BYTES, 7));
    stream.flush(Time::ZERO);
    let bytes = stream.waiting() - 1;
    assert_eq!(smol::block_on(future::poll_once(stream.wait_for_output(bytes))), None);
    assert_eq!(stream.frame_began(), None, "the rest may have come long ago");

    let go_on = stream.receive(&mut receiver, 100, || Time::from_secs(100), |_, _| true);
    assert!(smol::block_on(future::poll_once(go_on)).is_none());
    assert_eq!(stream.frame_began(), Some(Time::from_secs(100)), "now it has to come");
}

#[cfg(feature = "tls")]
#[test]
fn connections_with_tls_share_their_buffers_and_each_gets_only_its_own_frames() {
    let (reactor, shared) = (Reactor::new(Duration::ZERO).unwrap(), SharedBuffers::new());
    let mut connections = [(); 2].map(|()| {
        let (other, stream) = connected(&reactor);
        let (client, node) = sessions();
        (other, client, stream.secured(Some(node.into())), Receiver::new(shared.clone()))
    });
    let mut records_of = |at: usize, plain: &[u8]| {
        let mut records = Vec::new();
        connections[at].1.send(plain, &mut records).unwrap();
        records
    };
    let frames = |numbers: [u8; 3]| numbers.map(frame_of).concat();
    let (first, second) = (records_of(0, &frames([1, 2, 3])), frames([4, 5, 6]));
    let (whole, last_byte) = second.split_at(second.len() - 1);
    let (whole, last_byte) = (records_of(1, whole), records_of(1, last_byte));

    // Sends `bytes` on a connection, and returns the frames that it then delivers, `count` at most.
    let mut deliver = |at: usize, bytes: &[u8], count: usize| {
        let (other, _, stream, receiver) = &mut connections[at];
        other.write_all(bytes).unwrap();
        let mut taken = Vec::new();
        let take = |_, body: &[u8]| {
            taken.extend_from_slice(body);
            taken.len() < count
        };
        let receive = stream.receive(receiver, 100, || Time::ZERO, take);
        reactor.block_on(&LocalExecutor::new(), receive).unwrap().unwrap();
        taken
    };
    assert_eq!(deliver(0, &first[..10], 9), [0; 0], "the record is unfinished");
    assert_eq!(deliver(1, &whole, 9), [4, 5], "the last frame is unfinished");
    assert_eq!(deliver(0, &first[10..], 1), [1]);
    assert_eq!(deliver(1, &last_byte, 9), [6]);
    assert_eq!(deliver(0, &[], 9), [2, 3], "these frames were left for later");
}

/// The two sides of a TLS connection after their handshake.
#[cfg(feature = "tls")]
fn sessions() -> (quorate_tls::Session, quorate_tls::Session) {
    use quorate_tls::{Identity, Owner, Tls};

    use crate::tools::certificates::{Authority, Validity, save};

    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("orders", Validity::days(1)).unwrap();
    save(&authority.issue(&Identity::Node(1), Validity::days(1)).unwrap(), directory.path()).unwrap();
    let tls = Tls::load(directory.path(), Owner::Node(1)).unwrap();
    let (mut client, mut node) = (tls.connect().unwrap(), tls.accept_client().unwrap());
    let pass = |from: &mut quorate_tls::Session, to: &mut quorate_tls::Session| {
        let mut records = Vec::new();
        from.send(&[], &mut records).unwrap();
        to.receive(&mut records, &mut Vec::new()).unwrap();
    };
    pass(&mut client, &mut node);
    pass(&mut node, &mut client);
    pass(&mut client, &mut node);
    (client, node)
}

fn frame_of(byte: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode(&byte, &mut bytes);
    bytes
}

#[test]
fn what_was_sent_takes_no_memory_although_there_is_always_more_to_send() {
    let reactor = Reactor::new(Duration::ZERO).unwrap();
    let (mut other, stream) = connected(&reactor);
    let mut chunk = vec![7; CHUNK_BYTES];
    let push = || stream.push(|out| out.resize(out.len() + CHUNK_BYTES, 7));
    (0..16).for_each(|_| push());
    stream.flush(Time::ZERO);
    for _ in 0..100 {
        assert!(stream.waiting() > 0);
        push();
        other.read_exact(&mut chunk).unwrap();
        stream.is_blocked.set(false); // The writer task does this when the socket takes data again.
        stream.flush(Time::ZERO);
    }
    let kept = stream.output.borrow().bytes.len();
    assert!(kept < 64 * CHUNK_BYTES, "{kept} bytes for {} that wait", stream.waiting());
}

#[test]
fn room_in_the_output_is_noticed_before_all_is_sent() {
    let reactor = Reactor::new(Duration::ZERO).unwrap();
    let (mut other, stream) = connected(&reactor);
    stream.push(|out| out.resize(32 * CHUNK_BYTES, 7));
    stream.flush(Time::ZERO);
    let bytes = stream.waiting() - 1;
    let mut room = std::pin::pin!(stream.wait_for_output(bytes));
    smol::block_on(async {
        assert_eq!(future::poll_once(&mut room).await, None);
        while stream.waiting() > bytes {
            other.read_exact(&mut vec![0; CHUNK_BYTES]).unwrap();
            stream.is_blocked.set(false);
            stream.flush(Time::ZERO);
        }
        assert!(stream.waiting() > 0);
        assert_eq!(future::poll_once(&mut room).await, Some(()));
    });
}
