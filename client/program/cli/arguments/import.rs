//! The arguments of `quorate import --from-redis`.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Debug)]
#[command(next_help_heading = "From Redis")]
pub(in crate::cli) struct RedisSource {
    /// Copy the strings, hashes and TTLs of this Redis, and read no lines. redis://HOST:PORT/N copies
    /// database N into database N. Stop its writers first
    #[arg(long, value_name = "HOST:PORT")]
    pub(in crate::cli) from_redis: Option<String>,
    /// Write nothing, and say what this Redis uses that the proxy lacks: commands, types, sizes and eviction.
    /// The exit code is 1 if there is any
    #[arg(long, requires = "from_redis")]
    pub(in crate::cli) dry_run: bool,
    /// The user in Redis, if it is not `default`
    #[arg(long, value_name = "NAME", requires = "from_redis")]
    pub(in crate::cli) redis_user: Option<String>,
    /// File with the password for Redis [default: the password in the variable REDISCLI_AUTH]
    #[arg(long, value_name = "FILE", requires = "from_redis")]
    pub(in crate::cli) redis_password_file: Option<PathBuf>,
    /// Copy from a node of a Redis Cluster, although it holds only the keys of its own slots
    #[arg(long, requires = "from_redis")]
    pub(in crate::cli) redis_cluster_node: bool,
}
