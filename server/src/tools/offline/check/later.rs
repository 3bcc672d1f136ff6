//! The part of a check that reads the later entries of a backup.

use std::convert::Infallible;

use quorate_protocol::Index;

use super::{Check, Severity};
use crate::replica::Membership;
use crate::tools::offline::Manifest;
use crate::tools::offline::archive::{Coverage, LATER, Later, Position, Problem, is_later_file};

impl Check<'_> {
    /// Checks the later entries up to `last`, and adds their changes to `members`. Returns what they can restore.
    pub(super) fn later_entries(
        &mut self,
        manifest: &Manifest,
        last: Index,
        mut members: Option<&mut Membership>,
    ) -> Option<Coverage> {
        let directory = self.directory.join(LATER);
        let later = match Later::list(self.disk, self.directory, manifest) {
            Ok(later) => later?,
            Err(error) => {
                self.find(Severity::Wrong, &directory, None, error.to_string(), self.damage_advice());
                return None;
            }
        };
        let is_base_intact = self.checked.first_wrong().is_none();
        for name in self.disk.list(&directory).unwrap_or_default().iter().filter(|name| !is_later_file(name))
        {
            self.unknown_file(&directory.join(name));
        }
        let mut problems = Vec::new();
        let mut last_entry = None;
        let Ok(()) = later.read(self.disk, 0..=last, |item| {
            if let Ok((_, entry)) = &item
                && problems.is_empty()
            {
                last_entry = Some(Position { term: entry.term, index: entry.index });
            }
            match (item, &mut members) {
                (Ok((_, entry)), Some(members)) => {
                    // The backup's own uncommitted entries may have been replaced.
                    if entry.index == manifest.committed + 1 {
                        members.truncate(manifest.committed);
                    }
                    members.set(entry.index, entry.membership_change());
                }
                (Ok(_), None) => {}
                (Err(problem), _) => problems.push(problem),
            }
            Ok::<_, Infallible>(())
        });
        let first_lost = problems.first().map(|problem| problem.first_lost);
        let advice = problems.first().map(Problem::advice).unwrap_or_default();
        for Problem { path, what, .. } in problems {
            self.find(Severity::Wrong, &path, None, what, &advice);
        }
        if let Some(what) = later.describe_missing_end() {
            let act =
                "this is usual for a copy that was made while the schedule ran: for the rest, copy it again";
            self.find(Severity::Note, &directory, None, what, act);
        }
        self.is_archive_cut_off = later.is_cut_off() && last >= later.progress.last;
        Some(match is_base_intact {
            true => Coverage::of(manifest, &later, first_lost, last_entry),
            false => Coverage::default(),
        })
    }
}
