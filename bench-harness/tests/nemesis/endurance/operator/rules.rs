//! What must hold after each command, judged by the views before and after it.
//!
//! Shards never connect to each other. So a command answers only for the clusters [in its sight](in_sight): a shard
//! that was down while it was replaced serves again when it starts, and nothing can prevent that.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use quorate_protocol::shard::Slots;

use super::shell::{Ended, Line};
use super::site::{Cluster, Site};
use super::unequal::Difference;
use super::view::View;

/// The running clusters that a command names, and those to which their maps lead. A restored map leads nowhere.
pub(super) fn in_sight(site: &Site<'_>, line: &Line) -> Vec<usize> {
    let leads_to = |by: &View, cluster: &Cluster| {
        by.names(&cluster.view)
            && by.location(cluster.view.shard).is_some_and(|place| cluster.is_at(&place.addresses))
    };
    let mut sight = Vec::<usize>::new();
    loop {
        let is_found = |cluster: &Cluster| sight.iter().any(|by| leads_to(&site.clusters[*by].view, cluster));
        let wider = site.all(|cluster| line.names(cluster) || cluster.runs() && is_found(cluster));
        if wider == sight {
            return sight;
        }
        sight = wider;
    }
}

/// What the rules remember of earlier commands.
#[derive(Default)]
pub(super) struct Ledger {
    /// The value with which a key has last left a shard, by world and key.
    released: BTreeMap<(Option<usize>, &'static str), Option<String>>,
    /// The users that were added with success, and that no command has tried to remove.
    added: BTreeSet<String>,
    /// The users that a command has said it has removed, at least from some shards.
    removed: BTreeSet<String>,
}

impl Ledger {
    pub(super) fn record(&mut self, site: &mut Site<'_>, before: &[View], commands: &[Ended]) {
        for Ended { line, code, .. } in commands.iter().filter(|command| !command.line.has("--dry-run")) {
            let name = line.arguments.first().cloned();
            if line.verb == "users add" && *code == Some(0) {
                self.added.extend(name);
            } else if line.verb == "users remove" {
                self.added.retain(|added| !line.has(added));
                self.removed.extend(name.filter(|_| matches!(code, Some(0 | 5))));
            }
        }
        for (cluster, before) in site.clusters.iter_mut().zip(before) {
            let Cluster { view, world, removals, .. } = cluster;
            removals.extend(&(&before.users - &view.users) & &self.removed);
            let left = before.keys.iter().filter(|(key, _)| !view.is_idle && !view.keys.contains_key(*key));
            let left = left.filter(|_| before.joined().is_some());
            self.released.extend(left.map(|(key, value)| ((*world, *key), value.clone())));
        }
    }
}

/// One command, or two that have run at once.
pub(super) struct Step<'a> {
    pub(super) site: &'a Site<'a>,
    pub(super) ledger: &'a Ledger,
    pub(super) before: &'a [View],
    pub(super) commands: &'a [Ended],
}

impl Step<'_> {
    pub(super) fn violations(&self) -> Vec<String> {
        let mut results = Vec::new();
        for at in self.site.all(Cluster::runs).into_iter().filter(|at| self.before[*at] != *self.after(*at)) {
            results.extend([
                ("refusal", self.a_refusal_changes_nothing(at)),
                ("wrong cluster", self.only_what_was_meant_changes(at)),
                ("owners", self.no_slot_gets_a_second_owner(at)),
                ("keys", self.keys_keep_their_values(at)),
                ("fitness", self.slots_go_only_to_a_fit_shard(at)),
                ("users", self.users_never_get_older(at)),
            ]);
        }
        results.extend(self.commands.iter().map(|command| ("answer", self.the_answer_is_true(command))));
        results.into_iter().filter_map(|(rule, result)| Some(format!("{rule}: {}", result.err()?))).collect()
    }

    fn a_refusal_changes_nothing(&self, at: usize) -> Result<()> {
        let may_write = |Ended { line, code, .. }: &Ended| {
            !(matches!(line.verb, "shards" | "status")
                || line.has("--dry-run")
                || matches!(code, Some(1 | 2 | 4)))
        };
        ensure!(self.commands.iter().any(may_write), "nothing was to be done, but {}", self.change(at));
        Ok(())
    }

    fn only_what_was_meant_changes(&self, at: usize) -> Result<()> {
        let (cluster, before) = (&self.site.clusters[at], &self.before[at]);
        let is_seen = self.commands.iter().any(|command| command.sight.contains(&at));
        let named = self.site.all(|by| self.commands.iter().any(|command| command.line.names(by)));
        let is_meant = before.joined().is_none() || named.iter().any(|by| self.share_a_world(*by, at));
        ensure!(is_seen && is_meant, "the command was sent elsewhere, but {}", self.change(at));
        // The operator starts a second node for the cluster whose members are to change.
        ensure!(before.members == cluster.view.members || cluster.nodes.len() > 1, "{}", self.change(at));
        if before.is_shard() && cluster.view.is_idle {
            let knew_an_heir = |by: usize| {
                self.share_a_world(by, at)
                    && self.before[by]
                        .location(before.shard)
                        .is_some_and(|location| location.cluster != before.id)
            };
            ensure!((0..self.before.len()).any(knew_an_heir), "c{at} was not replaced, and no longer serves");
        }
        Ok(())
    }

    fn no_slot_gets_a_second_owner(&self, at: usize) -> Result<()> {
        let (before, after) = (&self.before[at], self.after(at));
        for other in self.site.all(|cluster| cluster.view.id != after.id) {
            let both = after.slots().common(&self.after(other).slots());
            let is_seen = self.commands.iter().all(|command| command.sight.contains(&other));
            let are_peers = after.names(self.after(other)) && self.after(other).names(after);
            let is_exempt = !are_peers && (!is_seen || before.slots().covers(&both));
            ensure!(both.is_empty() || is_exempt, "c{at} and c{other} both serve the slots {both}");
        }
        Ok(())
    }

    fn slots_go_only_to_a_fit_shard(&self, at: usize) -> Result<()> {
        let (before, after) = (&self.before[at], self.after(at));
        match self.site.clusters[at].difference.filter(|_| !self.has("--force")) {
            None => {}
            Some(Difference::Quorum) => {
                ensure!(after.slots().covers(&before.slots()), "keys of c{at} have fewer copies now")
            }
            Some(Difference::AdvertisesClosedPort) => {
                ensure!(!after.is_shard(), "the map leads nowhere for c{at}")
            }
            Some(other) => ensure!(after.slots().is_empty(), "c{at} has got slots despite its {other:?}"),
        }
        Ok(())
    }

    fn keys_keep_their_values(&self, at: usize) -> Result<()> {
        let Cluster { view, world, restored, .. } = &self.site.clusters[at];
        for (key, value) in &view.keys {
            let is_right = if self.has_resumed(at) && self.holds_as_restored(restored.as_ref(), key, value) {
                true
            } else if let Some(earlier) = self.before[at].keys.get(key).filter(|_| !self.has_resumed(at)) {
                value == earlier || value.as_ref().is_some_and(|value| self.has(key) && self.has(value))
            } else {
                // Beside a repair, a move may take a key that no view has seen since its restore.
                let mut heirs =
                    (0..self.before.len()).filter(|by| self.commands.len() > 1 && self.has_resumed(*by));
                self.ledger.released.get(&(*world, *key)) == Some(value)
                    || heirs.any(|by| {
                        self.holds_as_restored(self.site.clusters[by].restored.as_ref(), key, value)
                    })
            };
            ensure!(is_right, "{key} has become {value:?} in c{at}");
        }
        Ok(())
    }

    fn holds_as_restored(&self, backup: Option<&View>, key: &str, value: &Option<String>) -> bool {
        match backup.and_then(|backup| backup.keys.get(key)) {
            Some(saved) => value == saved,
            // No view shows the keys that a shard has released, but its backup has them.
            None => backup.is_some_and(View::is_moving) || value.is_none() && self.has("--accept-empty"),
        }
    }

    fn users_never_get_older(&self, at: usize) -> Result<()> {
        let (before, after) = (&self.before[at], self.after(at));
        let earlier = if before.is_shard() { before.users.clone() } else { BTreeSet::new() };
        for peer in self.site.all(|cluster| cluster.runs() && after.is_shard() && after.names(&cluster.view))
        {
            let back = &(&after.users - &earlier) & &self.site.clusters[peer].removals;
            ensure!(back.is_empty(), "c{at} lets {back:?} in again, whom c{peer} has removed");
            let is_opened = after.users.is_empty() && !self.before[peer].users.is_empty();
            ensure!(!is_opened, "c{at} is open to all, although c{peer} had users");
        }
        let lost = &(&earlier - &after.users) & &self.ledger.added;
        ensure!(lost.is_empty(), "c{at} has lost {lost:?}");
        Ok(())
    }

    fn the_answer_is_true(&self, ended: &Ended) -> Result<()> {
        let Ended { line, sight, code, .. } = ended;
        ensure!(matches!(code, None | Some(0..=5)), "the command has crashed");
        // The other command may have undone it since.
        if !ended.is_done() || line.has("--dry-run") || self.commands.len() > 1 {
            return Ok(());
        }
        match line.verb {
            "shards" | "status" if ended.says_well() => self.are_well(sight)?,
            "shards repair" => self.are_well(sight)?,
            "set" => {
                let mut values = sight.iter().flat_map(|at| self.after(*at).keys.values().flatten());
                ensure!(values.any(|value| line.has(value)), "no cluster in sight has the value");
            }
            "users add" | "users remove" => {
                for at in sight.iter().filter(|at| self.site.is_current(&self.site.clusters[**at])) {
                    let is_user = self.after(*at).users.contains(&line.arguments[0]);
                    ensure!(is_user == (line.verb == "users add"), "the change has missed c{at}");
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn are_well(&self, sight: &[usize]) -> Result<()> {
        let (mut served, mut moving) = (Slots::default(), Slots::default());
        for &at in sight {
            let view = self.after(at);
            let twice = served.common(&view.slots());
            ensure!(twice.is_empty(), "all is said to be well, but c{at} is a second owner of {twice}");
            served = served.with(&view.slots());
            moving = view
                .joined()
                .iter()
                .flat_map(|state| &state.moving)
                .fold(moving, |all, moving| all.with(&moving.slots));
            for &peer in sight.iter().filter(|by| view.is_shard() && self.after(**by).is_shard()) {
                let other = self.after(peer);
                let differ = view.names(other) && other.names(view) && view.users != other.users;
                ensure!(!differ, "all is said to be well, but c{at} and c{peer} have different users");
            }
        }
        let unserved = Slots::all().without(&served).without(&moving);
        let has_shards = sight.iter().any(|at| self.after(*at).state.is_some());
        ensure!(unserved.is_empty() || !has_shards, "all is said to be well, but no shard serves {unserved}");
        Ok(())
    }

    fn after(&self, at: usize) -> &View {
        &self.site.clusters[at].view
    }

    fn has(&self, argument: &str) -> bool {
        self.commands.iter().any(|command| command.line.has(argument))
    }

    /// Whether a restored or an empty cluster has become a shard. The first cluster is neither.
    fn has_resumed(&self, at: usize) -> bool {
        at > 0 && self.before[at].joined().is_none() && self.after(at).joined().is_some()
    }

    fn share_a_world(&self, one: usize, other: usize) -> bool {
        self.site.clusters[one].world == self.site.clusters[other].world
    }

    fn change(&self, at: usize) -> String {
        let (before, after) = (&self.before[at], self.after(at));
        let parts = [
            ("keys", before.keys != after.keys),
            ("users", before.users != after.users),
            ("members", before.members != after.members),
            ("state as a shard", before.state != after.state),
        ];
        let changed = parts.into_iter().filter_map(|(name, differs)| differs.then_some(name));
        format!("c{at} has changed its {}", Vec::from_iter(changed).join(" and "))
    }
}
