//! A timer on the clock of the thread's runtime.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::{REPLACEMENT, now};

/// A future that is ready once, when its time has come. Afterwards it is pending.
#[derive(Debug)]
pub struct Timer(State);

#[derive(Debug)]
enum State {
    Never,
    Real(async_io::Timer),
    Virtual { at: Instant, registered: Option<Waker> },
}

impl Timer {
    pub fn never() -> Self {
        Self(State::Never)
    }

    pub fn at(at: Instant) -> Self {
        Self(match REPLACEMENT.get() {
            None => State::Real(async_io::Timer::at(at)),
            Some(_) => State::Virtual { at, registered: None },
        })
    }

    pub fn after(time: Duration) -> Self {
        now().checked_add(time).map_or_else(Self::never, Self::at)
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.0 {
            State::Never => Poll::Pending,
            State::Real(timer) => Pin::new(timer).poll(cx).map(drop),
            State::Virtual { at, .. } if *at <= now() => {
                self.0 = State::Never;
                Poll::Ready(())
            }
            State::Virtual { at, registered } => {
                if !registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    let runtime = REPLACEMENT.get().expect("a timer stays with its runtime");
                    runtime.wake_at(*at, registered.insert(cx.waker().clone()).clone());
                }
                Poll::Pending
            }
        }
    }
}
