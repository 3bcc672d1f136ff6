//! Makes the certificates of a cluster that uses TLS.
//!
//! ```text
//! DIRECTORY/node-1/    files of node 1
//! DIRECTORY/client/    files of all clients
//! ```

use std::path::{Path, PathBuf};

/// The subdirectory of `directory` that holds the certificate files of a node.
pub(super) fn of_node(directory: &Path, node: u8) -> PathBuf {
    directory.join(format!("node-{node}"))
}

/// The subdirectory of `directory` that holds the certificate files of the clients.
pub(super) fn of_clients(directory: &Path) -> PathBuf {
    directory.join("client")
}

/// Makes the certificate files of all nodes of a cluster, and those of its clients.
#[cfg(feature = "tls")]
pub(super) fn make(cluster: &str, replicas: u8, directory: &Path) -> anyhow::Result<()> {
    use quorate_server::tools::certificates::{Authority, Validity, save};
    use quorate_tls::Identity;

    // Nodes warn about certificates that expire within two weeks. A validity of 30 days avoids this warning.
    let validity = Validity::days(30);
    let authority = Authority::new(cluster, validity)?;
    let nodes = (1..=replicas).map(|node| (Identity::Node(node), of_node(directory, node)));
    let clients = (Identity::Client("bench".to_owned()), of_clients(directory));
    for (identity, directory) in nodes.chain([clients]) {
        save(&authority.issue(&identity, validity)?, &directory)?;
    }
    Ok(())
}

/// Always fails, because this harness was built without TLS. [`Plan::check`](crate::model::plan::Plan::check)
/// refuses plans with TLS before a cluster is started.
#[cfg(not(feature = "tls"))]
pub(super) fn make(_: &str, _: u8, _: &Path) -> anyhow::Result<()> {
    anyhow::bail!("this harness was built without TLS: build it with --features tls")
}
