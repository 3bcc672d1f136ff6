//! For programs without async: each call blocks its thread until the result is there.
//!
//! A client made by [`Client::connect`](crate::Client::connect) runs its connections on a background thread,
//! so the program needs no async executor.
//!
//! ```no_run
//! use quorate_client::Client;
//! use quorate_client::blocking::{Wait, iter};
//!
//! fn main() -> Result<(), quorate_client::Error> {
//!     let client = Client::connect(["127.0.0.1:7401"])?;
//!     client.set("greeting", "hello").wait()?;
//!     for item in iter(client.scan(quorate_client::prefix(b""))) {
//!         println!("{}", String::from_utf8_lossy(&item?.key));
//!     }
//!     client.close().wait();
//!     Ok(())
//! }
//! ```

use std::time::Duration;

use futures_lite::{Stream, stream};

use crate::cluster::deadline::within;
use crate::runtime::Timer;

/// Waits for a future in code that is not async. Do not use this trait in async code, because it blocks the
/// thread.
pub trait Wait: Future + Sized {
    /// Blocks the thread until the future is done. A call is done at its deadline at the latest.
    fn wait(self) -> Self::Output {
        async_io::block_on(self)
    }

    /// Blocks the thread until the future is done, but for at most `timeout`. Then drops the future, and returns
    /// none. A watch loses nothing by that: `watch.next().wait_timeout(timeout)` can be repeated. A write may
    /// still happen, so give it a [deadline](crate::WriteCall::deadline) instead.
    fn wait_timeout(self, timeout: Duration) -> Option<Self::Output> {
        within(Timer::after(timeout), self).wait()
    }
}

impl<F: Future> Wait for F {}

/// Iterates over the items of a scan, a watch or a write's progress. Blocks the thread until the next item is
/// there.
pub fn iter<S: Stream + Unpin>(stream: S) -> impl Iterator<Item = S::Item> {
    stream::block_on(stream)
}
