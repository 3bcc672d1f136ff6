//! The settings of encrypted connections, and of doing without them.

use std::path::PathBuf;

use clap::{ArgAction, Args};
use quorate_command_line::arguments;

use super::{WrongSetting, wrong};
use crate::serve::server::{ServerSettings, TlsSettings};

#[derive(Args, Clone, Debug)]
pub(crate) struct TlsFlags {
    /// Encrypt all connections with the certificates in this directory. 'quorate-server certificates' makes
    /// them
    #[arg(long, value_name = "DIR", env = "QUORATE_TLS")]
    tls: Option<PathBuf>,
    /// With --tls, also accept connections that are not encrypted, while a running cluster moves to TLS. Beyond
    /// loopback, this needs --trust-network
    #[arg(
        long,
        action = ArgAction::Set,
        env = "QUORATE_TLS_OPTIONAL",
        num_args = 0..=1,
        default_missing_value = "true",
        default_value = "false",
        value_name = "BOOL"
    )]
    tls_optional: bool,
    /// Trust every program that reaches this node. Otherwise it listens beyond loopback only with TLS, and serves only
    /// loopback and clients with a certificate until the cluster has users
    #[arg(
        long,
        action = ArgAction::Set,
        env = "QUORATE_TRUST_NETWORK",
        num_args = 0..=1,
        default_missing_value = "true",
        default_value = "false",
        value_name = "BOOL"
    )]
    pub(super) trust_network: bool,
}

impl TlsFlags {
    /// Loads the certificates of the replica that has these settings. `None` if it uses none.
    pub(crate) fn load(&self, server: &ServerSettings) -> Result<Option<TlsSettings>, WrongSetting> {
        let Some(directory) = &self.tls else {
            return match self.tls_optional {
                true => wrong("--tls-optional has an effect only with --tls: add --tls DIR, or leave it out"),
                false => Ok(None),
            };
        };
        if let Some(dirt) = arguments::dirt("--tls", directory.as_os_str()) {
            return wrong(dirt);
        }
        // A replica that joins a cluster learns the cluster's name only from the cluster, so it cannot check
        // the name in the certificates here.
        let cluster = server.join.is_none().then_some(server.identity.cluster.as_str());
        let tls = TlsSettings::load(directory, server.identity.node, cluster);
        let mut tls = tls.or_else(|error| wrong(error.to_string()))?;
        tls.is_optional = self.tls_optional;
        Ok(Some(tls))
    }
}
