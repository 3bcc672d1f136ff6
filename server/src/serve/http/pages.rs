//! Answers a request by its path, such as `/metrics` or `/readyz`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use smol::Timer;

use super::Response;
use super::health;
use super::inquiry::Inquirer;
use super::metrics::render;
use super::process;
use crate::serve::event_loop::Pulse;
use crate::serve::event_loop::metrics::NodeMetrics;
use crate::serve::net::tls::TlsSettings;

const INDEX: &str = "\
/metrics  this node's metrics for Prometheus
/livez    200 if the program works, whatever its cluster and its disk do; if not, restart it
/readyz   200 if this node votes, knows a leader, is at most a second behind, and is not a slow follower
/leader   200 if this node leads
/replica  200 if this node follows a leader, and is at most a second behind
";

/// Why a node fails all checks but `/livez`, although its open connections go on.
const OUT_OF_DATE: &str = "the certificate of this node has expired or is not valid yet, so no client can connect \
                           with TLS: check the clock, or give the node a new certificate";

/// After a pause of the whole process, this thread may run before the event loop does. So a loop that looks
/// dead gets this long to show that it runs.
const SECOND_LOOK: Duration = Duration::from_millis(500);

/// What is needed to answer requests.
pub(super) struct Pages {
    pulse: Arc<Pulse>,
    inquirer: Inquirer,
    /// The node's certificates, if it uses TLS.
    tls: Option<TlsSettings>,
    started: SystemTime,
}

impl Pages {
    pub(super) fn new(pulse: Arc<Pulse>, inquirer: Inquirer, tls: Option<TlsSettings>) -> Self {
        Self { pulse, inquirer, tls, started: SystemTime::now() }
    }

    /// The answer to a request for this path.
    pub(super) async fn show(&self, path: &str) -> Response {
        match path {
            "/" => Response::ok(INDEX),
            "/livez" => self.live().await,
            "/metrics" => match self.inquirer.ask(true).await {
                Ok(metrics) => {
                    let certificates = self.tls.as_ref().map(TlsSettings::metrics);
                    Response::metrics(render(&metrics, certificates) + &process::metrics(self.started))
                }
                Err(silence) => Response::unavailable(format!("{silence}\n")),
            },
            "/readyz" => self.check(health::ready).await,
            "/leader" => self.check(health::leads).await,
            "/replica" => self.check(health::follows).await,
            _ => Response::no_such_page("there is no such page: / lists the pages\n"),
        }
    }

    async fn live(&self) -> Response {
        if !health::is_live(self.pulse.age()) {
            Timer::after(SECOND_LOOK).await;
        }
        health::live(self.pulse.age())
    }

    /// Answers with the reasons for which `check` fails, one on each line.
    async fn check(&self, check: fn(&NodeMetrics) -> Vec<String>) -> Response {
        let mut reasons = match self.inquirer.ask(false).await {
            Ok(metrics) => check(&metrics),
            Err(silence) => vec![silence.to_owned()],
        };
        if self.tls.as_ref().is_some_and(TlsSettings::is_out_of_date) {
            reasons.insert(0, OUT_OF_DATE.into());
        }
        match reasons.is_empty() {
            true => Response::ok("ok\n"),
            false => Response::unavailable(reasons.join("\n") + "\n"),
        }
    }
}
