//! Runs a replica as a process: its log, its signals, its supervisor, and the exit code.

use std::io::ErrorKind::{AddrInUse, InvalidInput, PermissionDenied};
use std::process::ExitCode;

use super::log_output::{Failure, LogOutput, run_with_log};
use super::signals::stop_request;
use super::{EXIT_DISK, EXIT_FAILURE, EXIT_WRONG_SETTING, allocator, notify, started};
use crate::node::{NodeError, RecoveryError};
use crate::serve::server::{self, ServerError};
use crate::serve::settings::Plan;
use crate::serve::settings::descriptors;
use crate::serve::startup;
use crate::storage::directory::{DirectoryError, Identity};
use crate::storage::disk::Disk;

/// Runs the replica until it is told to stop or must stop.
pub(super) fn serve(plan: Plan, remarks: &[String]) -> ExitCode {
    allocator::configure();
    run_with_log(|log| {
        // The warnings about settings are written whatever the log filter says. A misspelt setting may be the
        // only reason why this replica does not find its cluster.
        remarks.iter().for_each(|remark| log.say(remark));
        run(plan, log)
    })
}

fn run(mut plan: Plan, log: &LogOutput) -> Result<(), Failure> {
    plan.inspect_directory().map_err(|error| (error.to_string(), error.kind().exit_code()))?;
    let has_run =
        plan.started_file.take().map_or(Ok(false), |file| started::check(file, &plan.server.data))?;
    // Certificates that have worked may be on storage that is away for a while.
    let without_tls = if has_run { EXIT_FAILURE } else { EXIT_WRONG_SETTING };
    plan.server.tls = plan.tls.load(&plan.server).map_err(|error| (error.to_string(), without_tls))?;
    plan.check_ports().map_err(|error| (error.to_string(), EXIT_WRONG_SETTING))?;
    plan.server.connections_max = descriptors::raise_limit(&plan.server);
    plan.server.started = || {
        started::record();
        notify::started();
    };
    let shutdown = stop_request(log, "acknowledged writes are kept")
        .map_err(|error| (format!("cannot wait for signals: {error}"), EXIT_FAILURE))?;
    let disk = plan.server.disk.clone();
    let (mut settings, addresses) = plan.into_parts();
    let listeners = startup::listen(&mut settings, &addresses);
    listeners.and_then(|listeners| server::run(settings, listeners, shutdown)).map_err(|error| {
        if let Some(advice) = advice_on_unused_directory(&error, &*disk) {
            return (format!("{error}. {advice}"), EXIT_WRONG_SETTING);
        }
        if exit_code(&error) == EXIT_DISK && !matches!(error, ServerError::Node(NodeError::DiskTimeout(_))) {
            started::record_failure(&error.to_string());
        }
        (error.to_string(), exit_code(&error))
    })
}

/// Says what may be deleted, if a directory without entries and votes has refused the settings.
fn advice_on_unused_directory(error: &ServerError, disk: &dyn Disk) -> Option<&'static str> {
    let ServerError::Recovery(RecoveryError::Directory(DirectoryError::OtherSettings { path, .. })) = error
    else {
        return None;
    };
    let stored = Identity::load(disk, path).ok().filter(|stored| stored.is_unused(disk, path))?;
    Some(match stored.members.is_empty() {
        true => "This directory has no entries and no vote, so you may delete its files",
        // The other nodes may have stored this directory as a member, and would refuse a new one.
        false => {
            "If all nodes still wait for the cluster to form, you may delete the data directories of all nodes"
        }
    })
}

fn exit_code(error: &ServerError) -> u8 {
    match error {
        ServerError::Recovery(error) => error.kind().exit_code(),
        ServerError::Node(
            NodeError::Log(_)
            | NodeError::Checkpoint(_)
            | NodeError::Directory(_)
            | NodeError::DiskTimeout(_),
        ) => EXIT_DISK,
        // Early in a boot, an address or a host name may not exist yet. That must not count as a wrong setting,
        // after which a supervisor gives up.
        ServerError::Listen { error, .. }
            if matches!(error.kind(), AddrInUse | PermissionDenied | InvalidInput) =>
        {
            EXIT_WRONG_SETTING
        }
        ServerError::Advertise(_) | ServerError::Open(_) | ServerError::UsersWithoutTls => EXIT_WRONG_SETTING,
        _ => EXIT_FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::server::Resolver;

    #[test]
    fn an_address_or_a_name_that_may_exist_later_ends_with_the_code_that_is_restarted() {
        let code = |error| exit_code(&ServerError::Listen { address: "node:1".into(), error });
        assert_eq!(code(rustix::io::Errno::ADDRNOTAVAIL.into()), EXIT_FAILURE);
        assert_eq!(code(std::io::Error::other("failed to lookup address information")), EXIT_FAILURE);
        assert_eq!(code(Resolver::new(|_| Ok(Vec::new())).resolve("node:1").unwrap_err()), EXIT_FAILURE);
        assert_eq!([AddrInUse, PermissionDenied].map(|kind| code(kind.into())), [EXIT_WRONG_SETTING; 2]);
    }
}
