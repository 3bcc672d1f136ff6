//! The arguments of `quorate redis`.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use clap::Args;
use quorate_command_line::help::usual;

#[derive(Args, Debug)]
#[command(mut_args = usual(&["listen", "certificate", "key", "http"]))]
#[command(after_help = "\
Examples:
  quorate redis --servers 10.0.0.1:7401,10.0.0.2:7401,10.0.0.3:7401
  quorate redis --listen 10.0.0.9:6379 --certificate host.pem --key host-key.pem

Clients on this machine need no login, and get the proxy's own permissions. So it takes a token only from --token-file \
or QUORATE_REDIS_TOKEN, and a user's certificate only from --tls or QUORATE_REDIS_TLS.

The variable of an option without a value is `true` or `false`.")]
pub(in crate::cli) struct RedisArguments {
    /// Where Redis clients connect; port 0 is any free port
    #[arg(long, env = "QUORATE_REDIS_LISTEN", default_value = "127.0.0.1:6379")]
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    pub(in crate::cli) listen: SocketAddr,
    /// Accept Redis clients only with TLS, and show them this certificate, in PEM. It needs the host name that they
    /// dial. New files need no restart
    #[arg(long, env = "QUORATE_REDIS_CERTIFICATE", value_name = "FILE", requires = "key")]
    pub(in crate::cli) certificate: Option<PathBuf>,
    /// The private key of --certificate, in PEM
    #[arg(long, env = "QUORATE_REDIS_KEY", value_name = "FILE", requires = "certificate")]
    pub(in crate::cli) key: Option<PathBuf>,
    /// Treat clients on other machines like those on this one: they need neither TLS nor a login
    #[arg(long, env = "QUORATE_REDIS_TRUST_NETWORK")]
    pub(in crate::cli) trust_network: bool,
    /// With shards: the scope in which a connection's commands stay in order. `slot` is as in a Redis Cluster, and
    /// lets a pipeline run at all shards at once
    #[arg(long, env = "QUORATE_REDIS_ORDER", default_value = "connection", value_parser = ["connection", "slot"])]
    pub(in crate::cli) order: String,
    /// Run DEL, MSET, flushes and transactions without WATCH in parts, if they are too large to be atomic or span the
    /// slots of shards. Large reads are then split, too. That is enough for a cache
    #[arg(long, env = "QUORATE_REDIS_SPLIT_ACROSS_SLOTS")]
    pub(in crate::cli) split_across_slots: bool,
    /// Let all nodes answer reads, so that more nodes serve more of them. Reads stay linearizable and in order, but
    /// under a light load the leader alone is faster
    #[arg(long, env = "QUORATE_REDIS_SPREAD_READS")]
    pub(in crate::cli) spread_reads: bool,
    /// Allow FLUSHALL, and FLUSHDB in database 0. They also delete the keys and locks of Rust programs
    #[arg(long, env = "QUORATE_REDIS_ALLOW_FLUSH")]
    pub(in crate::cli) allow_flush: bool,
    /// Refuse Lua scripts. The locks and rate limiters of most libraries need them
    #[arg(long, env = "QUORATE_REDIS_NO_SCRIPTS")]
    pub(in crate::cli) no_scripts: bool,
    /// Serve /metrics, /livez and /readyz at this address, without TLS or a login
    #[arg(long, env = "QUORATE_REDIS_HTTP", value_name = "HOST:PORT", value_parser = address)]
    pub(in crate::cli) http: Option<SocketAddr>,
    /// Whether the directory of `--tls`, if there is one, comes from QUORATE_TLS, and so was not meant for the proxy.
    #[arg(skip)]
    pub(in crate::cli) inherits_tls: bool,
}

/// The first address of a name. IPv4 comes first, as Redis clients dial 127.0.0.1 by default.
fn address(text: &str) -> Result<SocketAddr, String> {
    let found = text.to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    found.ok_or_else(|| {
        "write an address of this machine with a port, such as 127.0.0.1:6379 or [::]:6379".into()
    })
}
