//! Calls of the client library over a loopback connection, one at a time.
//!
//! Only the polls of the calls and of the client's driver count. The server runs on the same thread, so that each call
//! takes the same polls.

use std::cell::Cell;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_client::Client;
use quorate_protocol::handshake::{Limits, Reply, Welcome};
use quorate_protocol::request::{Operation, Request, Token};
use quorate_protocol::response::{Outcome, Receipt, Response, Versioned, WriteResult};
use quorate_protocol::{ClusterId, Durability, NodeId, VERSION, frame, limits, parse};
use smol::future::poll_fn;
use smol::io::{AsyncReadExt, AsyncWriteExt};
use smol::{Async, LocalExecutor};

use crate::OPERATIONS;

const KEY: &[u8] = &[b'k'; 16];
const VALUE: &[u8] = &[b'v'; 100];

pub(crate) fn set() {
    repeat(async |client| _ = client.set(KEY, VALUE).await.unwrap());
}

pub(crate) fn get() {
    repeat(async |client| _ = client.get(KEY).await.unwrap());
}

/// Makes [`OPERATIONS`] calls to warm up, and as many while callgrind counts.
fn repeat(call: impl AsyncFn(&Client)) {
    let listener = Async::<TcpListener>::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let builder = Client::builder().servers([listener.get_ref().local_addr().unwrap().to_string()]);
    let timeout = Duration::from_secs(60);
    let (client, driver) = builder.deadline(timeout).connect_timeout(timeout).build().unwrap();
    let is_warm = Cell::new(false);
    let calls = async || {
        for _ in 0..OPERATIONS {
            call(&client).await;
        }
    };
    let executor = LocalExecutor::new();
    let _server = executor.spawn(serve(listener));
    let _driver = executor.spawn(count_if(&is_warm, driver));
    smol::block_on(executor.run(calls()));
    is_warm.set(true);
    smol::block_on(executor.run(executor.spawn(count_if(&is_warm, calls()))));
}

async fn count_if(is_warm: &Cell<bool>, task: impl Future<Output = ()>) {
    let mut task = pin!(task);
    poll_fn(|cx| if is_warm.get() { counted_poll(task.as_mut(), cx) } else { task.as_mut().poll(cx) }).await;
}

/// The part that callgrind counts. It finds this function by its name.
#[inline(never)]
fn counted_poll(task: Pin<&mut dyn Future<Output = ()>>, cx: &mut Context<'_>) -> Poll<()> {
    task.poll(cx)
}

async fn serve(listener: Async<TcpListener>) {
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.get_ref().set_nodelay(true).unwrap();
    let mut output = Vec::new();
    let _hello = next_frame(&mut stream).await;
    frame::encode(&Reply::Welcome(welcome()), &mut output);
    loop {
        stream.write_all(&output).await.unwrap();
        output.clear();
        // The client's request for the map of shards is an extension, and needs no answer.
        if let Ok(Request { id, operation, .. }) = parse(&next_frame(&mut stream).await) {
            frame::encode(&Response { id, outcome: outcome_of(&operation) }, &mut output);
        }
    }
}

/// Returns the body of the next frame.
async fn next_frame(stream: &mut Async<TcpStream>) -> Vec<u8> {
    // This lets the reactor begin a new round. An answer within the old round would cost the client another poll.
    stream.readable().await.unwrap();
    let mut header = [0; frame::HEADER_BYTES];
    stream.read_exact(&mut header).await.unwrap();
    let mut body = vec![0; u32::from_le_bytes(*header.first_chunk().unwrap()) as usize];
    stream.read_exact(&mut body).await.unwrap();
    body
}

fn welcome() -> Welcome {
    Welcome {
        version: VERSION,
        node: NodeId::MAX,
        cluster: "lone".into(),
        cluster_id: Some(ClusterId([1; 16])),
        leader: None,
        nodes: Vec::new(),
        limits: Limits {
            key_bytes_max: limits::KEY_BYTES_MAX as u32,
            value_bytes_max: limits::VALUE_BYTES_MAX as u32,
            request_bytes_max: limits::REQUEST_BYTES_MAX as u32,
            in_flight_max: 1024,
        },
        replica: None,
    }
}

fn outcome_of(operation: &Operation<'_>) -> Outcome<'static> {
    let token = Token { term: 1, index: 1000 };
    let receipt = Receipt {
        term: token.term,
        index: token.index,
        holders: [NodeId::MAX].into_iter().collect(),
        durability: Durability::Fsync,
        survives_failover: true,
        survivable_losses: 0,
    };
    match operation {
        Operation::Ping => Outcome::Pong,
        Operation::Get { .. } => {
            Outcome::Value { token, value: Some(Versioned { revision: token.index, value: VALUE }) }
        }
        _ => Outcome::Written { receipt, result: WriteResult::Applied { existed: 0 } },
    }
}
