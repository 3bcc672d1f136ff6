//! What speaks against a restore. The dry run and the restore itself make the same list.

use quorate_command_line::message;
use quorate_protocol::Index;
use quorate_protocol::shard::ShardId;

use super::super::differences::{Planned, differences_from_directory, lost_learners};
use super::super::input::Input;
use crate::cli::PROGRAM;
use crate::cli::report::describe_doubt;
use crate::node::data_bytes_max;
use crate::serve::settings::Plan;
use crate::tools::offline::{self, Checked, Comparison, Evidence, OfflineError, Regained, display_bytes};

/// What an objection prevents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Weight {
    /// Nothing.
    Note,
    /// The dry run fails, but the operator may intend this.
    Warning,
    /// The restore fails, too.
    Refusal,
}

/// What the operator has said about the users.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UserChoice {
    RefuseRevoked,
    AcceptRevoked,
    LeaveOut,
}

/// The restore that the operator has asked for.
#[derive(Clone, Copy)]
pub(super) struct Intent<'a> {
    pub(super) plan: &'a Plan,
    pub(super) users: UserChoice,
    pub(super) in_place: bool,
    pub(super) has_settings_file: bool,
}

impl Intent<'_> {
    /// Whether the settings are no more than the few flags with which a backup is tested.
    fn may_be_trial(&self) -> bool {
        !self.has_settings_file && self.plan.server.peers.is_empty()
    }

    /// Compares the state after the entry `last` of `input` with the later ones.
    pub(super) fn compare(&self, input: &Input, last: Index) -> Result<Comparison, OfflineError> {
        let server = &self.plan.server;
        let replaced = self.in_place.then_some((&*server.disk, &*server.data));
        Comparison::read(&*input.disk, &input.path, last, replaced)
    }
}

pub(super) struct Objections {
    list: Vec<(Weight, String)>,
    /// What to do about the revoked access in the list.
    advice: Option<String>,
    /// Whether the new cluster would have users.
    has_users: bool,
}

impl Objections {
    /// The objections to a restore up to the entry `last`.
    pub(super) fn find(
        intent: Intent<'_>,
        comparison: &Comparison,
        checked: Option<&Checked>,
        last: Index,
    ) -> Self {
        let Intent { plan, users, .. } = intent;
        let server = &plan.server;
        let has_users = comparison.has_users() && users != UserChoice::LeaveOut;
        let mut found = Self { list: Vec::new(), advice: None, has_users };
        if let Some(checked) = checked {
            found.add_all(Weight::Warning, checked.doubt.map(describe_doubt));
            found.compare_members(plan, checked);
            found.compare_memory(plan, checked);
        }
        if offline::was_restored_from(&*server.disk, &server.data, last) {
            let text =
                "this state was restored here before, and another restore undoes all writes since then";
            found.add(Weight::Warning, text);
        }
        found.list.extend(compare_shards(intent, comparison));
        match users {
            UserChoice::RefuseRevoked => found.compare_users(comparison, Weight::Refusal),
            UserChoice::AcceptRevoked => found.compare_users(comparison, Weight::Note),
            UserChoice::LeaveOut => {}
        }
        found
    }

    /// Adds what would keep the node from starting. Only a dry run asks, as a restore needs just some of the settings.
    pub(super) fn check_start(&mut self, plan: &Plan, has_all_settings: bool) {
        let mut errors = plan.start_errors(self.has_users);
        if has_all_settings {
            errors.extend(plan.advertise_error());
        }
        self.add_all(
            Weight::Warning,
            errors.iter().map(|error| format!("the node would not start: {error}")),
        );
    }

    /// Estimates what the restore itself checks exactly.
    pub(super) fn check_disk_space(&mut self, backup: &Checked, free_bytes: u64) {
        if checkpoint_bytes(backup) > data_bytes_max(free_bytes) {
            let free = display_bytes(free_bytes);
            self.add(
                Weight::Warning,
                format!("the {free} of free disk space may be too little for this backup"),
            );
        }
    }

    /// Prints the objections, the heaviest last, and returns its weight.
    pub(super) fn say(mut self) -> Weight {
        self.list.sort_by_key(|(weight, _)| *weight);
        for (weight, text) in &self.list {
            let label = match weight {
                Weight::Note => "",
                Weight::Warning => "warning: ",
                Weight::Refusal => "refused: ",
            };
            message::say(PROGRAM, format_args!("{label}{text}"));
        }
        if let Some(advice) = &self.advice {
            message::say(PROGRAM, advice);
        }
        self.list.last().map_or(Weight::Note, |(weight, _)| *weight)
    }

    fn add(&mut self, weight: Weight, text: impl Into<String>) {
        self.list.push((weight, text.into()));
    }

    fn add_all(&mut self, weight: Weight, texts: impl IntoIterator<Item = String>) {
        self.list.extend(texts.into_iter().map(|text| (weight, text)));
    }

    fn compare_members(&mut self, plan: &Plan, backup: &Checked) {
        if let Some(members) = &backup.membership {
            self.add_all(Weight::Note, lost_learners(members));
            self.add_all(Weight::Warning, Planned::of(plan).differences_from_backup(members));
        }
        self.add_all(Weight::Warning, differences_from_directory(plan, backup.membership.as_ref()));
    }

    /// A key takes more bytes in memory than in a checkpoint.
    fn compare_memory(&mut self, plan: &Plan, backup: &Checked) {
        let data_bytes = checkpoint_bytes(backup);
        let limit_bytes = plan.server.node.memory_bytes_max;
        if data_bytes > limit_bytes {
            let [data, limit] = [data_bytes, limit_bytes].map(display_bytes);
            let text = format!(
                "the backup's checkpoint has {data}, but --memory-mib allows {limit}, so the node may refuse writes"
            );
            self.add(Weight::Warning, text);
        }
    }

    /// Gives revoked access this weight.
    fn compare_users(&mut self, comparison: &Comparison, weight: Weight) {
        for path in &comparison.partly_read {
            let text = format!("{} cannot be read in full, so it may hide revoked access", path.display());
            self.add(Weight::Note, text);
        }
        let names: Vec<_> = comparison.with_newer_tokens().iter().map(|name| format!("{name:?}")).collect();
        if !names.is_empty() {
            let names = names.join(", ");
            self.add(
                Weight::Note,
                format!("the newer tokens of these users will not work after the restore: {names}"),
            );
        }
        for name in comparison.locked_out() {
            let whose =
                if comparison.has_administrator(name) { "that user's" } else { "another administrator's" };
            let text = format!(
                "the newest token of the administrator {name:?} will not work, so you need {whose} token from the time \
                 of the restored state, or --without-users"
            );
            self.add(Weight::Note, text);
        }
        let regained = comparison.regained();
        let Some(&(first, evidence, _)) = regained.first() else { return };
        self.add_all(
            weight,
            regained.iter().map(|(access, evidence, path)| access.describe(*evidence, path)),
        );
        let remedy = match first {
            Regained::OpenCluster => "add the users again with 'quorate users add'",
            Regained::User { .. } | Regained::Part { .. } => {
                "take it away again with 'quorate users remove', 'deny', or 'new-token' and then 'new-token --drop-old'"
            }
        };
        let effect = match evidence {
            Evidence::Revoked => "the restore gives back access that was taken away",
            Evidence::Lacking => "the restore may give back access that was taken away",
        };
        self.advice = Some(match (weight, evidence) {
            (Weight::Refusal, Evidence::Revoked) => format!(
                "{effect}. Restore a later state, or add --accept-revoked on every node, and as soon as they run, {remedy}"
            ),
            (Weight::Refusal, Evidence::Lacking) => format!(
                "{effect}. Add --accept-revoked on every node. If the audit log shows a revocation, {remedy}"
            ),
            (_, Evidence::Revoked) => format!("{effect}. As soon as the nodes run, {remedy}"),
            (_, Evidence::Lacking) => format!("{effect}. If the audit log shows a revocation, {remedy}"),
        });
    }
}

/// Only a replay would give the exact size of the data.
fn checkpoint_bytes(backup: &Checked) -> u64 {
    let intact = backup.checkpoints.iter().flat_map(|checkpoint| &checkpoint.whole);
    intact.map(|whole| whole.bytes).max().unwrap_or(0)
}

/// `--shard` is 1 if it is left out, so only another number shows what the operator means.
fn compare_shards(intent: Intent<'_>, comparison: &Comparison) -> Option<(Weight, String)> {
    let setting = intent.plan.server.shard.unwrap_or(1);
    let Some(restored) = comparison.shard else { return object_to_unsharded(setting, comparison) };
    let id = restored.id;
    let (weight, text) = match comparison.replaced_shard {
        _ if setting != 1 && setting != id => {
            (Weight::Refusal, format!("--shard is {setting}: use a backup of shard {setting}"))
        }
        Some(replaced) if replaced.id != id => (
            if setting == 1 { Weight::Refusal } else { Weight::Warning },
            format!("the data directory has shard {0}: use a backup of shard {0}", replaced.id),
        ),
        Some(replaced) if replaced.origin != restored.origin => {
            (Weight::Warning, format!("the data directory has shard {id} of another sharded cluster"))
        }
        None if setting != id => (
            if intent.may_be_trial() { Weight::Warning } else { Weight::Refusal },
            format!(
                "the settings are those of shard 1: use a backup of shard 1. Only if this node belongs to shard {id}, \
                 set --shard {id}"
            ),
        ),
        Some(_) | None => return None,
    };
    Some((weight, format!("the backup is of shard {id}, but {text}")))
}

fn object_to_unsharded(setting: ShardId, comparison: &Comparison) -> Option<(Weight, String)> {
    let shard =
        if setting == 1 { comparison.replaced_shard.map_or(1, |replaced| replaced.id) } else { setting };
    if shard != 1 {
        let text = format!(
            "this node belongs to shard {shard}, but this state is of no shard, as it is from before the sharding or of \
             another cluster: use a backup of shard {shard}"
        );
        return Some((Weight::Refusal, text));
    }
    // This is no refusal, because the operator may take the whole cluster back to before its sharding.
    let text = format!(
        "this state is from before the sharding that {} shows, so it would answer for all keys beside the other shards: \
         restore a later state, or stop all other shards for good",
        comparison.sharded_in()?.display()
    );
    Some((Weight::Warning, text))
}
