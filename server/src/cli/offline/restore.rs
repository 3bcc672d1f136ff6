//! `quorate-server restore`: into an empty directory, or in place of a node's data.

mod objections;

use std::path::{self, Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use quorate_command_line::message;
use quorate_protocol::Index;

use super::input::{Input, check_owner, replace};
use super::reached::Reached;
use super::report;
use crate::cli::configuration::Configuration;
use crate::cli::report::{describe_check, describe_restored};
use crate::cli::{EXIT_FAILURE, PROGRAM, odd_name, refuse};
use crate::serve::settings::{Plan, Settings, WrongSetting};
use crate::storage::directory::{self, Identity, Replacement};
use crate::storage::disk::Disk;
use crate::tools::offline::archive::Before;
use crate::tools::offline::{self, Changes, Checked, Contents, NewCluster, OfflineError};
use objections::{Intent, Objections, UserChoice, Weight};

#[derive(Args, Debug)]
pub(in crate::cli) struct Restore {
    /// The backup: a directory, a tar file, or - for standard input. Or the directory of scheduled backups.
    backup: PathBuf,
    /// Restore the data as it was before this log entry. With backups by --follow, also before a time: '2027-01-02
    /// 15:04 UTC', 'yesterday 16:04 +01:00' or '2h ago'. All nodes must reach the same entry.
    #[arg(long, value_name = "INDEX|TIME", value_parser = Before::parse)]
    before: Option<Before>,
    /// A TOML file with the node's settings; flags and environment variables override it.
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Replace the data of the stopped node. The old data is kept in its subdirectory old-1, old-2 and so on.
    #[arg(long)]
    in_place: bool,
    /// Only check the backup and the settings, and compare them with each other and with the data directory. The node
    /// may still run. The settings are not compared with those of other nodes, such as their CA or --lease-ms.
    #[arg(long)]
    dry_run: bool,
    /// Leave out the users, so that clients on 127.0.0.1 or with a certificate may do everything. Use this flag for all
    /// nodes of the new cluster, or for none.
    #[arg(long)]
    without_users: bool,
    /// Restore although that gives back a user, a token or a permission that was taken away later. The restored state is
    /// the same with and without this flag.
    #[arg(long)]
    accept_revoked: bool,
    #[command(flatten)]
    settings: Settings,
}

pub(super) fn run(
    restore: Restore,
    configuration: &Configuration,
    disk: &Arc<dyn Disk>,
) -> Result<ExitCode, OfflineError> {
    let Restore {
        backup,
        before: wanted,
        settings,
        without_users,
        accept_revoked,
        in_place,
        dry_run,
        config,
    } = restore;
    let plan = match settings.plan() {
        Ok(plan) => plan,
        Err(error) => return Ok(refuse(&error, configuration)),
    };
    let Plan { server, peer_address, .. } = &plan;
    // Settings with --join name no other replica, so a restore would make each node a cluster of one.
    if let Some(address) = &server.join {
        let error = WrongSetting(format!(
            "--join is {address}, but a restored node begins a new cluster: instead, give --quorum, and --replica \
             for each node of the new cluster. 'quorate-server check BACKUP' shows those of the backup"
        ));
        return Ok(refuse(&error, configuration));
    }
    // With the default settings, each node would become a cluster of its own.
    if let (true, None, None, Ok(old)) =
        (in_place, &config, peer_address, Identity::load(&**disk, &server.data))
        && old.quorums.replicas() > server.identity.quorums.replicas()
    {
        let (node, replicas) = (old.node, old.quorums.replicas());
        return Err(OfflineError::WrongUse(format!(
            "this is node {node} of {replicas}, and would become a cluster of one: give its settings, with --config or --replica"
        )));
    }
    if let Some(warning) = odd_name(&server.identity.cluster) {
        message::say(PROGRAM, warning);
    }
    let users = match (without_users, accept_revoked) {
        (true, _) => UserChoice::LeaveOut,
        (false, true) => UserChoice::AcceptRevoked,
        (false, false) => UserChoice::RefuseRevoked,
    };
    let intent = Intent { plan: &plan, users, in_place, has_settings_file: config.is_some() };
    if dry_run {
        // A file has all settings of the node. Flags may be only those that matter to a restore.
        return check_only(disk, &backup, wanted, intent, config.is_some());
    }
    let fresh = directory::random_incarnation()?;
    let replacement = in_place.then(|| replace(&**disk, &server.data)).transpose()?;
    let to = replacement.as_ref().map_or_else(|| server.data.clone(), Replacement::new_data_path);
    let advised = |error| match &replacement {
        Some(replacement) => advise_on_room(error, &replacement.kept_directories(), ""),
        None => error,
    };
    let input = Input::open_as_given(disk, &backup, nearest_directory(&server.data)).map_err(advised)?;
    let other_backups = offline::scheduled_backups(&*input.disk, &input.path)?;
    let (input, before) = input.choose(wanted)?;
    offline::refuse_unless_empty(&**disk, &input.path, &to)?;
    let checked = check_backup(&input, before).ok();
    let replaced = in_place.then(|| server.data.clone());
    let changes = Changes { without_users, before, replaced, other_backups, takeover: None };
    let mut cluster = NewCluster::read(&*input.disk, &input.path, changes)?;
    let reached = Reached::find(&input, Some(cluster.last() + 1), wanted)?;
    let comparison = intent.compare(&input, reached.last)?;
    cluster.stay_above_offset(comparison.offset_max);
    if Objections::find(intent, &comparison, checked.as_ref(), reached.last).say() == Weight::Refusal {
        return Err(OfflineError::WrongUse("the restore is refused, and nothing was changed".into()));
    }
    // The copy of a pipe makes room for the new checkpoint.
    drop(input);
    if let Some(replacement) = &replacement {
        cluster.check_room(replacement).map_err(advised)?;
    }
    let restored =
        cluster.write(disk, &to, &server.identity, fresh, server.segment_bytes).map_err(advised)?;
    let old = replacement.map(commit).transpose()?.unwrap_or_default();
    let text = describe_restored(&server.data.display().to_string(), &restored, &reached)
        + &describe_contents(&restored.contents)
        + &old;
    report(&text, ExitCode::SUCCESS)
}

/// Checks the backup, as far as the state before an entry needs it.
fn check_backup(input: &Input, before: Option<Index>) -> Result<Checked, OfflineError> {
    offline::check_up_to(
        &*input.disk,
        &input.path,
        before.map_or(Index::MAX, |before| before.saturating_sub(1)),
    )
}

/// Checks all that needs neither the lock nor the memory of the node, which may still run.
fn check_only(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    wanted: Option<Before>,
    intent: Intent<'_>,
    has_all_settings: bool,
) -> Result<ExitCode, OfflineError> {
    let Intent { plan, in_place, .. } = intent;
    let server = &plan.server;
    let free_bytes = disk.free_bytes(nearest_directory(&server.data)).unwrap_or(u64::MAX);
    let (input, before) =
        Input::open_as_given(disk, backup, nearest_directory(&server.data))?.choose(wanted)?;
    match in_place {
        true => check_replaced(&**disk, &server.data)?,
        false => offline::refuse_unless_empty(&**disk, &input.path, &server.data)?,
    }
    offline::refuse_unless_backup(&*input.disk, &input.path)?;
    let checked = check_backup(&input, before)?;
    if !checked.ok {
        return report(&describe_check(&checked), EXIT_FAILURE.into());
    }
    let reached = Reached::find(&input, before, wanted)?;
    if reached.may_vary {
        message::say(PROGRAM, describe_reach(&reached, &input.path, backup));
        message::say(PROGRAM, format_args!("that is {}", reached.time));
    }
    let comparison = intent.compare(&input, reached.last)?;
    let mut objections = Objections::find(intent, &comparison, Some(&checked), reached.last);
    objections.check_start(plan, has_all_settings);
    objections.check_disk_space(&checked, free_bytes);
    let (verdict, code) = match objections.say() {
        Weight::Refusal => ("a restore would be refused; nothing was changed", EXIT_FAILURE.into()),
        Weight::Warning => {
            ("restore only if you accept these warnings; nothing was changed", EXIT_FAILURE.into())
        }
        Weight::Note if checked.membership.is_none() => ("the backup is intact", ExitCode::SUCCESS),
        Weight::Note => {
            ("the backup is intact, and has the same members and quorum as the settings", ExitCode::SUCCESS)
        }
    };
    report(&format!("node {}: {verdict}\n", server.identity.node), code)
}

/// Says how to name the same state later, and on other nodes. `chosen` is the backup that the argument `given` stands for.
fn describe_reach(&Reached { last, committed, .. }: &Reached, chosen: &Path, given: &Path) -> String {
    let is_inside = chosen != given && chosen.starts_with(given);
    let backup = if is_inside { format!("the backup {}", chosen.display()) } else { "this backup".into() };
    match committed == last {
        true => format!("a restore would reach entry {last}, as with --before {} and {backup}", last + 1),
        // The archive may yet get other entries with these indexes.
        false => format!(
            "a restore would reach entry {last}, which is not known to be committed, so give all nodes one tar file of {backup}"
        ),
    }
}

/// Checks the directory that `--in-place` would replace.
fn check_replaced(disk: &dyn Disk, data: &Path) -> Result<(), OfflineError> {
    if data.is_file() {
        return Err(OfflineError::WrongUse(format!(
            "{} is a file, but a directory is needed",
            data.display()
        )));
    }
    // This is normal after the loss of a disk, so it is no warning.
    if !disk.list(data).is_ok_and(|names| names.iter().any(|name| name == directory::IDENTITY)) {
        let data = std::path::absolute(data).unwrap_or(data.into());
        let note = format!("nothing would be replaced, as {} has no data of a node", data.display());
        message::say(PROGRAM, note);
    }
    check_owner(data)
}

/// The data directory, or its nearest parent that exists.
fn nearest_directory(data: &Path) -> &Path {
    data.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(Path::new("."))
}

/// Says if a new cluster is open, serves nothing yet, or shares nothing any more. The old one may have got its users
/// only after this copy was made.
pub(super) fn describe_contents(Contents { has_users, shard, region }: &Contents) -> String {
    let waits = shard.map(|shard| {
        format!(
            "This is shard {shard} of a sharded cluster. It serves no key until you start its nodes, and run \
             'quorate shards repair HOST:PORT' with an address of each restored shard.\n"
        )
    });
    let is_apart = region.as_ref().map(|(name, prefix)| {
        format!(
            "This was region {name}, but the new cluster is not a region: its keys that begin with \"{}\" are shared \
             no more. To share them again, run 'quorate regions remove {name} --force' at another region, delete them \
             here, and run 'quorate regions add {name}=HOST:PORT' there. If no other region is left, keep them.\n",
            prefix.escape_ascii()
        )
    });
    waits.or(is_apart).unwrap_or_default()
        + if *has_users {
            ""
        } else {
            "There are no users, so every client that the nodes let in has all permissions.\n"
        }
}

/// Adds the ways out to an error of a tool that works in place, if the disk lacks room.
pub(super) fn advise_on_room(error: OfflineError, movable: &[PathBuf], other_way: &str) -> OfflineError {
    if !error.is_disk_full() {
        return error;
    }
    let paths: Vec<_> = movable.iter().map(|path| path.display().to_string()).collect();
    let moving = if paths.is_empty() {
        String::new()
    } else {
        format!(", or move {} to another disk", paths.join(" and "))
    };
    OfflineError::Damaged(format!("{error}. Nothing was changed: enlarge the disk{moving}{other_way}"))
}

/// Puts the new data in place, and says where the old data is.
pub(super) fn commit(replacement: Replacement<'_>) -> Result<String, OfflineError> {
    let data = path::absolute(replacement.directory()).unwrap_or_else(|_| replacement.directory().into());
    let old = replacement.commit().map_err(|error| {
        OfflineError::Damaged(format!(
            "{error}. The node would start with the old or the new data: run this again"
        ))
    })?;
    let Some(old) = old else {
        return Ok(format!(
            "Nothing was replaced, as {} had no data: check that the node uses this directory.\n",
            data.display()
        ));
    };
    let earlier = if old.ends_with("old-1") { "" } else { " Earlier data has a lower number." };
    Ok(format!("The old data is in {}: remove it when you no longer need it.{earlier}\n", old.display()))
}
