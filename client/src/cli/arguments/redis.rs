//! The arguments of `quorate redis`.

use std::net::SocketAddr;

use clap::Args;

#[derive(Args, Debug)]
pub(in crate::cli) struct RedisArguments {
    /// The address at which Redis clients connect
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6379")]
    pub(in crate::cli) listen: SocketAddr,
    /// Allow FLUSHDB and FLUSHALL, which delete all keys of the cluster
    #[arg(long)]
    pub(in crate::cli) allow_flush: bool,
    /// Refuse EVAL and SCRIPT. Most locks and rate limiters need them
    #[arg(long)]
    pub(in crate::cli) no_scripts: bool,
    /// Treat clients on other machines like those on this one: they need not log in, and may do so without TLS
    #[arg(long)]
    pub(in crate::cli) trust_network: bool,
}
