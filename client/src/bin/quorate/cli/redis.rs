//! `quorate redis`: starts the proxy, says what is wrong, and stops it at a signal.
//!
//! The exit code is 0 after a signal, 1 if it cannot listen, and 2 for a wrong setting.

use std::cell::Cell;
use std::future::pending;
use std::io::{self, ErrorKind, Write};
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;

use async_io::Async;
use futures_lite::FutureExt;
use quorate_client::Client;
use quorate_tls::{EXPIRY_WARNING, expiry_in_words, exposed_secret, time_left};
use smol::{LocalExecutor, channel};

use super::arguments::{Arguments, RedisArguments};
use super::exit::{Exit, Failure, say};
use super::signals::StopSignals;
use crate::redis::listener::{self, CONNECTIONS_MAX, Listener};
use crate::redis::metrics;
use crate::redis::proxy::{Order, Proxy, Settings};
use crate::redis::tls::Certificate;

/// How many warnings may wait for standard error. Further ones are dropped, so that the proxy never waits.
const WARNINGS_MAX: usize = 256;

pub(super) async fn run(
    arguments: &Arguments,
    redis: &RedisArguments,
    token: Option<&str>,
) -> Result<(), Failure> {
    if arguments.shard.is_some() {
        return Err(Failure::new(Exit::WrongUse, "the proxy serves all shards: leave out --shard"));
    }
    let certificate = certificate(redis)?;
    let connections_max = listener::allow_connections();
    let socket = bind("--listen", redis.listen)?;
    let http = redis.http.map(|address| bind("--http", address)).transpose()?;
    let mut lines = format!("listening on {}\n", socket.get_ref().local_addr()?);
    if let Some(http) = &http {
        lines += &format!("metrics and health checks on {}\n", http.get_ref().local_addr()?);
    }
    if connections_max < CONNECTIONS_MAX {
        say(format_args!(
            "only {connections_max} clients can connect: raise the limit on open files, `ulimit -Hn`"
        ));
    }
    exposure_warning(redis).iter().for_each(say);

    let (executor, mut stop) = (Rc::new(LocalExecutor::new()), StopSignals::new()?);
    let (warn, warnings) = channel::bounded(WARNINGS_MAX);
    let proxy = proxy(&executor, arguments, redis, token, warn.clone())?;
    let listener = Rc::new(Listener {
        proxy: proxy.clone(),
        certificate,
        connections_max,
        open: Cell::default(),
        refused: Cell::default(),
    });
    let _http = http.map(|socket| executor.spawn(metrics::run(socket, listener.clone())));
    let serve = async {
        if let Err(error) = proxy.check_cluster().await {
            say(format_args!("commands fail until a node answers: {}", Failure::from(error).message));
        } else if token.is_some() && listener.demands_login() {
            say(
                "the cluster refuses the token, so all clients must log in: get one with 'quorate users new-token'",
            );
        }
        // The proxy serves even if standard output is closed.
        let _ = io::stdout().write_all(lines.as_bytes());
        // The listener gets its own task. Otherwise it would try to accept whenever the executor wakes.
        let (listener, warn) = (listener.clone(), warn.clone());
        executor.spawn(async move { listener.run(socket, &warn).await }).await;
    };
    let follow_files = async {
        match &listener.certificate {
            Some(certificate) => certificate.follow_files(&warn).await,
            None => pending().await,
        }
    };
    let tell = async {
        while let Ok(warning) = warnings.recv().await {
            smol::unblock(|| say(warning)).await;
        }
    };
    executor.run(stop.asked().or(serve).or(follow_files).or(tell)).await;
    executor.run(proxy.stop()).await;
    Ok(())
}

fn proxy(
    executor: &Rc<LocalExecutor<'static>>,
    arguments: &Arguments,
    redis: &RedisArguments,
    token: Option<&str>,
    warn: channel::Sender<String>,
) -> Result<Rc<Proxy>, Failure> {
    let servers = arguments.servers.clone();
    let tls = arguments.tls.clone();
    let timeout = arguments.timeout;
    let builder = move |token: Option<&str>| {
        let builder = Client::builder().servers(&servers).deadline(timeout);
        let builder = tls.iter().fold(builder, |builder, directory| builder.tls(directory));
        token.into_iter().fold(builder, |builder, token| builder.token(token))
    };
    let settings = Settings {
        order: if redis.order == "slot" { Order::Slot } else { Order::Connection },
        splits_across_slots: redis.split_across_slots,
        allows_flush: redis.allow_flush,
        runs_scripts: !redis.no_scripts,
        trusts_network: redis.trust_network,
    };
    Ok(Proxy::new(executor.clone(), settings, Box::new(builder), token, warn)?)
}

fn certificate(redis: &RedisArguments) -> Result<Option<Certificate>, Failure> {
    let (Some(file), Some(key)) = (&redis.certificate, &redis.key) else { return Ok(None) };
    let loaded =
        Certificate::load(file, key).map_err(|error| Failure::new(Exit::WrongUse, error.to_string()))?;
    exposed_secret(key).iter().for_each(say);
    if let Some(left) = loaded.expiry().map(time_left).filter(|left| *left < EXPIRY_WARNING) {
        say(format_args!("{} {}: copy a new certificate over it", file.display(), expiry_in_words(left)));
    }
    Ok(Some(loaded))
}

fn bind(option: &str, address: SocketAddr) -> Result<Async<TcpListener>, Failure> {
    listener::bind(address).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::AddrInUse => "stop the Redis or other program that has the port, or give",
            _ => "give",
        };
        let message = format!("cannot listen on {address}: {error}; {advice} {option} another address");
        Failure::new(Exit::Refused, message)
    })
}

/// A warning if other machines reach the proxy, and may do either everything or nothing.
fn exposure_warning(redis: &RedisArguments) -> Option<&'static str> {
    match redis {
        _ if redis.listen.ip().to_canonical().is_loopback() => None,
        RedisArguments { trust_network: true, .. } => Some(
            "with --trust-network, every program that reaches the port has all permissions of this proxy",
        ),
        RedisArguments { certificate: None, .. } => Some(
            "clients on other machines are refused, as they must log in over TLS: add --certificate and --key, \
             or in a private network --trust-network",
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::arguments::{Command, parse};
    use super::*;

    #[test]
    fn a_proxy_that_other_machines_reach_warns_if_they_may_do_everything_or_nothing() {
        let warning = |options: &str| {
            let words = format!("quorate redis --listen {options}");
            match parse(words.split(' ').map(Into::into).collect()).unwrap().command {
                Command::Redis(redis) => exposure_warning(&redis),
                other => panic!("{other:?}"),
            }
        };
        for quiet in ["127.0.0.1:1", "[::1]:1 --trust-network", "0.0.0.0:1 --certificate a --key b"] {
            assert_eq!(warning(quiet), None, "{quiet}");
        }
        assert!(warning("0.0.0.0:1").unwrap().contains("are refused"));
        for open in ["[::]:1 --trust-network", "10.0.0.9:1 --trust-network --certificate a --key b"] {
            assert!(warning(open).unwrap().contains("all permissions"), "{open}");
        }
    }
}
