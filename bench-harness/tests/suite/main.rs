//! The tests of complete runs: one program, as each program takes long to build.

mod build_script;
mod calibration;
mod catch_up;
mod command_line;
mod compare;
mod connected;
mod data_dirs;
mod disk_loss;
mod elections;
mod fail_if;
mod failures;
mod harness;
mod hung_disk;
mod links;
mod lost_log;
mod models;
#[path = "../../../server/tests/suite/nohup.rs"]
mod nohup;
mod overload;
mod peers;
mod reads;
mod rotation;
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd"))]
mod running_peers;
mod runs;
mod screens;
mod shards;
mod stored;
#[path = "../support/mod.rs"]
mod support;
#[cfg(feature = "tls")]
mod tls;
