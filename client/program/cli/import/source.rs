//! [`Source`]: a connection to the Redis that an import reads.
//!
//! No message shows the password. So none shows the address as it was typed, or the answer to `AUTH`.

use std::collections::HashMap;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;
use std::{env, io};

use async_io::Timer;
use async_net::TcpStream;
use futures_lite::{AsyncReadExt, AsyncWriteExt, FutureExt};
use quorate_client::internal;
use quorate_client::redis::resp::{self, Answers, Reply};
use quorate_command_line::database::Database;
use quorate_command_line::text;
use quorate_tls::exposed_secret;

use crate::cli::arguments::RedisSource;
use crate::cli::exit::{Exit, Failure, say};

/// The most bytes of one read or write on the socket.
const PIECE_BYTES: usize = 64 << 10;

/// The most memory that a reply may take. Any hash that fits into a value takes less.
const REPLY_WEIGHT_MAX: usize = 32 << 20;

/// The most bytes of a password's file, and of an answer to `INFO`.
const TEXT_BYTES_MAX: usize = 64 << 10;

const LOG_IN: &str = "put the password into REDISCLI_AUTH or into the file of --redis-password-file, and name \
                      another user than `default` with --redis-user";

pub(super) struct Source {
    /// The database of the proxy that gets the keys.
    pub(super) target: Database,
    address: String,
    stream: TcpStream,
    /// The timeout of each read from Redis, and of each write to it.
    pub(super) time_max: Duration,
    unsent: Vec<u8>,
    received: Vec<u8>,
    /// How many bytes of `received` are read.
    used: usize,
    answers: Answers,
}

impl Source {
    /// Connects, logs in, and selects the database. Fails if the import would miss keys that it was asked for.
    pub(super) async fn open(
        url: &str,
        options: &RedisSource,
        skip_bad: bool,
        chosen: Option<Database>,
        time_max: Duration,
    ) -> Result<Self, Failure> {
        let (address, named) = parse(url).map_err(usage_error)?;
        let password = password(options)?;
        let database = named.unwrap_or_default();
        let target = chosen.or(Database::new(database.into())).ok_or_else(|| {
            usage_error(format!(
                "the proxy has no database {database}: choose one from 0 to 15 with --database"
            ))
        })?;
        let stream = within(time_max, TcpStream::connect(&address)).await.map_err(|error| {
            Failure::new(Exit::Later, format!("Redis at {address} cannot be reached: {error}"))
        })?;
        _ = stream.set_nodelay(true); // Without it, the import is only slower.
        let mut source = Self {
            target,
            address,
            stream,
            time_max,
            unsent: Vec::new(),
            received: Vec::new(),
            used: 0,
            answers: Answers::default(),
        };
        // Only a server that answers like Redis gets the password.
        let pong = source.call(&[b"PING"]).await.map_err(|failure| {
            failure
                .reworded(|message| format!("{message}; check that this is the port of a Redis without TLS"))
        })?;
        match password {
            _ if is_error(&pong, "") && !is_error(&pong, "NO") => return Err(source.refusal("PING", &pong)),
            Some(password) => {
                let user = options.redis_user.as_deref().map(str::as_bytes);
                let words: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(user).chain([&*password]).collect();
                if source.call(&words).await? != Reply::OK {
                    return Err(
                        source.refused("refuses the user or the password: correct them, or give none")
                    );
                }
            }
            None if is_error(&pong, "NOAUTH") || options.redis_user.is_some() => {
                return Err(source.refused(&format!("needs a password: {LOG_IN}")));
            }
            None => {}
        }
        match source.info(&[]).await? {
            Some(fields) => source.check_for_unseen_keys(&fields, named, options.redis_cluster_node)?,
            None if skip_bad => {}
            None => {
                return Err(source.refused(
                    "refuses INFO, which shows whether keys are in other databases or on other nodes: allow it, or \
                     accept that keys may be missing with --skip-bad",
                ));
            }
        }
        if database != 0 {
            match source.call(&[b"SELECT", database.to_string().as_bytes()]).await? {
                Reply::Status(_) => {}
                other => return Err(source.refusal("SELECT", &other)),
            }
        }
        Ok(source)
    }

    /// `fields` are those of `INFO`. An address without a `database` asks for the whole Redis.
    fn check_for_unseen_keys(
        &self,
        fields: &HashMap<String, String>,
        database: Option<u32>,
        allows_node: bool,
    ) -> Result<(), Failure> {
        if fields.get("cluster_enabled").is_some_and(|enabled| enabled == "1") && !allows_node {
            return Err(self.refused(
                "is a node of a Redis Cluster, and holds only the keys of its own slots: import from each primary, \
                 with --redis-cluster-node",
            ));
        }
        if fields.get("master_link_status").is_some_and(|status| status == "down") {
            let why = "is a replica without a link to its primary, so keys may be missing or old: wait for the link, \
                       import from the primary, or end the replication with REPLICAOF NO ONE";
            return Err(Failure { exit: Exit::Later, ..self.refused(why) });
        }
        let mut others: Vec<u32> =
            fields.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok()).collect();
        others.sort_unstable();
        others.retain(|other| *other != database.unwrap_or_default());
        if database.is_none() && !others.is_empty() {
            let numbers = Vec::from_iter(others.iter().map(u32::to_string)).join(", ");
            return Err(self.refused(&format!(
                "has keys outside database 0, in {numbers}: import each database that you need, as in redis://{}/0",
                self.address
            )));
        }
        for other in others {
            say(format_args!(
                "database {other} has keys, which are not copied: redis://{}/{other} names it",
                self.address
            ));
        }
        Ok(())
    }

    /// The fields of `INFO`; none if Redis refuses it.
    pub(super) async fn info(
        &mut self,
        sections: &[&[u8]],
    ) -> Result<Option<HashMap<String, String>>, Failure> {
        let Reply::Bulk(info) = self.call(&[&[&b"INFO"[..]], sections].concat()).await? else {
            return Ok(None);
        };
        let info = String::from_utf8_lossy(&info);
        let fields = info.lines().filter_map(|line| line.split_once(':'));
        Ok(Some(fields.map(|(name, value)| (name.into(), value.into())).collect()))
    }

    /// Adds a command to the pipeline. It is sent when the next answer is awaited.
    pub(super) fn ask(&mut self, words: &[&[u8]]) {
        resp::command(words, &mut self.unsent);
    }

    pub(super) async fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.ask(words);
        self.answer(TEXT_BYTES_MAX).await
    }

    /// Returns the next answer. A string of more than `bytes_max` is cut, but remains longer than that.
    pub(super) async fn answer(&mut self, bytes_max: usize) -> Result<Reply, Failure> {
        loop {
            let mut input = &self.received[self.used..];
            let reply = self.answers.next(&mut input, bytes_max + 1, REPLY_WEIGHT_MAX);
            self.used = self.received.len() - input.len();
            if let Some(reply) = reply.map_err(|_| self.refused("does not speak the protocol of Redis"))? {
                return Ok(reply);
            }
            self.send_and_receive().await.map_err(|error| {
                Failure::new(
                    Exit::Later,
                    format!("the connection to Redis at {} has failed: {error}", self.address),
                )
            })?;
        }
    }

    /// Sends the pipeline, and receives some bytes. Redis reads commands even while its answers are not read.
    async fn send_and_receive(&mut self) -> io::Result<()> {
        for piece in std::mem::take(&mut self.unsent).chunks(PIECE_BYTES) {
            within(self.time_max, self.stream.write_all(piece)).await?;
        }
        self.received.drain(..std::mem::take(&mut self.used));
        let mut piece = vec![0; PIECE_BYTES];
        let bytes = within(self.time_max, self.stream.read(&mut piece)).await?;
        self.received.extend_from_slice(&piece[..bytes]);
        if bytes > 0 { Ok(()) } else { Err(io::Error::other("the server has closed it")) }
    }

    /// Returns the error for an answer with which the import cannot go on.
    pub(super) fn refusal(&self, command: &str, reply: &Reply) -> Failure {
        let Reply::Error(text) = reply else {
            return self.refused(&format!("does not answer {command} as Redis does"));
        };
        let passes =
            ["LOADING", "BUSY", "MASTERDOWN", "CLUSTERDOWN"].iter().any(|kind| is_error(reply, kind));
        let refused = self.refused(&format!("refuses {command}: {text}"));
        if passes { Failure { exit: Exit::Later, ..refused } } else { refused }
    }

    fn refused(&self, what: &str) -> Failure {
        Failure::new(Exit::Refused, format!("the server at {} {what}", self.address))
    }
}

/// Whether a reply is an error that begins with these words.
pub(super) fn is_error(reply: &Reply, start: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(start))
}

async fn within<T>(time_max: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    work.or(async {
        Timer::after(time_max).await;
        Err(io::Error::other(format!("no answer within {time_max:?}; allow more time with --timeout")))
    })
    .await
}

/// Returns `HOST:PORT` and the number of the database if there is one.
fn parse(url: &str) -> Result<(String, Option<u32>), String> {
    let form = "write --from-redis as HOST:PORT, or as redis://HOST:PORT/DATABASE";
    let (scheme, rest) = url.trim().split_once("://").unwrap_or(("redis", url.trim()));
    let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
    match scheme {
        "rediss" | "valkeys" => {
            Err("the import cannot use TLS with Redis: reach it through a tunnel, such as stunnel".into())
        }
        _ if url.contains('@') => {
            Err(format!("others may see a password in --from-redis, so leave out all up to the @: {LOG_IN}"))
        }
        "redis" | "valkey" => {
            let address =
                if internal::checked_address(host).is_ok() { host.into() } else { format!("{host}:6379") };
            internal::checked_address(&address).or(Err(form))?;
            let database = if database.is_empty() { None } else { Some(database.parse().or(Err(form))?) };
            Ok((address, database))
        }
        _ => Err(form.into()),
    }
}

fn password(options: &RedisSource) -> Result<Option<Vec<u8>>, Failure> {
    let Some(path) = &options.redis_password_file else {
        return Ok(env::var_os("REDISCLI_AUTH")
            .map(OsStringExt::into_vec)
            .filter(|password| !password.is_empty()));
    };
    // The message leaves out the path, which may be the password itself.
    let text = text::read(path, TEXT_BYTES_MAX as u64)
        .map_err(|error| usage_error(format!("the file of --redis-password-file cannot be read: {error}")))?;
    exposed_secret(path).iter().for_each(say);
    Ok(Some(text.trim_end_matches(['\r', '\n']).into()))
}

fn usage_error(message: String) -> Failure {
    Failure::new(Exit::WrongUse, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_an_address_or_a_url() {
        for (url, address, database) in [
            ("cache:7000", "cache:7000", None),
            ("cache", "cache:6379", None),
            ("redis://[::1]/", "[::1]:6379", None),
            ("valkey://[::1]:7000/12", "[::1]:7000", Some(12)),
        ] {
            assert_eq!(parse(url), Ok((address.into(), database)));
        }
        for url in
            ["", "cache:0", "cache:x", "::1", "http://cache", "redis://cache/x", "redis://cache/1?db=2"]
        {
            assert!(parse(url).unwrap_err().contains("HOST:PORT"), "{url}");
        }
    }
}
