//! Tests of backups and restores of a node on a disk that damages files.

use std::io;
use std::sync::Arc;

use super::files::{checkpoints, segments, with_two_checkpoints};
use super::*;
use crate::storage::directory::Identity;
use crate::storage::disk::{Call, Cut, Hook};
use crate::tools::offline::{self, Backups, Original};

/// A disk whose device damages each file that has `name` in its path, when the file is synced.
#[derive(Clone, Debug)]
struct BadWrites {
    disk: SimDisk,
    name: &'static str,
}

impl Hook for BadWrites {
    fn inner(&self) -> &dyn Disk {
        &self.disk
    }

    fn around<T>(
        &self,
        call: Call<'_>,
        path: &Path,
        mut pass: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let done = pass()?;
        if matches!(call, Call::Sync) && path.to_string_lossy().contains(self.name) {
            self.disk.damage_below_cache(path, 20);
        }
        Ok(done)
    }
}

#[test]
fn a_scheduled_backup_that_is_damaged_below_the_cache_fails() {
    let images = with_two_checkpoints().disk(1).images();
    for name in [".ckpt", ".log", "backup.tmp"] {
        let disk: Arc<dyn Disk> = Arc::new(BadWrites { disk: SimDisk::with(images.clone()), name });
        let backups = Backups::open(&disk, DATA.as_ref(), "/backups".as_ref(), Cut::default()).unwrap();
        let error = backups.add(DATA.as_ref(), 1, 0).unwrap_err().to_string();
        assert!(error.contains("is damaged"), "{name}: {error}");
    }
}

#[test]
fn a_restore_fails_if_its_checkpoint_is_damaged_below_the_cache() {
    let (disk, backup) = (with_two_checkpoints().disk(1), Path::new("/backup"));
    let source = offline::backup(&disk, DATA.as_ref(), backup).unwrap().manifest.source;
    let Identity { cluster, node, quorums, leadership, durability, .. } = source;
    let settings = DirectorySettings { cluster, node, quorums, leadership, durability };
    let disk: Arc<dyn Disk> = Arc::new(BadWrites { disk, name: "/checkpoint/" });
    let restored = offline::restore(&disk, backup, "/new".as_ref(), &settings, Incarnation(2), 1 << 20);
    let error = restored.unwrap_err().to_string();
    assert!(error.contains("the header is damaged"), "{error}");
}

#[test]
fn a_backup_with_history_begins_after_a_damaged_old_segment_and_names_it() {
    // The damage is in the segment's header, or in an entry.
    for offset in [None, Some(20), Some(5000)] {
        let world = with_two_checkpoints();
        let (_, segment) = segments(&world).swap_remove(5);
        world.flip(1, &segment, |_| offset);
        let (disk, to) = (world.disk(1), Path::new("/backup"));
        let mut original = Original::find(&disk, DATA.as_ref()).unwrap();
        original.with_history = true;
        let manifest = original.copy_to(to).unwrap().manifest;
        assert_eq!(manifest.checkpoint_index(), checkpoints(&world)[usize::from(offset.is_some())]);
        assert!(offline::check(&disk, to).unwrap().ok);
        assert_eq!(original.stream(&mut io::sink()).unwrap().manifest, manifest);
        let is_named = original.history_problem.take().map(|text| text.contains(segment.to_str().unwrap()));
        assert_eq!(is_named, offset.map(|_| true));
    }
}
