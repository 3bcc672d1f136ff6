//! All tests of the client's public side: one program, as each program takes long to build.

#[path = "../../../server/tests/suite/alone.rs"]
mod alone;
mod calls;
mod closing;
mod command_line;
mod command_line_addresses;
mod command_line_cluster;
mod command_line_credentials;
mod command_line_import;
mod command_line_members;
mod command_line_rights;
mod command_line_settings;
mod command_line_status;
mod command_line_transcripts;
mod command_line_users;
mod command_line_watch;
mod commands;
mod conditions;
mod exactly_once;
mod examples;
mod executors;
mod fake;
mod full_output;
mod health;
mod load;
mod members;
mod places;
mod programs;
mod released;
mod servers;
mod session_reads;
mod streams;
#[path = "../../../server/tests/suite/transcript.rs"]
mod transcript;
mod typed;
mod watches;
