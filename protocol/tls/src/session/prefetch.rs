//! Prefetches memory into the processor's caches.
//!
//! With many connections, the state of a session has left the caches when its next message comes, and rustls
//! waits for one cache line after the other. Prefetched lines arrive while the thread does other work, such as
//! a system call. With 64 clients, this saves more than a quarter of the time in rustls and ring.
//!
//! That needs `unsafe`: safe code cannot read the private state of rustls, and a read would wait for the line.

use std::ptr;

const LINE_BYTES: usize = 64;

/// Where a value lay in memory. This is only a hint: if the value is gone, a prefetch is merely useless.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct MemoryRange {
    address: usize,
    bytes: usize,
}

impl MemoryRange {
    pub(super) fn of<T: ?Sized>(value: &T) -> Self {
        Self { address: ptr::from_ref(value).addr(), bytes: size_of_val(value) }
    }

    pub(super) fn prefetch(self) {
        let first_line = self.address - self.address % LINE_BYTES;
        (first_line..self.address + self.bytes).step_by(LINE_BYTES).for_each(prefetch_line);
    }
}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "see the module's documentation")]
fn prefetch_line(address: usize) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: The instruction belongs to SSE, which every x86-64 processor has. It accepts any address, and
    // changes nothing that a program can read.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(ptr::without_provenance(address)) }
}

/// Does nothing: stable Rust has a function for this only on x86.
#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_: usize) {}
