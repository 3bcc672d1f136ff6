//! Refuses new regions that have no memory for the shared keys and their stamps.

use quorate_protocol::reason::Reason;
use quorate_protocol::region::{Answer, Report, Request, Size, Stage};

use super::replicator::PATIENCE;
use super::{ClusterIndex, Network, Plan, state};
use crate::model::error::Error;

/// Fails if a new region lacks the memory for the shared keys. `reports` are those of the plan's clusters.
pub(crate) async fn check(
    network: &dyn Network,
    plan: &Plan,
    reports: &[Report],
    prefix: &[u8],
) -> Result<(), Error> {
    let new: Vec<_> = (0..reports.len()).filter(|at| state(&reports[*at]).is_none()).collect();
    if new.is_empty() {
        return Ok(());
    }
    let source = reports
        .iter()
        .position(|report| state(report).is_some_and(|state| state.stage == Stage::Serving))
        .unwrap_or(0);
    let (copy, stamps) =
        measure(network, source, prefix).await.map_err(|error| error.of_region(plan.name(source)))?;
    for at in new {
        let size = if at == source { stamps } else { copy };
        check_room(network, at, size).await.map_err(|error| error.of_region(plan.name(at)))?;
    }
    Ok(())
}

/// The sizes of a copy of the shared keys, and of the stamps that they lack.
async fn measure(network: &dyn Network, at: ClusterIndex, prefix: &[u8]) -> Result<(Size, Size), Error> {
    let (mut sums, mut rest) = ((Size::default(), Size::default()), Some(Vec::new()));
    while let Some(from) = rest {
        let request = Request::Measure { prefix: prefix.into(), from };
        let Answer::Measured { copy, stamps, next } = network.ask(at, request, PATIENCE).await? else {
            return Err(Error::BadAnswer);
        };
        (sums, rest) = ((sums.0.and(copy), sums.1.and(stamps)), next);
    }
    Ok(sums)
}

async fn check_room(network: &dyn Network, at: ClusterIndex, size: Size) -> Result<(), Error> {
    match network.ask(at, Request::Room(size), PATIENCE).await? {
        Answer::Room { bytes, bytes_max } if bytes <= bytes_max => Ok(()),
        Answer::Room { bytes, bytes_max } => Err(full(bytes, bytes_max)),
        _ => Err(Error::BadAnswer),
    }
}

/// The error for a new region that would need `bytes` of memory.
fn full(bytes: u64, bytes_max: u64) -> Error {
    const MIB: u64 = 1 << 20;
    let why = format!(
        "it has no memory for the shared keys and their timestamps: it needs about {} MiB, and its limit is {} \
         MiB. Restart its nodes with a larger --memory-mib",
        bytes.div_ceil(MIB),
        bytes_max / MIB
    );
    Error::refused(Reason::MemoryFull, why)
}
