//! Returns unused memory to the system.
//!
//! glibc keeps what is freed in the middle of its heap. Without this module, a process whose keys were deleted
//! would stay as large as it was, and the estimate of its memory would be far too low.

use std::mem::MaybeUninit;

/// The size of the system's pages.
#[allow(unsafe_code, reason = "rustix's `page_size` crashes under valgrind, which counts our instructions")]
pub(super) fn system_page_bytes() -> usize {
    // SAFETY: The call takes no pointer, and may be made from any thread.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("every system has a page size")
}

/// Returns the system's pages that lie wholly in `memory`. They can still be written, which maps them again.
#[allow(unsafe_code, reason = "see the module's documentation")]
pub(super) fn release(memory: &mut [MaybeUninit<u8>]) {
    let page_bytes = system_page_bytes();
    let Some(aligned) = memory.get_mut(memory.as_ptr().align_offset(page_bytes)..) else { return };
    let bytes = aligned.len() / page_bytes * page_bytes;
    if bytes > 0 {
        // SAFETY: The range consists of whole pages within `memory`, which is borrowed exclusively and may have
        // any content. The call changes nothing but that content. If it fails, the memory only stays resident.
        unsafe { libc::madvise(aligned.as_mut_ptr().cast(), bytes, libc::MADV_DONTNEED) };
    }
}
