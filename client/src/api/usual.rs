//! The short path of the usual call: a write, or a read of one key, in a cluster without shards.
//!
//! Such a call makes a [`FirstTry`], and allocates nothing for it. Anything but the expected result sends it on to
//! the general path. That is a large boxed future, of which a thousand do not fit into a processor's caches.

use std::task::{Context, Poll, Waker, ready};

use quorate_protocol::request::Token;

use super::client::Core;
use super::{CallFuture, Stage};
use crate::Error;
use crate::cluster::call::{Call, FirstTry};
use crate::cluster::deadline::Deadline;
use crate::cluster::in_flight::OpenCall;
use crate::model::reply::Answer;

/// The call that the short path has begun in the client's own cluster, if any. The general path must finish it,
/// even if the client has learned of shards meanwhile: a write may have happened.
pub(super) type Begun<'a> = Option<Box<Call<'a>>>;

/// The parameters of a call that has a short path, and whose result is a `T`.
pub(super) trait Parameters<'a, T> {
    fn core(&self) -> &'a Core;

    /// Starts the deadline, and checks the parameters.
    fn open(&self) -> Result<OpenCall<'a>, Error>;

    fn first_try(&self, deadline: Deadline, waker: &Waker) -> Result<FirstTry<'a>, Begun<'a>>;

    /// The result in the expected answer, and the committed entry that it has seen. Any other answer comes back.
    fn result(answer: Answer) -> Result<(T, Token), Answer>;

    fn general_path(self, open_call: OpenCall<'a>, begun: Begun<'a>) -> CallFuture<'a, T>;
}

pub(super) struct UsualCall<'a, P, T> {
    /// While this try is under way, `stage` keeps the parameters for the next one.
    first: Option<(FirstTry<'a>, OpenCall<'a>)>,
    stage: Stage<P, CallFuture<'a, T>>,
}

impl<'a, P: Parameters<'a, T>, T> UsualCall<'a, P, T> {
    #[inline]
    pub(super) fn new(parameters: P) -> Self {
        Self { first: None, stage: Stage::Setup(parameters) }
    }

    /// Changes the call's parameters. Does nothing once the call has begun, as every try must send the same request.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut P)) {
        if self.first.is_none() {
            self.stage.change(change);
        }
    }

    /// Returns the call's parameters. Panics if the call has begun.
    pub(super) fn into_setup(self) -> P {
        if self.first.is_none() { self.stage } else { Stage::Taken }.into_setup()
    }

    #[inline]
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, Error>> {
        let parameters = match &mut self.stage {
            Stage::Setup(parameters) => parameters,
            Stage::Running(general) => return general.as_mut().poll(cx),
            Stage::Taken => panic!("this call has already ended"),
        };
        let core = parameters.core();
        let Some((first, _)) = &mut self.first else {
            let open_call = match parameters.open() {
                Ok(open_call) => open_call,
                Err(error) => return self.end(Err(error)),
            };
            if !core.routing.router.is_plain() {
                return self.take_general_path(open_call, None, cx);
            }
            match parameters.first_try(open_call.deadline, cx.waker()) {
                Ok(first) => self.first = Some((first, open_call)),
                Err(begun) => return self.take_general_path(open_call, begun, cx),
            }
            return Poll::Pending;
        };
        match P::result(ready!(first.poll(cx))) {
            Ok((result, seen)) => {
                first.note_result(&core.shared, seen);
                core.routing.after_plain_call(Ok(seen.term));
                self.end(Ok(result))
            }
            Err(answer) => {
                let (first, open_call) = self.first.take().expect("it has just answered");
                let call = first.into_call(&core.shared, open_call.deadline, answer);
                self.take_general_path(open_call, Some(call), cx)
            }
        }
    }

    #[inline(never)]
    fn take_general_path(
        &mut self,
        open_call: OpenCall<'a>,
        begun: Begun<'a>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, Error>> {
        self.stage.running(|parameters| parameters.general_path(open_call, begun)).as_mut().poll(cx)
    }

    /// Frees the call's resources now. The application may keep an ended call, which must not hold up writes or
    /// `close`.
    #[inline]
    fn end(&mut self, result: Result<T, Error>) -> Poll<Result<T, Error>> {
        self.first = None;
        self.stage = Stage::Taken;
        Poll::Ready(result)
    }
}
