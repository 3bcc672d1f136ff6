//! [`MissingFeatures`]: the commands and the eviction of a Redis that the proxy does not have.

use std::collections::BTreeMap;

use quorate_client::redis::resp::Reply;
use quorate_command_line::escapes::escaped;

use super::source::Source;
use crate::cli::exit::Failure;
use crate::cli::safety::count;

/// The Redis commands that only operators, replicas and this import send. Applications do not need them.
const OPERATOR_COMMANDS: &str = "acl bgrewriteaof bgsave debug failover hpttl lastsave latency lolwut memory module monitor object \
                        psync pubsub replconf replicaof role save shutdown slaveof slowlog sync";

/// The channel on which Sentinels greet each other, and their commands for that.
const SENTINEL_CHANNEL: &str = "__sentinel__:hello";
const SENTINEL_COMMANDS: [&str; 2] = ["PUBLISH", "SUBSCRIBE"];

pub(super) struct MissingFeatures {
    /// The commands that the proxy lacks, each with its number of calls; none if Redis does not report them.
    pub(super) commands: Option<BTreeMap<String, u64>>,
    /// The `maxmemory-policy` of Redis, if that policy evicts keys.
    pub(super) eviction: Option<String>,
    /// Whether [`SENTINEL_COMMANDS`] were left out of `commands`.
    pub(super) has_sentinel: bool,
}

impl MissingFeatures {
    pub(super) async fn ask(source: &mut Source, is_known: fn(&str) -> bool) -> Result<Self, Failure> {
        let lacking = |(field, value): (String, String)| {
            let name = field.strip_prefix("cmdstat_")?;
            let calls =
                value.strip_prefix("calls=")?.split(',').next()?.parse().ok().filter(|calls| *calls > 0)?;
            let command = name.split('|').next()?;
            // Of the subcommands that the proxy lacks, only this one changes what an application reads.
            let is_lacking = name == "client|tracking"
                || !is_known(command) && OPERATOR_COMMANDS.split(' ').all(|listed| listed != command);
            is_lacking.then(|| (escaped(name.to_uppercase().replace('|', " ").as_bytes()), calls))
        };
        let is_replica =
            source.info(&[b"replication"]).await?.is_some_and(|fields| fields.contains_key("master_host"));
        let statistics =
            source.info(&[b"commandstats"]).await?.filter(|fields| !fields.is_empty() && !is_replica);
        // Without a limit, Redis evicts nothing, whatever its policy.
        let memory = source.info(&[b"memory"]).await?;
        let limited = memory.filter(|fields| fields.get("maxmemory").is_none_or(|bytes| bytes != "0"));
        let policy = limited.and_then(|mut fields| fields.remove("maxmemory_policy"));
        let mut commands: Option<BTreeMap<_, _>> =
            statistics.map(|fields| fields.into_iter().filter_map(lacking).collect());
        let mut has_sentinel = false;
        if let Some(commands) = &mut commands
            && SENTINEL_COMMANDS.iter().any(|name| commands.contains_key(*name))
            && source.call(&[b"PUBSUB", b"CHANNELS"]).await?
                == Reply::Array(vec![Reply::bulk(SENTINEL_CHANNEL)])
        {
            commands.retain(|name, _| !SENTINEL_COMMANDS.contains(&name.as_str()));
            has_sentinel = true;
        }
        Ok(Self {
            commands,
            has_sentinel,
            eviction: policy.filter(|policy| policy != "noeviction").map(|policy| escaped(policy.as_bytes())),
        })
    }

    /// Returns a line for each reason why applications cannot switch to the proxy yet.
    pub(super) fn text(&self) -> String {
        let mut text = match &self.commands {
            Some(commands) if commands.is_empty() => String::new(),
            Some(commands) => {
                let lines =
                    commands.iter().map(|(name, calls)| format!("  {name}: {}\n", count(*calls, "call")));
                format!("the proxy lacks these commands:\n{}", String::from_iter(lines))
            }
            None => "the commands in use are unknown: ask a primary that gives INFO commandstats\n".into(),
        };
        if let Some(policy) = &self.eviction {
            text += &format!("Redis is set to evict keys ({policy}), but a full cluster refuses writes\n");
        }
        text
    }
}
