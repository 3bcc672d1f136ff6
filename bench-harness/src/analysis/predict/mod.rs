//! Predicts the latencies of a cluster and the failures that it survives, for operators who choose the number
//! of replicas (m) and the quorum (n) before they have servers.
//!
//! The failures follow from m and n (`failures`). Latencies come from a simulation of single writes
//! (`model`). How long syncs and messages take (`costs`) is given on the command line, measured on this
//! machine, or taken from a report.
//!
//! # JSON
//!
//! The output is a `Prediction` with the field names of its types (`schema` 1). Later versions may add fields
//! but never rename them.

mod costs;
pub(crate) mod failures;
pub(crate) mod model;

use quorate_protocol::Quorums;
use serde::Serialize;

use crate::model::plan::NodeLink;
pub(crate) use costs::Costs;
use model::ClusterPrediction;

/// Version of the JSON format.
const SCHEMA: u32 = 1;

/// The output: all predictions.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct Prediction {
    /// Version of the JSON format: [`SCHEMA`].
    schema: u32,
    /// One prediction for each number of replicas.
    pub(crate) clusters: Vec<ClusterPrediction>,
    /// Notes for the reader: where the costs behind the predicted latencies come from, and which delays they
    /// leave out.
    pub(crate) remarks: Vec<String>,
}

impl Prediction {
    /// Predicts each quorum of each cluster. `leader` is the node that always leads. The error names the option
    /// to change.
    pub(crate) fn of(
        clusters: &[Vec<Quorums>],
        leader: Option<u8>,
        links: &[NodeLink],
        costs: Costs,
    ) -> Result<Self, String> {
        let clusters = clusters.iter().map(|quorums| model::predict(quorums, leader, links, &costs));
        let clusters = clusters.collect::<Result<_, _>>()?;
        let mut remarks = costs.remarks;
        if links.len() > 1 {
            remarks.push(
                "If two nodes both have a --link, the one given later applies between them, as in a measurement."
                    .to_owned(),
            );
        }
        Ok(Self { schema: SCHEMA, clusters, remarks })
    }
}
