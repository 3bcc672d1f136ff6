//! What applications see: the [`Client`](client::Client), its calls and their streams. `lib.rs` exports them.

pub(crate) mod address;
pub mod blocking;
pub(crate) mod builder;
mod choice;
pub(crate) mod client;
pub(crate) mod condition;
mod debug;
mod deletion;
pub(crate) mod expiry;
mod first_entries;
pub(crate) mod increment;
#[doc(hidden)]
pub mod internal;
mod key_queues;
pub(crate) mod lock;
mod page_size;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod regions;
pub(crate) mod scan;
pub(crate) mod shards;
pub(crate) mod steps;
pub mod table;
mod update;
mod usual;
pub(crate) mod watch;
pub(crate) mod write;

use std::borrow::Cow;
use std::pin::Pin;

use crate::Error;

type CallFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// A key or a value: bytes, borrowed or owned. All common types of bytes and text convert into it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Data<'a>(Cow<'a, [u8]>);

impl<'a, T: AsRef<[u8]> + ?Sized> From<&'a T> for Data<'a> {
    fn from(bytes: &'a T) -> Self {
        Self(Cow::Borrowed(bytes.as_ref()))
    }
}

impl From<Vec<u8>> for Data<'_> {
    #[inline]
    fn from(bytes: Vec<u8>) -> Self {
        Self(Cow::Owned(bytes))
    }
}

impl From<Box<[u8]>> for Data<'_> {
    fn from(bytes: Box<[u8]>) -> Self {
        Self(Cow::Owned(bytes.into()))
    }
}

impl From<String> for Data<'_> {
    fn from(text: String) -> Self {
        Self(Cow::Owned(text.into_bytes()))
    }
}

impl<const N: usize> From<[u8; N]> for Data<'_> {
    fn from(bytes: [u8; N]) -> Self {
        Self(Cow::Owned(bytes.into()))
    }
}

/// The two stages of a call: it is set up, and runs from its first poll on.
enum Stage<P, R> {
    Setup(P),
    Running(R),
    /// A placeholder while the stage changes.
    Taken,
}

impl<P, R> Stage<P, R> {
    fn change(&mut self, change: impl FnOnce(&mut P)) {
        if let Self::Setup(parameters) = self {
            change(parameters);
        }
    }

    /// Returns what was set up. Panics if the call has started.
    fn into_setup(self) -> P {
        match self {
            Self::Setup(parameters) => parameters,
            _ => panic!("this call has already begun: set it up before awaiting it"),
        }
    }

    /// Starts the call if it has not started yet.
    fn running(&mut self, begin: impl FnOnce(P) -> R) -> &mut R {
        if let Self::Setup(_) = self
            && let Self::Setup(parameters) = std::mem::replace(self, Self::Taken)
        {
            *self = Self::Running(begin(parameters));
        }
        match self {
            Self::Running(running) => running,
            _ => unreachable!("it was set up before"),
        }
    }
}
