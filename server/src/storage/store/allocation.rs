//! An estimate of the memory that single allocations use.
//!
//! The constants follow the rules of glibc's allocator. Others may use more, such as musl's, which has fewer
//! sizes.

use super::KEY_BYTES_INLINE;

/// The assumed number of keys in a B-tree, divided by its number of leaves. A leaf holds 6 keys if they were
/// inserted in order, and about 8 otherwise. The inner nodes hold one more key per leaf, which gives 7 to 9.
const TREE_KEYS_PER_LEAF: u64 = 8;

/// The memory that an item of `bytes` bytes uses in a B-tree. A leaf has room for 11 items, a pointer and two
/// counts. For about every seven leaves there is one inner node, on all levels together. Its 12 pointers make
/// it a little larger than a leaf. So the inner nodes add about a sixth to the memory of the leaves.
pub(super) const fn tree_bytes(bytes: usize) -> u64 {
    allocation(11 * bytes + 12) * 7 / 6 / TREE_KEYS_PER_LEAF
}

/// The memory that an allocation of `bytes` bytes uses: glibc adds 8 bytes, rounds up to a multiple of 16,
/// and allocates at least 32.
pub(super) const fn allocation(bytes: usize) -> u64 {
    match bytes {
        0 => 0,
        1..=24 => 32,
        _ => ((bytes + 8).next_multiple_of(16)) as u64,
    }
}

/// The memory that is allocated for a key: 0 for a short key, which needs no allocation.
pub(super) fn key_bytes(key: &[u8]) -> u64 {
    if key.len() <= KEY_BYTES_INLINE { 0 } else { allocation(key.len()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocation_takes_what_the_allocator_makes_of_it() {
        let sizes = [(0, 0), (1, 32), (24, 32), (25, 48), (40, 48), (41, 64), (100, 112), (4096, 4112)];
        assert_eq!(sizes.map(|(bytes, _)| (bytes, allocation(bytes))), sizes);
        let large = [(128 << 10, (128 << 10) + 16), (200_000, 200_016), (1 << 20, (1 << 20) + 16)];
        assert_eq!(large.map(|(bytes, _)| (bytes, allocation(bytes))), large, "no whole pages");
    }
}
