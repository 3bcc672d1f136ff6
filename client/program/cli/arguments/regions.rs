//! The arguments of `quorate regions`, and of leaderless reads and writes.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::internal;
use quorate_client::regions::Named;
use quorate_protocol::region::{Conditions, REGIONS_MAX};
use quorate_protocol::user::is_name;

use super::keys::time_to_live;
use super::shards::DryRun;

const HEADING: &str = "Options for regions";

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate regions add eu=10.0.0.1:7401 us=10.1.0.1:7401 --prefix shared/
  quorate regions replicate   keep this running in each region
  quorate regions conflicts   show the writes that have lost
  quorate regions remove us   make that region an ordinary cluster
";

#[derive(Args, Debug)]
pub(in crate::cli) struct RegionOptions {
    /// For `get`, `set` and `delete` of a shared key: write to W and read from R of the regions, so that no single
    /// region is needed. Give --servers an address of each
    ///
    /// JSON has `copies` and `superseded` for a write, and `key` and `value` for a read.
    #[arg(long, value_name = "W,R", value_parser = quorums, global = true, help_heading = HEADING)]
    pub(in crate::cli) leaderless: Option<(usize, usize)>,
    /// For --leaderless. With 2, each key is linearizable. With 1, clocks order the writes, and a later one can
    /// lose [default: 2]
    #[arg(long, value_name = "1|2", global = true, help_heading = HEADING)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=2))]
    pub(in crate::cli) rounds: Option<u8>,
    /// For regions with other users or certificates: DIR/NAME is the --tls of region NAME if it has an
    /// `authority.pem`, and DIR/NAME/token is its --token-file [default: those of --servers]
    #[arg(long, env = "QUORATE_CREDENTIALS", hide_env_values = true, value_name = "DIR")]
    #[arg(global = true, help_heading = HEADING)]
    pub(in crate::cli) credentials: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(in crate::cli) enum RegionsCommand {
    /// Make clusters regions, and copy the shared keys to them; or change the addresses of a region
    ///
    /// Only one of the first regions may have shared keys already. To add further ones, name only those, and give
    /// --servers a present region. All regions must be within reach. If the command was interrupted or has failed,
    /// run it again: it continues. To undo the change, remove the new regions.
    Add {
        /// A name, and the addresses at which the other regions reach the nodes as clients
        #[arg(value_name = "NAME=HOST:PORT,…", required = true, value_parser = named)]
        regions: Vec<Named>,
        /// The keys that begin with this are shared. The first regions need it, and it cannot change
        #[arg(long)]
        prefix: Option<OsString>,
        /// How long a deleted key is remembered after all regions know of it. It cannot change [default: 10m]
        #[arg(long, value_name = "DURATION", value_parser = time_to_live, requires = "prefix")]
        keep_tombstones: Option<Duration>,
        /// With `local`, each region decides conditions, increments and new TTLs by its own copy. A lock or counter
        /// holds only if one region alone writes its key. This sets all regions, also later [default: as it is; at first `refused`]
        #[arg(long, value_name = "local|refused", value_parser = conditions)]
        conditions: Option<Conditions>,
        #[command(flatten)]
        dry: DryRun,
    },
    /// Send the changes of the region of --servers to all others, until Ctrl-C
    ///
    /// Each region needs one replicator, near its nodes; a second one does no harm. It keeps no state, finds new
    /// regions by itself, and tries again after each failure.
    Replicate,
    /// Print the writes that have lost against one in another region, the oldest first
    ///
    /// Each region keeps its latest 1000 conflicts, with 4 KiB of each lost value. The table shows only how a value
    /// begins; --raw and `--format json` print all that is kept.
    ///
    /// If a region fails, the command prints the rest, and fails, too. JSON has `found_at_ms`, `key`, `won`,
    /// `lost`, `value` and its full size in `value_bytes`. `won` and `lost` name regions, and are null for a
    /// leaderless client or a removed region. `value` is null for a delete.
    Conflicts {
        /// Print only the conflicts of this key
        key: Option<OsString>,
        /// Ask only the region of --servers
        #[arg(long)]
        here: bool,
        /// Print only the bytes of the value that KEY has lost last; exit code 3 if there is none
        #[arg(long, requires = "key")]
        raw: bool,
    },
    /// Make a region an ordinary cluster with its keys, after the others have its last writes
    ///
    /// If the command was interrupted, or has not reached the region, run it again with the --servers of that region.
    Remove {
        /// The name of the region
        name: String,
        /// Remove it even if it does not answer, or its data is an earlier copy. Its unsent writes are lost
        ///
        /// JSON then has `lost_ms`, how far back its writes may be lost, and `lost_since_ms`, that moment as a Unix
        /// time. They are null if that is unknown.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        dry: DryRun,
    },
}

fn named(text: &str) -> Result<Named, String> {
    match text.split_once('=') {
        Some((name, addresses)) if is_name(name) => {
            Ok((name.into(), internal::checked_addresses([addresses]).map_err(|error| error.to_string())?))
        }
        _ => Err("write a name of letters, digits, '-', '_' or '.', and addresses: eu=10.0.0.1:7401".into()),
    }
}

fn conditions(text: &str) -> Result<Conditions, &'static str> {
    match text {
        "local" => Ok(Conditions::Local),
        "refused" => Ok(Conditions::Refused),
        _ => Err("write `local` or `refused`"),
    }
}

fn quorums(text: &str) -> Result<(usize, usize), String> {
    let number = |text: &str| text.parse().ok().filter(|number| (1..=REGIONS_MAX).contains(number));
    let both = text.split_once(',').and_then(|(w, r)| number(w).zip(number(r)));
    both.ok_or_else(|| format!("write two numbers from 1 to {REGIONS_MAX}, for example 2,2"))
}
