//! Metrics and health checks over HTTP. Each connection serves one request.
//!
//! The thread of the proxy answers, so a proxy that hangs fails every check.

use std::convert::Infallible;
use std::net::TcpListener;
use std::rc::Rc;

use async_io::{Async, Timer};
use quorate_client::internal::within;
use quorate_command_line::http::{self, Response};

use super::listener::Listener;
use super::readiness;

/// How many HTTP connections are served at a time.
const CONNECTIONS_MAX: usize = 16;

/// Serves metrics and health checks on `socket`.
pub(crate) async fn run(socket: Async<TcpListener>, listener: Rc<Listener>) -> Infallible {
    http::serve(&[socket.into()], CONNECTIONS_MAX, async |path: &str| page(path, &listener).await).await
}

async fn page(path: &str, listener: &Listener) -> Response {
    match path {
        "/metrics" => Response::metrics(metrics(listener)),
        "/livez" => Response::ok("ok\n"),
        "/readyz" => match within(Timer::after(readiness::LEADER_WAIT), readiness::check(listener)).await {
            Some(Ok(())) => Response::ok("ok\n"),
            Some(Err(obstacle)) => Response::unavailable(format!("{obstacle}\n")),
            None => Response::unavailable("no leader answers: 'quorate status' says why\n"),
        },
        _ => Response::no_such_page("the pages are /metrics, /livez and /readyz\n"),
    }
}

/// The text format of Prometheus.
fn metrics(listener: &Listener) -> String {
    let counts = &listener.proxy.counts;
    let mut all = vec![
        ("connections", listener.open.get(), "Open connections of Redis clients"),
        (
            "connections_limit",
            listener.connections_max,
            "The connection limit, at which further clients are refused",
        ),
        ("accepted_total", counts.connections_total.get(), "Connections that were served"),
        ("refused_total", listener.refused.get(), "Connections that were refused at the limit"),
        ("commands_total", counts.commands.get(), "Commands of clients"),
        ("scripts_total", counts.scripts.get(), "Runs of scripts, also repeated ones"),
        ("commits_total", counts.commits.get(), "Writes to the cluster, each for one or more commands"),
        ("conflicts_total", counts.conflicts.get(), "Writes that began again, as a key had changed"),
        ("tickets_total", counts.tickets.get(), "Queue tickets for a hot key that other proxies want, too"),
        ("unavailable_total", counts.unavailable.get(), "Answers UNAVAILABLE: nothing was done"),
        ("unknown_total", counts.unknown.get(), "Answers UNKNOWN: the write may have happened"),
        ("failed_logins_total", counts.failed_logins.get(), "Logins that were refused"),
        ("protocol_errors_total", counts.protocol_errors.get(), "Requests that broke the protocol"),
        ("held_bytes", counts.bytes_held.get(), "Size of the commands and answers that wait"),
    ];
    if let Some(certificate) = &listener.certificate {
        all.push((
            "failed_handshakes_total",
            listener.failed_handshakes.get(),
            "Connections on which TLS did not begin",
        ));
        let name = "certificate_expiry_timestamp_seconds";
        all.extend(
            certificate
                .expiry()
                .map(|expiry| (name, expiry, "When the certificate for Redis clients expires")),
        );
    }
    let lines = |(name, value, help): (&str, u64, &str)| {
        let (kind, name) =
            (if name.ends_with("_total") { "counter" } else { "gauge" }, format!("quorate_redis_{name}"));
        format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{name} {value}\n")
    };
    let name = "quorate_redis_refusals_total";
    let head =
        format!("# HELP {name} Requests that were refused. The log has the remedy.\n# TYPE {name} counter\n");
    let refusals =
        counts.refusals.counts().map(|(reason, count)| format!("{name}{{reason=\"{reason}\"}} {count}\n"));
    all.into_iter().map(lines).chain([head]).chain(refusals).collect()
}
