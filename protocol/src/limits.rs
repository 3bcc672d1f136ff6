//! The limits of all messages. The code that checks a limit says what happens if it is exceeded.

/// The most replicas in a cluster.
pub const REPLICAS_MAX: u8 = 15;

/// The largest key in bytes. The smallest has 1 byte.
pub const KEY_BYTES_MAX: usize = 4 << 10;

/// The largest value in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// The most mutations in one batch.
pub const BATCH_MUTATIONS_MAX: usize = 4096;

/// The most items on one page of a scan.
pub const SCAN_ITEMS_MAX: usize = 10_000;

/// A page of a scan ends once its keys and values have this many bytes. It has at least one item.
pub const SCAN_PAGE_BYTES_MAX: usize = 1 << 20;

/// The most bytes of values that one read of several keys returns.
pub const READ_BYTES_MAX: usize = 3 << 20;

/// The largest value in bytes that the answer to a failed condition has.
pub const FOUND_BYTES_MAX: usize = 4 << 10;

/// The longest time to live in milliseconds: 100 years.
pub const TTL_MS_MAX: u64 = 36_525 * 24 * 60 * 60 * 1000;

/// The latest deadline of a key: the end of the year 9999, in milliseconds since 1970.
pub const DEADLINE_MAX: u64 = 253_402_300_799_999;

/// The size of a session's window of sequence numbers. The window begins at the lowest number whose answer
/// the client still waits for. A write with a number above the window is refused (R24).
pub const SESSION_WINDOW: u64 = 16 << 10;

/// The most sessions in a cluster. When one more opens, the session that was unused for the longest time
/// ends.
pub const SESSIONS_MAX: usize = 64 << 10;

/// The most sessions that one log entry can end.
pub const ENDED_SESSIONS_MAX: usize = 1024;

/// The most watches on one connection. Releases before 0.1.2 accept 64.
pub const WATCHES_MAX: usize = 10_000;

/// The largest frame body during the handshake, in bytes.
pub const HELLO_BYTES_MAX: usize = 4 << 10;

/// The largest frame body from a client, in bytes. It has room for the largest key and value, and limits the
/// size of a batch.
pub const REQUEST_BYTES_MAX: usize = 2 << 20;

/// The largest frame body to a client, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The largest log entry in bytes, header included.
pub const ENTRY_BYTES_MAX: usize = REQUEST_BYTES_MAX + 256;

/// The most bytes of entries in one append message. A single entry may be larger.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// The largest piece of a checkpoint in one message, in bytes.
pub const CHECKPOINT_CHUNK_BYTES_MAX: usize = 256 << 10;

/// The largest frame body between replicas, in bytes.
pub const PEER_BYTES_MAX: usize = 4 << 20;

/// The longest address of a member in bytes. With this limit, the file with the addresses of all members
/// stays small.
pub const ADDRESS_BYTES_MAX: usize = 200;

/// The longest cluster name in bytes.
pub const CLUSTER_NAME_BYTES_MAX: usize = 128;

const _: () = assert!(REQUEST_BYTES_MAX > VALUE_BYTES_MAX + KEY_BYTES_MAX + 1024);
const _: () =
    assert!(RESPONSE_BYTES_MAX > SCAN_PAGE_BYTES_MAX + VALUE_BYTES_MAX + KEY_BYTES_MAX + SCAN_ITEMS_MAX * 32);
const _: () = assert!(PEER_BYTES_MAX > ENTRY_BYTES_MAX + 1024 && PEER_BYTES_MAX > APPEND_BYTES_MAX + 1024);
const _: () = assert!(PEER_BYTES_MAX > CHECKPOINT_CHUNK_BYTES_MAX + 1024);
const _: () = assert!(HELLO_BYTES_MAX > 2 * CLUSTER_NAME_BYTES_MAX + 1024);
const _: () = assert!(RESPONSE_BYTES_MAX > READ_BYTES_MAX + BATCH_MUTATIONS_MAX * 32);
