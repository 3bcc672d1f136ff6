//! Tests the limits with connections over loopback, and with a clock that only the test moves.

use std::io::Write;
use std::net::{TcpListener, TcpStream};

use quorate_protocol::limits::REQUEST_BYTES_MAX;
use smol::LocalExecutor;

use super::*;
use crate::serve::net::reactor::Reactor;
use crate::serve::net::stream::SharedBuffers;

struct Client {
    socket: TcpStream,
    receiver: Receiver,
    permit: Permit,
}

impl Client {
    fn connect(reactor: &Rc<Reactor>, guard: &Rc<Guard>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = Stream::new(reactor, listener.accept().unwrap().0.try_into().unwrap()).unwrap();
        let permit = guard.enter(Port::Clients, &Rc::new(stream), Time::ZERO);
        Self { socket, receiver: Receiver::new(SharedBuffers::new()), permit }
    }

    /// Sends 1,000 bytes of a frame that never ends, and lets the node receive them.
    fn send_part(&mut self, reactor: &Reactor, second: u64) {
        let (now, stream) = (Time::from_secs(second), &self.permit.connection.stream);
        self.socket.write_all(&(1_u32 << 20).to_le_bytes().repeat(250)).unwrap();
        let before = self.receiver.capacity();
        while self.receiver.capacity() == before {
            let receive = stream.receive(&mut self.receiver, REQUEST_BYTES_MAX, || now, |_, _| true);
            reactor.block_on(&LocalExecutor::new(), receive).unwrap().unwrap();
        }
        self.permit.count_memory(&self.receiver, now);
    }

    fn is_open(&self) -> bool {
        self.permit.guard.connections.borrow().contains_key(&self.permit.id())
    }
}

fn guard(connections_max: usize) -> (Rc<Reactor>, Rc<Guard>) {
    (Reactor::new(Duration::ZERO).unwrap(), Rc::new(Guard::new(connections_max)))
}

#[test]
fn the_deadline_of_a_client_runs_only_while_it_is_an_unauthenticated_client() {
    let (reactor, guard) = guard(4);
    let [unauthenticated, learned, removed] = [(); 3].map(|()| Client::connect(&reactor, &guard));
    removed.permit.mark_authenticated();
    guard.judge(learned.permit.id(), false, Time::ZERO);
    let later = 10 * HELLO_TIMEOUT;
    for now in [later, later + HELLO_TIMEOUT] {
        guard.judge(removed.permit.id(), true, now);
        guard.sweep(now);
    }
    assert_eq!([&unauthenticated, &learned, &removed].map(Client::is_open), [false, true, true]);
    guard.sweep(later + 2 * HELLO_TIMEOUT);
    assert_eq!([&learned, &removed].map(Client::is_open), [true, false]);
}

#[test]
fn an_unauthenticated_client_that_turns_out_to_be_a_user_gets_no_place_beyond_the_limit() {
    let (reactor, guard) = guard(1);
    let clients = [(); 2].map(|()| Client::connect(&reactor, &guard));
    clients.iter().for_each(|client| guard.judge(client.permit.id(), false, Time::ZERO));
    assert_eq!(clients.each_ref().map(|client| client.permit.is_unauthenticated()), [false, true]);
    assert_eq!([guard.has_room(false), guard.has_room(true)], [false, true]);
}

#[test]
fn the_unfinished_frame_that_has_been_silent_longest_makes_room() {
    let (reactor, guard) = guard(4);
    guard.unfinished_bytes_max.set(3500);
    let [idle, mut slow, mut silent, mut new] = [(); 4].map(|()| Client::connect(&reactor, &guard));
    [&idle, &slow, &silent, &new].iter().for_each(|client| client.permit.mark_authenticated());
    slow.send_part(&reactor, 1);
    silent.send_part(&reactor, 2);
    slow.send_part(&reactor, 3);
    assert!(silent.is_open());
    new.send_part(&reactor, 4);
    assert_eq!([&idle, &slow, &silent, &new].map(Client::is_open), [true, true, false, true]);
}

#[test]
fn unread_answers_of_unauthenticated_clients_share_one_limit() {
    let (reactor, guard) = guard(100);
    let clients = [1, 2, 3].map(|second| {
        let client = Client::connect(&reactor, &guard);
        client.permit.connection.stream.push(|out| out.resize(UNAUTHENTICATED_BYTES_MAX / 2, 0));
        client.permit.count_memory(&client.receiver, Time::from_secs(second));
        client
    });
    assert_eq!(clients.each_ref().map(Client::is_open), [false, true, true]);
}
