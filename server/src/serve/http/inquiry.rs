//! Questions of other threads to the event loop, which alone knows the state of the node.

use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_lite::future;
use smol::Timer;
use smol::channel::{self, Receiver, Sender};
use smol::lock::OnceCell;

use super::{CONNECTIONS_MAX, health};
use crate::serve::event_loop::metrics::NodeMetrics;
use crate::serve::event_loop::{EventLoop, Pulse};
use crate::serve::net::reactor::Reactor;

/// How long the HTTP thread waits for an answer of the event loop. This is less than the deadline of an HTTP
/// connection, so that the client still gets an error.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// While a node starts, its event loop does not run yet. The loop's thread then reports at this interval that
/// it is alive, so that the loop does not count as dead.
const STARTING_BEAT: Duration = Duration::from_secs(1);

/// A request of the HTTP thread for the node's status and metrics.
struct Question {
    histograms: bool,
    /// The answer; `None` if the node has not started yet.
    answer: Sender<Option<NodeMetrics>>,
}

/// Why the event loop has sent no status. The HTTP client gets this text.
type Silence = &'static str;

/// The end of the channel at which other threads ask.
#[derive(Clone)]
pub(crate) struct Inquirer {
    questions: Sender<Question>,
    /// Why the node has not joined its cluster yet.
    join_problem: Arc<Mutex<Option<String>>>,
    /// Why the node serves nothing, once it is known to have begun a second cluster.
    pub(crate) second_cluster: Arc<OnceCell<String>>,
}

impl Inquirer {
    /// Asks the event loop for the node's status and metrics.
    pub(super) async fn ask(&self, histograms: bool) -> Result<NodeMetrics, Silence> {
        let (answer, answered) = channel::bounded(1);
        let asking = async {
            // If the event loop has ended, this fails and drops the question, together with its channel for the
            // answer. Then `recv` fails, too.
            drop(self.questions.send(Question { histograms, answer }).await);
            match answered.recv().await {
                Ok(Some(metrics)) => Ok(metrics),
                Ok(None) => Err("this node is starting"),
                Err(_) => Err("this node is stopping"),
            }
        };
        let waiting = async {
            Timer::after(ANSWERED_WITHIN).await;
            Err(
                "this node is busy or stuck, and has not answered in time: try again, and otherwise restart it",
            )
        };
        future::or(asking, waiting).await
    }

    /// Why the node cannot serve its clients; empty if it can.
    pub(crate) async fn obstacles(&self) -> Vec<String> {
        match self.ask(false).await {
            Ok(metrics) => health::serves(&metrics),
            Err(silence) => vec![self.join_problem().clone().unwrap_or(silence.into())],
        }
    }

    fn join_problem(&self) -> MutexGuard<'_, Option<String>> {
        self.join_problem.lock().expect("nothing panics while it holds this lock")
    }
}

/// The event loop's end of the channel from the HTTP thread. It has the questions to answer, and the
/// [`Pulse`] with which the loop shows that it runs.
#[derive(Clone)]
pub(crate) struct Inquiries {
    pub(crate) pulse: Arc<Pulse>,
    questions: Receiver<Question>,
    inquirer: Inquirer,
}

impl Inquiries {
    pub(crate) fn new() -> Self {
        let (ask, questions) = channel::bounded(CONNECTIONS_MAX);
        Self {
            pulse: Arc::default(),
            questions,
            inquirer: Inquirer {
                questions: ask,
                join_problem: Arc::default(),
                second_cluster: Arc::default(),
            },
        }
    }

    pub(crate) fn inquirer(&self) -> Inquirer {
        self.inquirer.clone()
    }

    pub(crate) fn set_join_problem(&self, problem: Option<String>) {
        *self.inquirer.join_problem() = problem;
    }

    /// Answers all questions by saying that the node is still starting. Never returns.
    pub(crate) async fn answer_starting(self, reactor: Rc<Reactor>) {
        future::or(self.beat(&reactor), async {
            while let Ok(question) = self.questions.recv().await {
                let _ = question.answer.try_send(None); // The client may have left.
            }
            future::pending().await
        })
        .await;
    }

    async fn beat(&self, reactor: &Reactor) {
        loop {
            self.pulse.beat();
            reactor.sleep(STARTING_BEAT).await;
        }
    }

    /// Answers all questions with the node's status and metrics. Never returns.
    pub(crate) async fn answer(self, event_loop: Rc<EventLoop>) {
        let answering = async {
            while let Ok(question) = self.questions.recv().await {
                let _ = question.answer.try_send(Some(event_loop.metrics(question.histograms)));
            }
        };
        let watching = async {
            let reason = event_loop.wait_for_second_cluster().await;
            self.inquirer.second_cluster.get_or_init(async || reason).await;
        };
        future::zip(watching, answering).await;
    }
}
