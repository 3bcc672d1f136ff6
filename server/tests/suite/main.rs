//! All tests of the server's public side: one program, as each program takes long to build.

#![allow(deprecated, reason = "the earlier calls of the client must keep working")]

mod advertised;
mod alone;
mod audit;
mod backups;
mod boot;
mod certificates;
mod command_line;
mod cut_off;
mod dead_disks;
mod disk_faults;
mod drawings;
mod embedded;
mod environment;
mod exports;
mod faithless;
mod histories;
mod hostile;
mod http;
mod imports;
mod lag;
mod local;
mod members;
mod memory;
mod network;
mod nohup;
mod offline;
mod origins;
mod recover;
mod replica_links;
mod restore_checks;
mod second_cluster;
mod secrets;
mod shards;
mod signals;
#[cfg(target_os = "linux")]
mod silent_links;
mod stored;
mod streams;
mod support;
mod surroundings;
mod taken;
mod tar_files;
mod testing;
mod tls;
mod transcript;
mod unauthenticated;
mod undo;
mod unread_log;
