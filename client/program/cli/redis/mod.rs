//! `quorate redis`: starts the proxy, says what is wrong, and stops it at a signal.
//!
//! The exit code is 0 after a signal, 1 if it cannot listen, and 2 for a wrong setting.

mod credentials;

use std::cell::Cell;
use std::io::{self, ErrorKind, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::rc::Rc;

use async_io::Async;
use futures_lite::FutureExt;
use quorate_client::internal;
use quorate_tls::{Credentials, HostTls, Owner, Tls, TlsError};
use smol::{LocalExecutor, channel};

use super::arguments::{Arguments, RedisArguments};
use super::exit::{Exit, Failure, say};
use super::signals::StopSignals;
use crate::redis::listener::{self, CONNECTIONS_MAX, Listener};
use crate::redis::proxy::{Order, Proxy, Settings};
use crate::redis::{Splitting, metrics, readiness};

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
    credentials::check_token(redis, token)?;
    let wrong = |error: TlsError| Failure::new(Exit::WrongUse, error.to_string());
    let files = redis.certificate.as_ref().zip(redis.key.as_ref());
    let certificate =
        files.map(|(file, key)| HostTls::load_at_start(file, key)).transpose().map_err(wrong)?;
    certificate.iter().flat_map(Credentials::warning).for_each(say);
    let directory = arguments.tls.as_deref();
    let cluster_tls =
        directory.map(|directory| credentials::load_cluster_tls(redis, directory)).transpose()?;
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
        address: redis.listen,
        certificate,
        cluster_tls,
        has_certificate_of_user: directory
            .is_some_and(|directory| Tls::load(directory, Owner::Anonymous).is_err()),
        failed_handshakes: Cell::default(),
        connections_max,
        open: Cell::default(),
        refused: Cell::default(),
    });
    let _http = http.map(|socket| executor.spawn(metrics::run(socket, listener.clone())));
    let serve = async {
        let obstacle = readiness::check_within(&listener, arguments.timeout).await.err();
        match &obstacle {
            Some(obstacle) => say(obstacle),
            None => proxy.learn_layout().await,
        }
        // The proxy serves even if standard output is closed.
        let _ = io::stdout().write_all(lines.as_bytes());
        // These get their own tasks. Otherwise they would be polled whenever the executor wakes.
        let token_file = arguments.token_file.clone().zip(token.map(String::from));
        let _upkeep = executor.spawn(keep_current(listener.clone(), token_file, obstacle));
        let (listener, warn) = (listener.clone(), warn.clone());
        executor.spawn(async move { listener.run(socket, &warn).await }).await;
    };
    let tell = async {
        while let Ok(warning) = warnings.recv().await {
            smol::unblock(|| say(warning)).await;
        }
    };
    executor.run(stop.asked().or(serve).or(tell)).await;
    executor.run(proxy.stop()).await;
    Ok(())
}

/// Follows the changes of files, users and readiness. Never returns.
async fn keep_current(
    listener: Rc<Listener>,
    token_file: Option<(PathBuf, String)>,
    obstacle: Option<readiness::Obstacle>,
) {
    let Listener { proxy, certificate, cluster_tls, .. } = &*listener;
    credentials::follow_certificates(proxy, certificate.as_ref(), HostTls::reload)
        .or(credentials::follow_certificates(proxy, cluster_tls.as_ref(), Tls::reload))
        .or(credentials::follow_token(proxy, token_file))
        .or(proxy.keep_users_current())
        .or(readiness::log_changes(&listener, obstacle))
        .await;
}

fn proxy(
    executor: &Rc<LocalExecutor<'static>>,
    arguments: &Arguments,
    redis: &RedisArguments,
    token: Option<&str>,
    warn: channel::Sender<String>,
) -> Result<Rc<Proxy>, Failure> {
    let mut builder = super::builder(arguments, None).servers(&arguments.servers);
    if let Some(directory) = &arguments.tls {
        builder = internal::tls_of(builder, directory, credentials::tls_owner(redis));
    }
    let settings = Settings {
        order: if redis.order == "slot" { Order::Slot } else { Order::Connection },
        splitting: if redis.split_across_slots { Splitting::Allowed } else { Splitting::Forbidden },
        spreads_reads: redis.spread_reads,
        allows_flush: redis.allow_flush,
        runs_scripts: !redis.no_scripts,
        trusts_network: redis.trust_network,
    };
    Ok(Proxy::new(executor.clone(), settings, builder, token, warn)?)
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
