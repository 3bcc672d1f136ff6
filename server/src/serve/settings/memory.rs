//! The one bound for a node's memory: 1.15 × the store's limit, the program, and its buffers. Where a machine or a
//! container has no room for full buffers, they all shrink alike.

use crate::support::machine;

const MIB: u64 = 1 << 20;

/// The program's code and stacks, and the buffers that the largest single request needs.
const PROGRAM_BYTES: u64 = 24 * MIB;

/// All other buffers at their full size.
const BUFFERS_BYTES: u64 = 232 * MIB;

/// Buffers shrink to no less than this part.
const SHRINK_MAX: u64 = 32;

/// The memory that this process may use, and the part of it that the store may.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBound {
    available: u64,
    pub(crate) store: u64,
}

impl MemoryBound {
    /// Without a given limit, the `store` gets three quarters.
    pub(crate) fn of_machine(store: Option<u64>) -> Self {
        match machine::memory_bytes() {
            Some(available) => Self::within(available, store),
            None => Self { available: u64::MAX, store: store.unwrap_or(u64::MAX) },
        }
    }

    pub(crate) fn within(available: u64, store: Option<u64>) -> Self {
        Self { available, store: store.unwrap_or(available / 4 * 3) }
    }

    /// Without a given limit, a node inside an application keeps to a third of the memory, so its `store` gets a quarter.
    pub(crate) fn of_embedded_node(store: Option<u64>) -> Self {
        match machine::memory_bytes().filter(|_| store.is_none()) {
            Some(available) => Self { available: available / 3, store: available / 4 },
            None => Self::of_machine(store),
        }
    }

    /// The size of a buffer that has `full` bytes if there is room.
    pub(super) fn fit(self, full: usize) -> usize {
        let bytes = full as u64 * self.buffers() / BUFFERS_BYTES;
        bytes.next_multiple_of(MIB) as usize
    }

    /// Says so if a full store would not fit.
    pub(crate) fn warning(self) -> Option<String> {
        let resident = beside_buffers(self.store).saturating_add(self.buffers());
        (resident > self.available).then(|| {
            format!(
                "with a full store, this node may take {} MiB of memory, but has only {} MiB, so it may be killed: lower \
                 --memory-mib, or give it more memory",
                resident.div_ceil(MIB),
                self.available / MIB
            )
        })
    }

    fn buffers(self) -> u64 {
        // Small buffers would not make a limit fit that is far too high.
        let store =
            if beside_buffers(self.store) >= self.available { self.available / 4 * 3 } else { self.store };
        self.available.saturating_sub(beside_buffers(store)).clamp(BUFFERS_BYTES / SHRINK_MAX, BUFFERS_BYTES)
    }
}

fn beside_buffers(store: u64) -> u64 {
    store.saturating_add(store / 20 * 3 + PROGRAM_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(available_mib: u64, store_mib: u64) -> MemoryBound {
        MemoryBound { available: available_mib * MIB, store: store_mib * MIB }
    }

    #[test]
    fn three_quarters_fit_from_256_mib_on_and_buffers_are_full_from_2_gib_on() {
        let bounds = [256, 512, 1024, 2048].map(|mib| bound(mib, mib / 4 * 3));
        assert!(bounds.iter().all(|bound| bound.warning().is_none()));
        assert_eq!(bounds.map(|bound| bound.fit(64 << 20) >> 20), [4, 13, 33, 64]);
        assert_eq!(MemoryBound { available: u64::MAX, store: u64::MAX }.fit(64 << 20), 64 << 20);
    }

    #[test]
    fn a_limit_that_does_not_fit_gets_a_warning() {
        assert!(bound(128, 96).warning().unwrap().contains("142 MiB of memory, but has only 128 MiB"));
        assert!(bound(8192, 8192).warning().is_some() && bound(8192, 8192).fit(64 << 20) == 64 << 20);
    }
}
