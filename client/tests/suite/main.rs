//! All tests of the client's public side: one program, as each program takes long to build.

#![allow(deprecated, reason = "the earlier calls of the client must keep working")]

#[path = "../../../server/tests/suite/alone.rs"]
mod alone;
mod bulk;
mod calls;
mod closing;
mod command_line;
mod command_line_addresses;
mod command_line_cluster;
mod command_line_credentials;
mod command_line_import;
mod command_line_import_redis;
mod command_line_lock;
mod command_line_members;
mod command_line_permissions;
mod command_line_quorum;
mod command_line_sessions;
mod command_line_settings;
mod command_line_shards;
mod command_line_status;
mod command_line_token_files;
mod command_line_transcripts;
mod command_line_undo;
mod command_line_users;
mod command_line_watch;
mod commands;
mod conditions;
mod counters;
mod dials;
mod events;
mod exactly_once;
mod examples;
mod executors;
mod expiry;
mod fake;
mod full_output;
mod health;
mod load;
mod locks;
mod members;
#[path = "../../../server/tests/suite/nohup.rs"]
mod nohup;
mod older_nodes;
mod places;
mod programs;
mod proxy;
mod ranges;
mod reasons;
mod redis;
mod regions;
mod released;
mod restored_shards;
mod routing;
mod servers;
mod session_reads;
mod shards;
mod shards_down;
mod shards_fitness;
mod shards_interrupted;
mod shards_late;
mod shards_mistakes;
mod shards_undo;
mod slowness;
mod streams;
mod table_keys;
mod table_updates;
mod tables;
mod traces;
#[path = "../../../server/tests/suite/transcript.rs"]
mod transcript;
mod typed;
mod watch_batches;
mod watch_staleness;
mod watches;
