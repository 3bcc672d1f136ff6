//! Sets the process up so that its resident memory follows the store.
//!
//! The store packs its records itself, and returns their memory to the system. That leaves little to the allocator,
//! but two defaults would undo it.

/// Call this before the first thread starts.
pub(super) fn configure() {
    // If huge pages are set to `always`, a page with one record would take 2 MiB. The kernel would also fill again
    // what the store has returned (`max_ptes_none`).
    quorate_command_line::platform::disable_huge_pages();
    #[cfg(target_env = "gnu")]
    use_one_arena();
}

/// glibc returns a block to the arena of the thread that has allocated it. A store is loaded by one thread and changed by
/// another, which could not use the freed blocks: renewing 157 MiB of values after a restart took 368 MiB instead of 208.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "no safe interface changes this in a running process")]
fn use_one_arena() {
    // SAFETY: The call takes no pointer, and locks the allocator while it changes the setting.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}
