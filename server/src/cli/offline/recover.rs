//! `quorate-server recover`: says what the only copy has, and makes a cluster of one from it.

use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;

use super::input::{data_directory, replace};
use super::restore::{advise_on_room, commit, describe_contents};
use super::{print_and, quoted, report};
use crate::cli::report::describe_doubt;
use crate::storage::directory::{self, DATA_NAMES};
use crate::storage::disk::Disk;
use crate::tools::offline::{Doubt, Lacking, OfflineError, Restored, Survivor, display_time};

#[derive(Args, Debug)]
pub(in crate::cli) struct Recover {
    /// The data directory of the copy, or its node's settings file.
    dir: PathBuf,
    /// Make a cluster of one node. This flag is always needed.
    #[arg(long)]
    as_single: bool,
    /// Replace the data in DIR, so that the node starts with its settings unchanged. The old data is kept in the
    /// subdirectory old-1, old-2 and so on.
    #[arg(long, conflicts_with = "output")]
    in_place: bool,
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

pub(super) fn run(recover: &Recover, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    let refuse = |why: &str| Err(OfflineError::WrongUse(why.to_owned()));
    if !recover.as_single {
        return refuse("recover makes a new cluster of one node: add --as-single if you want that");
    }
    let data = data_directory(&recover.dir)?;
    Survivor::refuse_other(&**disk, &data)?;
    let replacement = recover.in_place.then(|| replace(&**disk, &data)).transpose()?;
    let found = match &replacement {
        Some(replacement) => Survivor::in_place(&**disk, &data, replacement)?,
        None => Survivor::find(&**disk, &data, recover.output.as_deref())?,
    };
    let name = &found.identity.cluster;
    if recover.in_place
        && recover.confirm.iter().all(|confirmed| confirmed == name)
        && found.has_taken_over(&**disk)
    {
        return report("This node has taken over already: start it.\n", ExitCode::SUCCESS);
    }
    if let (Some(damage), false) = (&found.damage, recover.despite_damage) {
        return Err(OfflineError::Damaged(format!(
            "{damage}; only entries up to {} can be recovered: add --despite-damage if you can do without later ones",
            found.last
        )));
    }
    _ = report(&describe_survivor(&found, recover.in_place), ExitCode::SUCCESS)?;
    let is_confirmed = match &recover.confirm {
        Some(confirmed) => confirmed == name,
        None => is_typed(name)?,
    };
    if !is_confirmed {
        return refuse("this is not the cluster's name, so nothing was changed");
    }
    let advised = |error| {
        let Some(replacement) = &replacement else { return error };
        let mut earlier = replacement.kept_directories();
        earlier.retain(|path| !DATA_NAMES.iter().any(|name| path.ends_with(name)));
        advise_on_room(error, &earlier, ", or give --output on another disk instead of --in-place")
    };
    let fresh = directory::random_incarnation()?;
    let restored = found.recover(disk, fresh, replacement.as_ref()).map_err(advised)?;
    _ = report(&describe_contents(&restored.contents), ExitCode::SUCCESS)?;
    if let Some(replacement) = replacement {
        let text = describe_recovered(&data, &restored) + &commit(replacement)?;
        return report(&(text + "Start the node with its settings unchanged.\n"), ExitCode::SUCCESS);
    }
    let next = format!(
        "{} has a backup of the copy: remove it when the new cluster works.\n\
         Start the node with this command. Add its --listen, and --replica with its own address if other nodes are \
         to join:\n",
        found.backup.display()
    );
    _ = report(&(describe_recovered(&found.to, &restored) + &next), ExitCode::SUCCESS)?;
    // A command is not wrapped, so that it can be copied.
    print_and(&start_command(&found.to, &restored), ExitCode::SUCCESS)
}

/// Asks for the cluster's name, and returns whether the next line of the input is this name.
fn is_typed(name: &str) -> Result<bool, OfflineError> {
    _ = print_and("Type the cluster's name to continue: ", ExitCode::SUCCESS)?;
    let mut typed = Vec::new();
    // A longer line cannot be the name, so its end is not read.
    let line_bytes_max = name.len() as u64 + 2;
    let read = io::stdin().lock().take(line_bytes_max).read_until(b'\n', &mut typed);
    Ok(read.is_ok() && !typed.is_empty() && typed.trim_ascii_end() == name.as_bytes().trim_ascii_end())
}

fn describe_survivor(found: &Survivor, in_place: bool) -> String {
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
    let doubt = match found.doubt {
        Some(Doubt::Learner) => "This node is a learner, so no write has waited for it.\n".into(),
        Some(doubt) => format!("Warning: {}.\n", describe_doubt(doubt)),
        None => String::new(),
    };
    let time = match found.last_time.map(|(ms, later)| (display_time(ms / 1000), later)) {
        Some((time, 0)) => format!("Its last write is from {time}."),
        Some((time, later)) => format!("Its last write with a time is from {time}, and it has {later} more."),
        None => "The time of its last write is not known, as the log has no time for plain writes.".into(),
    };
    let place = match in_place {
        true => "It becomes a new cluster of one node, and keeps the old data aside.".into(),
        false => format!("The new cluster of one node goes to {to}. Nothing in {from} is changed."),
    };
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
         {time}\n{damage}{doubt}{lacking}\n\
         {place}\n\
         Continue only if the other members are lost for good. They cannot join the new cluster, but if enough of \
         them start again, they continue the old one.\n",
        identity.node, identity.cluster
    )
}

fn describe_recovered(data: &Path, restored: &Restored) -> String {
    let keys = restored.checkpoint.keys;
    let last = restored.manifest.last;
    let origin = restored.checkpoint.index;
    format!(
        "recovered {}, which has {keys} keys and the log entries up to {last}\n\
         New revisions and fencing tokens are above {origin}, beyond those of the old cluster.\n\
         The new cluster has another id: restart all clients, and never start an old node with its old data.\n",
        data.display()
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
