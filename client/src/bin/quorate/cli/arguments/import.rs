//! The arguments of `quorate import --from-redis`.

use std::path::PathBuf;

use clap::Args;
use quorate_command_line::database::Database;

#[derive(Args, Debug)]
#[command(next_help_heading = "From Redis")]
pub(in crate::cli) struct RedisSource {
    /// Copy the strings, hashes and TTLs of this Redis, and read no lines. redis://HOST:PORT/N names
    /// database N. Stop its writers first
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "skip_bad")]
    pub(in crate::cli) from_redis: Option<String>,
    /// The database of the Redis proxy that gets the keys [default: 0]
    #[arg(long, value_name = "N", requires = "from_redis")]
    pub(in crate::cli) database: Option<Database>,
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
