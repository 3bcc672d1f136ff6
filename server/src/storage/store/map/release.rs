//! Memory that goes back to the system when it is no longer used.
//!
//! glibc keeps what is freed in the middle of its heap. Without this module, a process whose keys were deleted
//! would stay as large as it was, and the estimate of its memory would be far too low.

use std::ops::{Deref, DerefMut};

/// A vector that never outgrows its capacity, and whose unused memory is not resident.
#[derive(Debug, Default)]
pub(super) struct Extent<T>(Vec<T>);

impl<T> Extent<T> {
    /// Reserves memory that may stay unused for long. The allocator may have used it before.
    pub(super) fn reserve(capacity: usize) -> Self {
        let mut extent = Self(Vec::with_capacity(capacity));
        extent.release_unused();
        extent
    }

    /// Returns the system's pages that lie wholly in the spare capacity. Writing to them maps them again.
    #[allow(unsafe_code, reason = "see the module's documentation")]
    pub(super) fn release_unused(&mut self) {
        let (spare, page_bytes) = (self.0.spare_capacity_mut(), system_page_bytes());
        let (spare_bytes, start) = (size_of_val(spare), spare.as_mut_ptr().cast::<u8>());
        let skipped = start.align_offset(page_bytes);
        let bytes = spare_bytes.saturating_sub(skipped) / page_bytes * page_bytes;
        if bytes > 0 {
            // SAFETY: The range consists of whole pages within `spare`, which is borrowed exclusively and may have
            // any content. The call changes nothing but that content. If it fails, the memory only stays resident.
            unsafe { libc::madvise(start.wrapping_add(skipped).cast(), bytes, libc::MADV_DONTNEED) };
        }
    }
}

impl<T> From<Vec<T>> for Extent<T> {
    fn from(items: Vec<T>) -> Self {
        Self(items)
    }
}

impl<T> Deref for Extent<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.0
    }
}

impl<T> DerefMut for Extent<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        &mut self.0
    }
}

impl<T> Drop for Extent<T> {
    fn drop(&mut self) {
        self.0.clear();
        self.release_unused();
    }
}

/// The size of the system's pages.
#[allow(unsafe_code, reason = "rustix's `page_size` crashes under valgrind, which counts our instructions")]
pub(super) fn system_page_bytes() -> usize {
    // SAFETY: The call takes no pointer, and may be made from any thread.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("every system has a page size")
}
