//! What a region refuses on the keys that it shares with others.

use quorate_protocol::extension::Write;
use quorate_protocol::region::Stage;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard;

use crate::store::mutation::is_blind;
use crate::store::{Region, Store};

/// Refuses a write to shared keys that cannot be merged, or that the region cannot take now.
#[cold]
pub(super) fn check(store: &Store, own: &Region, write: &Write<'_>) -> Result<(), Refusal> {
    let mut shared = write.steps().filter(|step| own.shares(step.key)).peekable();
    shared.peek().map(|step| serving_region(store, step.key)).transpose()?;
    // A condition on a local key is decided in this region alone.
    if shared.all(|step| is_blind(&step)) {
        return Ok(());
    }
    Err(Refusal::BadRequest(format!(
        "keys that begin with {:?} are shared with other regions, which could change them at the same time. So they \
         can only be set and deleted: use another key for a condition, an increment, a lock or a new deadline",
        String::from_utf8_lossy(&own.roster().prefix)
    )))
}

/// The region, if it shares this key and has all that is needed to answer for it.
pub(crate) fn serving_region<'a>(store: &'a Store, key: &[u8]) -> Result<&'a Region, Refusal> {
    let why = match store.region().map(|own| (own, own.stage())) {
        None | Some((_, Stage::Left)) => "it is no region: add it with 'quorate regions add'".into(),
        Some((own, _)) if !own.shares(key) => {
            format!(
                "only keys that begin with {:?} are shared",
                String::from_utf8_lossy(&own.roster().prefix)
            )
        }
        Some((own, Stage::Serving)) => return Ok(own),
        Some((_, Stage::Copying)) => {
            let why =
                "it is a new region, and lacks keys of the others: run 'quorate regions add' to its end";
            return Err(Refusal::NotReady(why.into()));
        }
        Some(_) => "this region is being removed: write shared keys in another".into(),
    };
    Err(Refusal::BadRequest(why))
}

/// Whether the keys of a write are in more than one slot.
#[inline(never)]
pub(crate) fn is_across_slots(write: &Write<'_>) -> bool {
    let mut slots = write.steps().filter_map(|step| shard::slot_of(step.key));
    write.steps().len() > 1 && slots.next().is_some_and(|first| slots.any(|slot| slot != first))
}
