//! A connection to a Redis primary, shared by several concurrent callers.
//!
//! If replicas must confirm writes, the client sends the command WAIT (and WAITAOF) after the writes. Redis
//! then handles no other command of this connection until the replicas have answered. So the client collects
//! new commands meanwhile, and sends them together afterwards. One confirmation then covers all their writes.
//!
//! A lost connection is not opened again. Calls that wait for an answer then fail with an unknown outcome,
//! and later calls are refused.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_lite::future::yield_now;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use quorate_client::load::CallError;
use quorate_client::redis::resp::{self, Answers, Reply};
use smol::channel::{self, Receiver, Sender};
use smol::{LocalExecutor, Task};

use super::{Confirmation, Primary, REPLY_BYTES_MAX};
use crate::systems::peers::calls::{refused, timed_out, unknown};
use crate::systems::peers::deadline::Deadlines;
use crate::systems::peers::stream::Stream;

/// Initial size of the buffer for replies. It grows if a reply is longer.
const BUFFER_BYTES: usize = 64 << 10;

/// Highest number of unanswered calls on one connection, including those whose deadline has passed. Further
/// calls are refused.
const UNANSWERED_MAX: usize = 1 << 17;

/// The reason that is given for dropping a connection if a reply is malformed or does not fit its command.
const UNKNOWN_REPLY: &str = "the server sent a reply that this harness does not know: install another \
                             release of the server, as this one may be too new";

/// A connection to the primary.
pub(in crate::systems::peers) struct Connection {
    shared: Rc<Shared>,
    deadlines: Deadlines,
    /// The tasks that send and receive. They end with the connection.
    _sender: Task<()>,
    _receiver: Task<()>,
}

struct Shared {
    confirmation: Confirmation,
    deadline: Duration,
    /// Wakes the sending task. A message in this channel means that there may be commands to send.
    wake: Sender<()>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// Commands that have not been sent yet.
    outgoing: Vec<u8>,
    /// Whether `outgoing` contains a write.
    outgoing_writes: bool,
    /// What to do with the next replies, in their order. This includes replies to commands that have not been
    /// sent yet.
    expected: VecDeque<Expected>,
    /// Callers whose writes the primary has carried out, but replicas have not confirmed yet.
    unconfirmed: Vec<Caller>,
    /// Whether a reply to WAIT or WAITAOF is still missing. The server handles no other command of this
    /// connection until it has sent this reply.
    confirming: bool,
    /// Why the connection is lost. None while it works.
    lost: Option<String>,
}

enum Expected {
    Write(Caller),
    Read(Caller),
    /// The reply to a WAIT that is followed by a WAITAOF. This reply is ignored, as only the reply to WAITAOF
    /// matters.
    Step,
    Confirmation,
}

/// The result of a call. A read returns the value, or None if the key is absent. A write returns None.
type Answer = Result<Option<Vec<u8>>, CallError>;

/// Takes the answer to the caller. A channel would need several allocations and locks for each call, and this
/// work of the load generator would count against Redis.
type Caller = Rc<Slot>;

#[derive(Default)]
struct Slot {
    answer: Cell<Option<Answer>>,
    waker: Cell<Option<Waker>>,
}

impl Connection {
    /// Connects to the primary. A call without an answer fails after `deadline`.
    pub(in crate::systems::peers) async fn open(
        primary: &Primary,
        deadline: Duration,
        executor: &LocalExecutor<'static>,
    ) -> Result<Self, CallError> {
        let Primary { address, confirmation } = *primary;
        let deadlines = Deadlines::new(deadline, executor);
        let connected = deadlines.bound(Stream::connect(address)).await.ok_or_else(timed_out)?;
        let stream = connected.map_err(|error| refused(format!("{address}: {error}")))?;
        let (wake, woken) = channel::bounded(1);
        let shared = Rc::new(Shared { confirmation, deadline, wake, state: RefCell::default() });
        let sender = executor.spawn(send(shared.clone(), stream.clone(), woken));
        let receiver = executor.spawn(receive(shared.clone(), stream));
        Ok(Self { shared, deadlines, _sender: sender, _receiver: receiver })
    }

    /// Sets a key.
    pub(in crate::systems::peers) async fn write(&self, key: &[u8], value: &[u8]) -> Result<(), CallError> {
        self.call(&[b"SET", key, value], Expected::Write).await.map(drop)
    }

    /// Reads the value of a key. None if the key is absent.
    pub(in crate::systems::peers) async fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        self.call(&[b"GET", key], Expected::Read).await
    }

    async fn call(&self, command: &[&[u8]], expected: fn(Caller) -> Expected) -> Answer {
        let caller = Caller::default();
        if let Err(error) = self.shared.enqueue(command, expected(caller.clone())) {
            // The call fails at once, so yield to the executor. Otherwise a client that retries in a loop
            // would keep other tasks from running.
            yield_now().await;
            return Err(error);
        }
        let answer = poll_fn(|context| {
            let Some(answer) = caller.answer.take() else {
                caller.waker.set(Some(context.waker().clone()));
                return Poll::Pending;
            };
            Poll::Ready(answer)
        });
        self.deadlines.bound(answer).await.unwrap_or_else(|| Err(timed_out()))
    }
}

impl Shared {
    fn enqueue(&self, command: &[&[u8]], expected: Expected) -> Result<(), CallError> {
        let mut state = self.state.borrow_mut();
        state.check_usable()?;
        let is_first = state.outgoing.is_empty();
        resp::command(command, &mut state.outgoing);
        state.outgoing_writes |= matches!(expected, Expected::Write(_));
        state.expected.push_back(expected);
        // The first command of a batch wakes the sending task for all.
        if is_first {
            self.wake();
        }
        Ok(())
    }

    fn wake(&self) {
        // An error is ignored: either a wake-up is already pending, or the sending task has ended.
        let _ = self.wake.try_send(());
    }

    /// Replaces `batch` with the commands that can be sent now. There are none while replicas still have to
    /// confirm earlier writes.
    fn take_outgoing(&self, batch: &mut Vec<u8>) {
        batch.clear();
        let mut state = self.state.borrow_mut();
        if state.confirming {
            return;
        }
        std::mem::swap(batch, &mut state.outgoing);
        if std::mem::take(&mut state.outgoing_writes) {
            let commands = self.confirmation.write(batch, self.deadline);
            state.confirming = commands > 0;
            state.expected.extend((1..=commands).rev().map(|left| match left {
                1 => Expected::Confirmation,
                _ => Expected::Step,
            }));
        }
    }

    /// Handles the next reply, and tells the caller the result. Fails if the command cannot have such a
    /// reply.
    fn answer(&self, reply: Reply) -> Result<(), String> {
        let mut state = self.state.borrow_mut();
        let misfit = || UNKNOWN_REPLY.to_owned();
        match (state.expected.pop_front().ok_or_else(misfit)?, reply) {
            (Expected::Write(caller), Reply::Status(_)) if self.confirmation == Confirmation::None => {
                tell(&caller, Ok(None));
            }
            (Expected::Write(caller), Reply::Status(_)) => state.unconfirmed.push(caller),
            (Expected::Read(caller), Reply::Bulk(value)) => tell(&caller, Ok(Some(value.into()))),
            (Expected::Read(caller), Reply::Null) => tell(&caller, Ok(None)),
            // Quorate's proxy says this of a write that may have happened.
            (Expected::Write(caller), Reply::Error(reason)) if reason.starts_with("UNKNOWN") => {
                tell(&caller, Err(unknown(reason.into_owned())));
            }
            (Expected::Write(caller) | Expected::Read(caller), Reply::Error(reason)) => {
                tell(&caller, Err(refused(reason.into_owned())));
            }
            (Expected::Step, Reply::Integer(_) | Reply::Error(_)) => {}
            (Expected::Confirmation, reply) => {
                let confirmed = self.confirmation.judge(&reply).ok_or_else(misfit)?;
                for caller in state.unconfirmed.drain(..) {
                    tell(&caller, confirmed.clone().map(|()| None).map_err(unknown));
                }
                state.confirming = false;
                self.wake();
            }
            (expected, _) => {
                // Its caller fails with all others when the connection is dropped.
                state.expected.push_front(expected);
                return Err(misfit());
            }
        }
        Ok(())
    }

    /// Marks the connection as lost. All unanswered calls fail with an unknown outcome, as the server may
    /// have carried them out.
    fn lose(&self, reason: String) {
        let mut state = self.state.borrow_mut();
        let expected = state.expected.drain(..).filter_map(Expected::caller).collect::<Vec<_>>();
        for caller in expected.into_iter().chain(state.unconfirmed.drain(..)) {
            tell(&caller, Err(unknown(reason.clone())));
        }
        state.lost = Some(reason);
    }
}

impl State {
    fn check_usable(&self) -> Result<(), CallError> {
        match &self.lost {
            Some(reason) => Err(refused(reason.clone())),
            None if self.expected.len() >= UNANSWERED_MAX => {
                Err(refused("the server has too many calls to answer: choose a lower --in-flight".to_owned()))
            }
            None => Ok(()),
        }
    }
}

impl Expected {
    fn caller(self) -> Option<Caller> {
        match self {
            Self::Write(caller) | Self::Read(caller) => Some(caller),
            Self::Step | Self::Confirmation => None,
        }
    }
}

fn tell(caller: &Caller, answer: Answer) {
    caller.answer.set(Some(answer));
    if let Some(waker) = caller.waker.take() {
        waker.wake();
    }
}

async fn send(shared: Rc<Shared>, mut stream: Stream, woken: Receiver<()>) {
    let mut batch = Vec::new();
    while woken.recv().await.is_ok() {
        shared.take_outgoing(&mut batch);
        if let Err(error) = stream.write_all(&batch).await {
            return shared.lose(error.to_string());
        }
    }
}

async fn receive(shared: Rc<Shared>, mut stream: Stream) {
    let mut buffer = vec![0; BUFFER_BYTES];
    let (mut filled, mut answers) = (0, Answers::default());
    let reason = loop {
        if filled == buffer.len() {
            buffer.resize(2 * filled, 0);
        }
        match stream.read(&mut buffer[filled..]).await {
            Ok(0) => break "the server closed the connection".to_owned(),
            Ok(bytes) => filled += bytes,
            Err(error) => break error.to_string(),
        }
        match answer_all(&shared, &mut answers, &buffer[..filled]) {
            Ok(used) => {
                buffer.copy_within(used..filled, 0);
                filled -= used;
            }
            Err(reason) => break reason,
        }
    };
    shared.lose(reason);
}

/// Handles every complete reply and returns the number of bytes that were read.
fn answer_all(shared: &Shared, answers: &mut Answers, bytes: &[u8]) -> Result<usize, String> {
    let mut rest = bytes;
    while let Some(reply) =
        answers.next(&mut rest, REPLY_BYTES_MAX, REPLY_BYTES_MAX).map_err(|_| UNKNOWN_REPLY)?
    {
        shared.answer(reply)?;
    }
    Ok(bytes.len() - rest.len())
}
