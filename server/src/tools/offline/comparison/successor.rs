//! Finds the access that a successor has ever had. If it was restored from an earlier state than the one that is restored
//! now, it may lack a user or a token that nobody has revoked.

use std::path::{Path, PathBuf};

use quorate_protocol::{ClusterId, Index, Term};

use super::outline::{Outline, Position};
use super::{Users, access, origin_of};
use crate::storage::checkpoint;
use crate::storage::directory::Identity;
use crate::storage::disk::Disk;
use crate::tools::offline::archive::Later;
use crate::tools::offline::origin::restored_entry;
use crate::tools::offline::{Manifest, checkpoints_of};

/// A backup or a data directory.
pub(super) struct Place<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
    identity: Identity,
    /// A data directory has none.
    manifest: Option<Manifest>,
}

impl<'a> Place<'a> {
    pub(super) fn of_backup(disk: &'a dyn Disk, path: &Path) -> Option<Self> {
        let manifest = Manifest::load(disk, path).ok()?;
        Some(Self {
            disk,
            path: path.to_owned(),
            identity: manifest.source.clone(),
            manifest: Some(manifest),
        })
    }

    pub(super) fn of_directory(disk: &'a dyn Disk, path: &Path) -> Option<Self> {
        let identity = Identity::load(disk, path).ok()?.into_formed();
        Some(Self { disk, path: path.to_owned(), identity, manifest: None })
    }

    fn checkpoints(&self) -> Vec<Index> {
        checkpoint::list(self.disk, &checkpoints_of(&self.path)).unwrap_or_default()
    }

    /// Every checkpoint has all earlier terms, also those of the predecessors.
    fn terms(&self) -> Option<Vec<(Index, Term)>> {
        let directory = checkpoints_of(&self.path);
        self.checkpoints().iter().find_map(|index| checkpoint::read_terms(self.disk, &directory, *index).ok())
    }

    /// Reads as many entries as there are.
    fn read_all(&self) -> Outline {
        match &self.manifest {
            Some(manifest) => Outline::of_backup(self.disk, &self.path, manifest, Index::MAX),
            None => {
                let oldest = self.checkpoints().first().copied().unwrap_or(0);
                Outline::of_directory_between(self.disk, &self.path, oldest, Index::MAX)
            }
        }
    }

    fn users_at(&self, position: Position) -> Option<Users> {
        let end = position.index;
        let outline = match &self.manifest {
            Some(manifest) => {
                let later = Later::list(self.disk, &self.path, manifest).ok().flatten();
                let last = later.map_or(0, |later| later.progress.last).max(manifest.last);
                if !(manifest.checkpoint_index()..=last).contains(&end) {
                    return None;
                }
                Outline::of_backup(self.disk, &self.path, manifest, end)
            }
            None => Outline::of_directory_between(self.disk, &self.path, end, end),
        };
        (outline.exact == position).then(|| outline.users())
    }
}

/// What a successor has had of the state that is restored now.
pub(super) enum Past {
    /// It descends from that state, so it has had everything.
    Everything,
    /// The users with which it began, and those that its readable entries name.
    Known(Users),
    /// It is not known with which users it began.
    AtLeast(Users),
}

impl Past {
    /// The restored state is that of the cluster `source` after the entry `last`.
    pub(super) fn of(
        successor: Option<ClusterId>,
        source: Option<ClusterId>,
        last: Index,
        places: &[Place<'_>],
    ) -> Self {
        let places_of = |cluster| places.iter().filter(move |place| place.identity.cluster_id() == cluster);
        let history =
            places_of(successor).find_map(|place| Some((place.terms()?, origin_of(&place.identity))));
        let Some((terms, origin)) = history else { return Self::AtLeast(Users::new()) };
        // Where its history skips the entry `last`. That may be several restores ago.
        let index = restored_entry(&terms, last.min(origin));
        if index >= last {
            return Self::Everything;
        }
        let term = terms.iter().rfind(|(first, _)| *first <= index).map_or(0, |(_, term)| *term);
        let inherited = places_of(source).find_map(|place| place.users_at(Position { term, index }));
        let is_direct = restored_entry(&terms, origin) == index;
        let mut is_known = inherited.is_some();
        let mut had = inherited.unwrap_or_default();
        for outline in places_of(successor).map(Place::read_all) {
            is_known |= is_direct && outline.first == origin;
            for (name, user) in &outline.named {
                access::add(&mut had, name, user);
            }
        }
        if is_known { Self::Known(had) } else { Self::AtLeast(had) }
    }
}
