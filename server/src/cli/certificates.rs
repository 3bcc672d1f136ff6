//! The command line of the tools that make certificates.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_protocol::user::ANONYMOUS;
use quorate_tls::{Identity, Owner, Tls, is_client_name};

use crate::serve::settings::CLUSTER;
use crate::tools::certificates::{self, AUTHORITY_KEY, Authority, CertificatesError, Validity};
use crate::tools::offline::OfflineError;

#[derive(Args, Debug)]
pub(super) struct Certificates {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Debug)]
enum Action {
    /// Make the certificate authority (CA) of a cluster, which all its nodes and clients trust
    ///
    /// The directory gets authority.pem, and authority-key.pem, with which 'issue' makes certificates. Keep
    /// this key secret, and away from the nodes. The directory also gets a client's certificate.pem and key.pem,
    /// with which 'quorate --tls DIR' is let in until the cluster has users.
    #[command(after_help = "\
A cluster of three nodes, and a client called ann:

  quorate-server certificates init ca --cluster orders
  quorate-server certificates issue ca --node 1 --out node-1
  quorate-server certificates issue ca --node 2 --out node-2
  quorate-server certificates issue ca --node 3 --out node-3
  quorate-server certificates issue ca --client ann --out ann

Exit codes:
  0  done
  1  failed
  2  usage error: no file is ever replaced")]
    Init(Init),
    /// Make the files of a node or a client: the directory for its --tls
    ///
    /// The directory gets authority.pem, certificate.pem and key.pem. Copy it to the machine of the node or
    /// the client. The certificate names the node and the cluster, but no address. To replace the files of a
    /// running node, make new ones in another directory, and copy them over the old ones: the node notices
    /// them within 10 seconds.
    #[command(after_help = "\
Exit codes:
  0  done
  1  failed
  2  usage error: no file is ever replaced")]
    Issue(Issue),
}

#[derive(Args, Debug)]
struct Init {
    /// The directory for the files of the CA.
    dir: PathBuf,
    /// The name of the cluster: the --cluster of its nodes.
    #[arg(long, value_name = "NAME", env = "QUORATE_CLUSTER", default_value = CLUSTER)]
    cluster: String,
    /// For how many days the CA is valid.
    #[arg(long, value_name = "DAYS", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: u32,
}

#[derive(Args, Debug)]
struct Issue {
    /// The directory of the CA, which 'init' has made.
    dir: PathBuf,
    /// The number of the node.
    #[arg(
        long,
        value_name = "ID",
        value_parser = clap::value_parser!(u8).range(1..=63),
        required_unless_present = "client",
        conflicts_with = "client"
    )]
    node: Option<u8>,
    /// The name of the client: up to 64 letters, digits, '-', '_' and '.'.
    #[arg(long, value_name = "NAME")]
    client: Option<String>,
    /// The directory for the files.
    #[arg(long, value_name = "OUT")]
    out: PathBuf,
    /// For how many days the certificate is valid.
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: u32,
}

/// Makes an authority or a certificate, and returns a message for the user.
pub(super) fn run(certificates: &Certificates) -> Result<String, OfflineError> {
    match &certificates.action {
        Action::Init(init) => make_authority(init).map_err(offline),
        Action::Issue(issue) => make_certificate(issue),
    }
}

fn make_authority(init: &Init) -> Result<String, CertificatesError> {
    let validity = Validity::days(init.days);
    let authority = Authority::new(&init.cluster, validity)?;
    // This certificate names no user, so it gives nothing once the cluster has users.
    let operator = authority.issue(&Identity::Client(ANONYMOUS.into()), validity)?;
    authority.save(&init.dir, operator.own.as_ref())?;
    Ok(format!(
        "{} has the CA of the cluster \"{}\", valid for {} days. Certificates call the cluster \
         \"{}\".\n\
         Keep {AUTHORITY_KEY} secret: anyone who has it can make certificates.\n",
        init.dir.display(),
        init.cluster,
        init.days,
        authority.domain()
    ))
}

fn make_certificate(issue: &Issue) -> Result<String, OfflineError> {
    let (identity, owner) = match (issue.node, &issue.client) {
        (Some(node), _) => (Identity::Node(node), Owner::Node(node)),
        (None, Some(name)) if is_client_name(name) => (Identity::Client(name.clone()), Owner::Client),
        (None, name) => {
            let name = name.as_deref().unwrap_or_default();
            return Err(OfflineError::WrongUse(format!(
                "--client is {name:?}: give 1 to 64 letters, digits, '-', '_' and '.'"
            )));
        }
    };
    let authority = Authority::load(&issue.dir).map_err(offline)?;
    let files = authority.issue(&identity, Validity::days(issue.days)).map_err(offline)?;
    Tls::check(&issue.out, owner, files.clone()).map_err(|error| {
        OfflineError::Damaged(format!(
            "the files in {} do not belong together, so nothing was written: {error}",
            issue.dir.display()
        ))
    })?;
    certificates::save(&files, &issue.out).map_err(offline)?;
    Ok(format!(
        "{} has the files of {identity} of the cluster \"{}\", valid for {} days: use the directory for its \
         --tls.\n",
        issue.out.display(),
        authority.domain(),
        issue.days
    ))
}

fn offline(error: CertificatesError) -> OfflineError {
    match error {
        CertificatesError::Exists(_) => OfflineError::WrongUse(error.to_string()),
        other => OfflineError::Damaged(other.to_string()),
    }
}
