//! The subcommands, above all the offline tools. `report` turns their results into text.

use std::io::{self, BufRead, BufWriter, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use quorate_command_line::help::usual;
use quorate_command_line::{duration, message};
use quorate_protocol::Index;
use serde::Serialize;

#[cfg(feature = "tls")]
use super::certificates::{self, Certificates};
use super::configuration::Configuration;
use super::local::{self, Local};
use super::reference::Reference;
use super::report::{
    describe_check, describe_doubt, describe_manifest, describe_restored, describe_skipped, fit,
};
use super::schedule;
use super::settings::{Plan, Settings};
use super::{Command, EXIT_FAILURE, EXIT_WRONG_SETTING, PROGRAM, WrongSetting, fail, odd_name, refuse};
use crate::directory::{self, DirectoryError, SharedLock};
use crate::disk::Disk;
use crate::offline::{
    self, Backup, Changes, Checked, Contents, Doubt, DumpSettings, Lacking, OfflineError, Restored, Survivor,
};

/// The tools that the program can run instead of a replica.
#[derive(Subcommand, Debug)]
pub(super) enum Tool {
    /// Run a whole cluster on this machine, for trials and development
    ///
    /// Starts one process for each node, listening only at 127.0.0.1, and says how to reach them once the
    /// cluster takes writes. If a node ends after that, the others go on. Ctrl-C stops all nodes. The
    /// next start goes on with their data.
    #[command(after_long_help = local::AFTER_HELP)]
    Local(Local),
    /// Verify a data directory or a backup, offline
    ///
    /// Says what it holds, what is wrong and where.
    ///
    /// Reads everything and changes nothing: identity, both copies of the vote, every checkpoint down to the
    /// hash of its file, every batch and entry of the log, and whether the log reaches back to the
    /// checkpoints. It does not stop at the first problem. Traces of a crash that the next start repairs are
    /// notes, not errors.
    #[command(after_help = "\
Checkpoints of two replicas at the same entry have the same BLAKE3 hash if the
replicas hold the same data.

The directory of a running node is refused, because it changes while it is read:
check a backup instead. No node can start on the directory while it is checked.

Exit codes:
  0  nothing is wrong
  1  something is wrong
  2  usage error
  3  a node runs on the directory")]
    Check(Check),
    /// Print the log or a checkpoint of a data directory or a backup
    ///
    /// Each line is an entry: index, term, and what it does. Damage is reported in a line that begins with
    /// !!, and printing continues with the next intact data. Entries that a later truncation removed are left
    /// out unless --batches asks for everything in the files.
    #[command(after_help = "\
If a node runs on the directory, its latest writes may look damaged: print a
backup instead.

Exit codes:
  0  everything was printed
  1  something is damaged
  2  usage error")]
    Dump(Dump),
    /// Back up the data of a node, which may be running
    ///
    /// Copies the newest checkpoint and the log after it into a new directory, on the same machine and
    /// without disturbing the node. Everything copied is verified and synced. The manifest is written last:
    /// without it the backup is not finished, and restore refuses it.
    ///
    /// With --every, the command makes a backup whenever the newest one is as old as the interval, until
    /// SIGTERM or Ctrl-C. A restart makes no extra backup. TO is then a directory that holds all backups,
    /// each named by its time. Each is checked before an older one is removed. A failure is logged, and the
    /// next try follows after the interval, or at the next start.
    ///
    /// If the directory shows that it may lack acknowledged writes, for example because its node was removed,
    /// the backup is made with a warning. With --every, its name then ends with -doubtful, and it replaces no
    /// good backup. A learner gets only the warning.
    #[command(after_help = "\
Back up the leader, as a follower may hold less. The backup may be moved or
copied as a directory, and 'quorate-server check TO' verifies it at any time.

A backup every 6 hours, and those of the last week:

  quorate-server backup DIR TO --every 6h --keep 28

Exit codes:
  0  done, or stopped on request
  1  failed, or the node's data is damaged
  2  usage error
  3  another process makes backups in the directory TO")]
    Backup(BackUp),
    /// Make the data directory of a node of a new cluster from a backup
    ///
    /// Give this command the settings with which the node will be started, as flags, environment variables or
    /// a file. Only those that concern the data directory have an effect. Every node of the new cluster is
    /// restored from the same backup, each with its own --id and --data, and then started as usual: the nodes
    /// form a cluster once all of them have met. Nodes that were restored from different backups, or not at
    /// all, are refused.
    ///
    /// This is not for one node of a cluster that still takes writes: start such a node with an empty
    /// directory instead.
    ///
    /// Everything in the backup is restored, even the entries after its last known commit index: the last
    /// acknowledged writes may be among them.
    #[command(after_help = "\
Three nodes from one backup:

  quorate-server restore BACKUP --id 1 --data node-1 --quorum 2 \\
      --replica 1=127.0.0.1:7501 --replica 2=127.0.0.1:7502 \\
      --replica 3=127.0.0.1:7503
  (and with --id 2 --data node-2, and --id 3 --data node-3)

Exit codes:
  0  done
  1  failed, or the backup is damaged
  2  usage error")]
    #[command(mut_args = usual(&["config", "without-users", "id", "data", "replica", "quorum"]))]
    Restore(Box<Restore>),
    /// Make a cluster of one from the only copy left: the last resort
    ///
    /// For a cluster whose other members are lost for good. First says what this copy has and what may be
    /// lost, and asks for the cluster's name as a confirmation. Then makes a new data directory with
    /// everything that the copy has, also the entries that are not known to be committed. The directory of
    /// the copy is not changed, and no node can start on it meanwhile.
    #[command(after_help = "\
If two or more copies are left, back up the one that holds most, and restore the
backup: 'quorate-server check DIR' shows the last entry of each and its term.

Exit codes:
  0  done
  1  failed, or the copy is damaged
  2  usage error, or not confirmed: nothing was changed
  3  a node runs on the directory")]
    Recover(Recover),
    /// Make the TLS certificates for nodes and clients
    #[cfg(feature = "tls")]
    Certificates(Certificates),
    #[command(flatten)]
    Reference(Reference),
}

#[derive(Args, Debug)]
pub(super) struct Check {
    /// The data directory or backup.
    dir: PathBuf,
    /// The output format.
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Format {
    Text,
    Json,
}

#[derive(Args, Debug)]
pub(super) struct Dump {
    /// The data directory or backup.
    dir: PathBuf,
    /// The first entry to print.
    #[arg(long, value_name = "INDEX", default_value_t = 1)]
    from: Index,
    /// The last entry to print [default: the last there is].
    #[arg(long, value_name = "INDEX")]
    to: Option<Index>,
    /// Print segments, batches and truncations too, and entries that a later truncation removed.
    #[arg(long)]
    batches: bool,
    /// Print the records of the newest checkpoint, or of the one at INDEX, instead of log entries.
    #[arg(long, value_name = "INDEX", num_args = 0..=1, conflicts_with_all = ["from", "to", "batches"])]
    checkpoint: Option<Option<Index>>,
    /// Print keys and values as a whole, instead of their first 64 bytes, and the results that client
    /// sessions keep.
    #[arg(long)]
    full: bool,
}

#[derive(Args, Debug)]
pub(super) struct BackUp {
    /// The node's data directory.
    dir: PathBuf,
    /// The directory for the backup; must be empty or absent. With --every, the directory for all backups.
    to: PathBuf,
    /// Make a backup whenever the newest one is this old, for example 30m, 6h or 1d.
    #[arg(long, value_name = "INTERVAL", value_parser = interval)]
    every: Option<Duration>,
    /// The number of backups to keep with --every. Older ones stay, too, if they are of another cluster or
    /// hold more than the newer ones.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 7,
        requires = "every",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    keep: u32,
}

/// Reads the time between two backups: at most a year.
fn interval(text: &str) -> Result<Duration, String> {
    duration::parse(text, 365 * 24)
}

#[derive(Args, Debug)]
pub(super) struct Restore {
    /// The backup.
    backup: PathBuf,
    /// A TOML file with the node's settings; flags and environment variables override it.
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Leave out the users, so that every client has all permissions in the new cluster. Use this flag for all
    /// nodes of the new cluster, or for none.
    #[arg(long)]
    without_users: bool,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Args, Debug)]
pub(super) struct Recover {
    /// The data directory of the copy.
    dir: PathBuf,
    /// Make a cluster of one node. This flag is always needed.
    #[arg(long)]
    as_single: bool,
    /// The new data directory; must be empty or absent [default: DIR-recovered].
    #[arg(long, value_name = "NEW")]
    output: Option<PathBuf>,
    /// The cluster's name as a confirmation, for scripts: without this flag, the command asks for the name.
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
    /// Recover a damaged copy, too: the entries before the first damage of the log.
    #[arg(long)]
    despite_damage: bool,
}

impl Tool {
    /// The configuration file, if the tool uses settings.
    pub(super) fn configuration(&self) -> Option<&Path> {
        match self {
            Self::Restore(restore) => restore.config.as_deref(),
            _ => None,
        }
    }
}

/// Runs a tool. Prints the remarks on settings only if the tool uses settings.
pub(super) fn run(
    tool: Tool,
    remarks: &[String],
    configuration: &Configuration,
    disk: &Arc<dyn Disk>,
) -> ExitCode {
    if matches!(tool, Tool::Restore(_)) {
        remarks.iter().for_each(|remark| message::say(PROGRAM, remark));
    }
    let done = match tool {
        Tool::Local(cluster) => Ok(local::run(&cluster)),
        Tool::Check(check) => run_check(&check, &**disk),
        Tool::Dump(dump) => run_dump(&dump, &**disk),
        Tool::Backup(backup) => run_backup(&backup, disk),
        Tool::Restore(restore) => run_restore(*restore, configuration, disk),
        Tool::Recover(recover) => run_recover(&recover, disk),
        #[cfg(feature = "tls")]
        Tool::Certificates(tool) => {
            certificates::run(&tool).and_then(|text| report(&text, ExitCode::SUCCESS))
        }
        Tool::Reference(reference) => run_reference(&reference),
    };
    match done {
        Ok(code) => code,
        // The output may go to a program that ends early, such as `head`. As in other tools, this is not an
        // error.
        Err(OfflineError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => fail(&error, error.exit_code()),
    }
}

fn run_reference(reference: &Reference) -> Result<ExitCode, OfflineError> {
    match reference.render::<Command>() {
        Ok(text) => print(text).map(|()| ExitCode::SUCCESS),
        Err(error) => Ok(fail(&error, EXIT_WRONG_SETTING)),
    }
}

fn print(text: impl AsRef<[u8]>) -> Result<(), OfflineError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref())?;
    Ok(out.flush()?)
}

/// Prints a text and returns `code`, even if the program that reads the output has ended.
fn print_and(text: &str, code: ExitCode) -> Result<ExitCode, OfflineError> {
    match print(text) {
        Err(OfflineError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(code),
        printed => printed.map(|()| code),
    }
}

/// Like [`print_and`], but wraps long lines if the output is a terminal.
fn report(text: &str, code: ExitCode) -> Result<ExitCode, OfflineError> {
    if io::stdout().is_terminal() { print_and(&fit(text), code) } else { print_and(text, code) }
}

/// The output of `check --format json`.
#[derive(Serialize)]
struct Judged {
    #[serde(flatten)]
    checked: Checked,
    doubt: Option<Doubt>,
}

fn warn_of(doubt: Option<Doubt>) {
    if let Some(doubt) = doubt {
        message::say(PROGRAM, format_args!("warning: {}", describe_doubt(doubt)));
    }
}

fn run_check(check: &Check, disk: &dyn Disk) -> Result<ExitCode, OfflineError> {
    let (checked, doubt) = offline::check_and_judge(disk, &check.dir)?;
    let code = if checked.ok { ExitCode::SUCCESS } else { EXIT_FAILURE.into() };
    match check.format {
        Format::Text => report(&describe_check(&checked, doubt), code),
        Format::Json => {
            let text = serde_json::to_string_pretty(&Judged { checked, doubt })
                .expect("all keys of a report are names");
            print_and(&(text + "\n"), code)
        }
    }
}

fn run_dump(dump: &Dump, disk: &dyn Disk) -> Result<ExitCode, OfflineError> {
    let to = dump.to.unwrap_or(Index::MAX);
    if dump.from > to {
        return Err(OfflineError::WrongUse(format!("--from {} is after --to {to}", dump.from)));
    }
    if let Err(DirectoryError::InUse { holder, .. }) = SharedLock::take(disk, &dump.dir) {
        message::say(
            PROGRAM,
            format_args!("the directory is in use by {holder}: the latest writes may look damaged"),
        );
    }
    let settings = DumpSettings {
        entries: dump.from..=to,
        batches: dump.batches,
        full: dump.full,
        checkpoint: dump.checkpoint,
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let damaged = offline::dump(disk, &dump.dir, &settings, &mut out)?;
    out.flush()?;
    if damaged == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    Ok(fail(
        &format!("damaged parts: {damaged}; see the lines that begin with !!, or run 'quorate-server check'"),
        EXIT_FAILURE,
    ))
}

fn run_backup(backup: &BackUp, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    if let Some(every) = backup.every {
        return Ok(schedule::run(disk, &backup.dir, &backup.to, every, backup.keep as usize));
    }
    let Backup { manifest, passed_over } = offline::backup(&**disk, &backup.dir, &backup.to)?;
    passed_over.iter().for_each(|skipped| message::say(PROGRAM, describe_skipped(skipped)));
    warn_of(Doubt::load(&**disk, &backup.to));
    let text = format!("backup {}\n{}", backup.to.display(), describe_manifest(&manifest));
    report(&text, ExitCode::SUCCESS)
}

fn run_restore(
    restore: Restore,
    configuration: &Configuration,
    disk: &Arc<dyn Disk>,
) -> Result<ExitCode, OfflineError> {
    let Restore { backup, settings, without_users, .. } = restore;
    let Plan { server, .. } = match settings.plan() {
        Ok(plan) => plan,
        Err(error) => return Ok(refuse(&error, configuration)),
    };
    // Settings with --join name no other replica, so a restore would make each node a cluster of one.
    if let Some(address) = &server.join {
        let error = WrongSetting(format!(
            "--join is {address}, but a restored node begins a new cluster: instead, give --quorum, and --replica \
             for each node of the new cluster"
        ));
        return Ok(refuse(&error, configuration));
    }
    if let Some(warning) = odd_name(&server.identity.cluster) {
        message::say(PROGRAM, warning);
    }
    let fresh = directory::random_incarnation()?;
    let changes = Changes { without_users, ..Changes::default() };
    let (restored, contents) = offline::restore_with(
        disk,
        &backup,
        &server.data,
        &server.identity,
        fresh,
        server.segment_bytes,
        changes,
    )?;
    warn_of(offline::check_and_judge(&**disk, &backup).ok().and_then(|(_, doubt)| doubt));
    let text =
        describe_restored(&server.data.display().to_string(), &restored) + &describe_contents(contents);
    report(&text, ExitCode::SUCCESS)
}

fn run_recover(recover: &Recover, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    let refuse = |why: &str| Err(OfflineError::WrongUse(why.to_owned()));
    if !recover.as_single {
        return refuse("recover makes a new cluster of one node: add --as-single if you want that");
    }
    let found = Survivor::find(&**disk, &recover.dir, recover.output.as_deref())?;
    if let (Some(damage), false) = (&found.damage, recover.despite_damage) {
        return Err(OfflineError::Damaged(format!(
            "{damage}; only entries up to {} can be recovered: add --despite-damage if you can do without later ones",
            found.last
        )));
    }
    report(&describe_survivor(&found), ExitCode::SUCCESS)?;
    let name = &found.identity.cluster;
    let is_confirmed = match &recover.confirm {
        Some(confirmed) => confirmed == name,
        None => is_typed(name)?,
    };
    if !is_confirmed {
        return refuse("this is not the cluster's name, so nothing was changed");
    }
    let (restored, contents) = found.recover_contents(disk, directory::random_incarnation()?)?;
    report(&describe_contents(contents), ExitCode::SUCCESS)?;
    report(&describe_recovered(&found, &restored), ExitCode::SUCCESS)?;
    // A command is not wrapped, so that it can be copied.
    print_and(&start_command(&found.to, &restored), ExitCode::SUCCESS)
}

/// Says if a new cluster is open, serves nothing yet, or shares nothing any more. The old one may have got its users
/// only after this copy was made.
fn describe_contents(Contents { has_users, shard, region }: Contents) -> String {
    let waits = shard.map(|shard| {
        format!(
            "This is shard {shard} of a sharded cluster. It serves no key until you start its nodes, and run \
             'quorate shards repair HOST:PORT' with an address of each restored shard.\n"
        )
    });
    let is_apart = region.map(|(name, prefix)| {
        format!(
            "This was region {name}, but the new cluster is no region: its keys that begin with \"{}\" are shared \
             no more. To share them again, run 'quorate regions remove {name} --force' at another region, delete them \
             here, and run 'quorate regions add {name}=HOST:PORT' there. If no other region is left, keep them.\n",
            prefix.escape_ascii()
        )
    });
    waits.or(is_apart).unwrap_or_default()
        + if has_users { "" } else { "There are no users, so every client has all permissions.\n" }
}

/// Asks for the cluster's name, and returns whether the next line of the input is this name.
fn is_typed(name: &str) -> Result<bool, OfflineError> {
    print_and("Type the cluster's name to continue: ", ExitCode::SUCCESS)?;
    let mut typed = Vec::new();
    // A longer line cannot be the name, so its end is not read.
    let line_bytes_max = name.len() as u64 + 2;
    let read = io::stdin().lock().take(line_bytes_max).read_until(b'\n', &mut typed);
    Ok(read.is_ok() && !typed.is_empty() && typed.trim_ascii_end() == name.as_bytes().trim_ascii_end())
}

fn describe_survivor(found: &Survivor) -> String {
    let Survivor { identity, committed, last, .. } = found;
    let (from, to) = (found.directory.display(), found.to.display());
    let later = match last - committed {
        0 => "There are no later ones.".to_owned(),
        1 => "One later entry is kept, too: it may or may not have been acknowledged.".to_owned(),
        later => format!("{later} later entries are kept, too: they may or may not have been acknowledged."),
    };
    let damage = found.damage.as_ref().map_or_else(String::new, |damage| {
        format!("The copy is damaged, so entries after {last} may be missing: {damage}\n")
    });
    let doubt =
        found.doubt.map_or_else(String::new, |doubt| format!("Warning: {}.\n", describe_doubt(doubt)));
    let lacking = match found.lacking {
        Lacking::Nothing => {
            "No acknowledged write is lost, unless the members or the quorum were changed while this node was \
             away: every write had to be stored here."
                .to_owned()
        }
        Lacking::HeldByOthers(quorums) => format!(
            "Acknowledged writes may be lost: {n} of {m} members had to store a write, and {n} of the lost members \
             can have stored the last writes without this one.",
            n = quorums.quorum(),
            m = quorums.replicas()
        ),
        Lacking::Unknown if damage.is_empty() && doubt.is_empty() => {
            "Acknowledged writes may be lost: this node was only just becoming a voting member.".to_owned()
        }
        Lacking::Unknown => "Acknowledged writes may be lost.".to_owned(),
    };
    format!(
        "{from} has the copy of node {} of the cluster \"{}\".\n\
         Entries up to {committed} are known to be committed. {later}\n\
         {damage}{doubt}{lacking}\n\
         The new cluster of one node goes to {to}. Nothing in {from} is changed.\n\
         Continue only if the other members are lost for good. They cannot join the new cluster, but if enough of \
         them start again, they continue the old one.\n",
        identity.node, identity.cluster
    )
}

fn describe_recovered(found: &Survivor, restored: &Restored) -> String {
    let (keys, last, origin) = (restored.checkpoint.keys, restored.manifest.last, restored.checkpoint.index);
    format!(
        "recovered {}, which has {keys} keys and the log entries up to {last}\n\
         New revisions and fencing tokens are above {origin}, beyond those of the old cluster.\n\
         {} has a backup of the copy: remove it when the new cluster works.\n\
         The new cluster has another id: make new clients, and never start an old node with its old data.\n\
         Start the node with this command. Add its --listen, and --replica with its own address alone if other \
         nodes are to join. Leave out --quorum, --leader and --join of the old cluster:\n",
        found.to.display(),
        found.backup.display()
    )
}

/// The command that starts the new cluster's node, for a shell.
fn start_command(data: &Path, restored: &Restored) -> String {
    let identity = &restored.identity;
    format!(
        "    quorate-server --id {} --data {} --cluster {} --durability {}\n",
        identity.node,
        quoted(&data.display().to_string()),
        quoted(&identity.cluster),
        identity.durability
    )
}

/// Quotes a text for a shell, if necessary.
fn quoted(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:,@%+=".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
