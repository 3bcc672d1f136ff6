//! Metrics and health checks over HTTP. Each connection serves one request.
//!
//! The thread of the proxy answers, so a proxy that hangs fails every check.

use std::collections::VecDeque;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::time::Duration;

use async_io::{Async, Timer};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use quorate_client::internal::within;
use smol::Task;

use super::listener::{Listener, accept};
use super::readiness;

/// The most HTTP connections. A further one closes the oldest, so that idle ones cannot delay a health check.
const CONNECTIONS_MAX: usize = 16;

/// The longest time that a connection may last.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The bounds of a request's head. A longer one is refused.
const HEAD_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;

/// Serves metrics and health checks on `socket`, and never returns.
pub(crate) async fn run(socket: Async<TcpListener>, listener: Rc<Listener>) {
    let mut open: VecDeque<Task<_>> = VecDeque::new();
    loop {
        let stream = accept(&socket, drop).await;
        open.retain(|task| !task.is_finished());
        if open.len() == CONNECTIONS_MAX {
            open.pop_front();
        }
        let answered = within(Timer::after(TIMEOUT), answer(stream, listener.clone()));
        open.push_back(listener.proxy.executor.spawn(answered));
    }
}

async fn answer(mut stream: Async<TcpStream>, listener: Rc<Listener>) -> io::Result<()> {
    let (mut head, mut filled) = (vec![0; HEAD_BYTES_MAX], 0);
    let (method, target) = loop {
        let received = stream.read(&mut head[filled..]).await?;
        filled += received;
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&head[..filled]) {
            Ok(status) if status.is_complete() => break (request.method, request.path),
            Ok(_) if received > 0 && filled < HEAD_BYTES_MAX => {}
            _ => break (None, None),
        }
    };
    let (status, body) = match (method, target.and_then(|target| target.split('?').next())) {
        // HAProxy checks with OPTIONS unless it is told otherwise.
        (Some("GET" | "HEAD" | "OPTIONS"), Some(path)) => page(path, &listener).await,
        _ => ("400 Bad Request", "send a short request with GET, HEAD or OPTIONS in HTTP/1.1\n".into()),
    };
    let (length, body) = (body.len(), if method == Some("HEAD") { "" } else { &body });
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {length}\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n{body}"
    );
    stream.write_all(response.as_bytes()).await
}

async fn page(path: &str, listener: &Listener) -> (&'static str, String) {
    match path {
        "/metrics" => ("200 OK", metrics(listener)),
        "/livez" => ("200 OK", "ok\n".into()),
        "/readyz" => match within(Timer::after(readiness::LEADER_WAIT), readiness::check(listener)).await {
            Some(Ok(())) => ("200 OK", "ok\n".into()),
            Some(Err(obstacle)) => ("503 Service Unavailable", format!("{obstacle}\n")),
            None => ("503 Service Unavailable", "no leader answers: 'quorate status' says why\n".into()),
        },
        _ => ("404 Not Found", "the pages are /metrics, /livez and /readyz\n".into()),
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
