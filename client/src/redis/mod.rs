//! The formats of Redis, which `quorate`, the harness and the fuzzer share. The proxy is in `program/redis`.

pub mod hash;
pub mod resp;
