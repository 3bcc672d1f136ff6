//! [`Session`]: the state that a connection keeps between commands, and the routing of each command.

use std::mem;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_client::Error;
use quorate_command_line::database::Database;

use super::wait::Copies;
use super::{about, key_space};
use crate::redis::commands::{Action, Command, find, is, selected};
use crate::redis::engine::{self, UNIT_TIME_MAX, Unit, User, Watched};
use crate::redis::errors::{COMMAND_TOO_LARGE, LOCAL_TOO_LARGE, NO_AUTH, TRANSACTION_TOO_SLOW, exec_abort};
use crate::redis::proxy::{Peer, Proxy};
use crate::redis::resp::{Bytes, Reply, Request, Version};
use crate::redis::scripts::Scripts;

/// The largest command, and the largest transaction with its watched keys.
const COMMAND_BYTES_MAX: usize = 16 << 20;

/// The most bytes of a transaction's keyless commands and their replies. This also bounds the time to compile scripts.
const LOCAL_BYTES_MAX: usize = 1 << 20;

/// The most memory that a connection may hold before its client has logged in.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 10;

/// A client that is silent for this long after a failed `WATCH` has seen the error, and given up its transaction.
const UNGUARDED_IDLE_MAX: Duration = Duration::from_secs(1);

pub(super) enum Accepted {
    Unit(Unit),
    Alone(Command),
}

/// Why a command that runs alone has failed.
pub(super) enum Failure {
    Reply(Reply),
    Call(Error),
}

impl From<Reply> for Failure {
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

/// What `EXEC` will do.
#[derive(Default)]
struct Transaction {
    watched: Watched,
    /// A `WATCH` has failed. The library may have sent the transaction already, which must not run unguarded.
    is_unguarded: bool,
    /// None before `MULTI`.
    queued: Option<Vec<Command>>,
    /// A command was refused instead of being queued.
    is_aborted: bool,
    /// A command was refused because of a size limit that Redis does not have.
    is_over_limit: bool,
    bytes: usize,
}

pub(super) struct Session<'a> {
    pub(super) proxy: &'a Proxy,
    pub(super) peer: Peer,
    pub(super) id: u64,
    /// None while the client has to log in.
    pub(super) user: Option<Rc<User>>,
    /// Whether the client has logged in. It then never acts as the proxy.
    pub(super) has_logged_in: bool,
    /// Whether the last login has got no verdict. The client's commands may then be those of a user of another cluster
    /// than the proxy's own.
    pub(super) is_login_undecided: bool,
    pub(super) version: Version,
    pub(super) name: Option<Bytes>,
    pub(super) copies: Copies,
    database: Database,
    transaction: Transaction,
}

impl<'a> Session<'a> {
    pub(super) fn new(proxy: &'a Proxy, peer: Peer) -> Self {
        let user = proxy.users.without_login(proxy.origin(&peer)).ok();
        Self {
            proxy,
            peer,
            id: proxy.counts.connections_total.get(),
            user,
            has_logged_in: false,
            is_login_undecided: false,
            version: Version::default(),
            name: None,
            copies: Copies::default(),
            database: Database::default(),
            transaction: Transaction::default(),
        }
    }

    /// How many bytes the connection may hold now.
    pub(super) fn room(&self) -> usize {
        if self.user.is_some() { self.proxy.counts.room() } else { UNAUTHENTICATED_BYTES_MAX }
    }

    pub(super) fn command_bytes_max(&self) -> usize {
        self.room().min(COMMAND_BYTES_MAX)
    }

    /// None if scripts are switched off.
    pub(super) fn scripts(&self) -> Option<&Scripts> {
        self.user.as_ref()?.scripts.as_deref()
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.transaction.bytes
    }

    pub(super) fn is_unguarded(&self) -> bool {
        self.transaction.is_unguarded
    }

    /// Forgets a failed `WATCH` after an idle time. Libraries reuse such a connection without sending `UNWATCH`.
    pub(super) fn was_idle(&mut self, time: Duration) {
        let Transaction { watched, queued, is_unguarded, .. } = &mut self.transaction;
        if time >= UNGUARDED_IDLE_MAX && watched.is_empty() && queued.is_none() {
            *is_unguarded = false;
        }
    }

    /// Decides what becomes of a request. Also returns the name of its command, which is empty if there is none.
    pub(super) fn accept(&mut self, request: Request) -> (&'static str, Accepted) {
        self.proxy.counts.commands.update(|count| count + 1);
        let is_exec = matches!(&request, Request::Command(words) if is(&words[0], "exec"));
        let mut spec = None;
        let command = match request {
            Request::Command(words) => Command::new(words, self.database),
            Request::TooLarge(name) => {
                spec = name.as_deref().and_then(find);
                // An oversized command whose name is unknown may have been a `WATCH`, too.
                self.transaction.is_unguarded |= name.is_none_or(|name| is(&name, "watch"));
                Err(if self.user.is_some() { COMMAND_TOO_LARGE } else { NO_AUTH })
            }
        };
        let accepted = command.and_then(|command| {
            spec = Some(command.spec);
            self.check_login(&command)?;
            self.route(command)
        });
        let accepted = accepted.unwrap_or_else(|mut refusal| {
            self.transaction.is_aborted = self.transaction.queued.is_some();
            self.transaction.is_over_limit |= self.transaction.is_aborted && refusal == COMMAND_TOO_LARGE;
            if is_exec && let Reply::Error(why) = &refusal {
                self.transaction = Transaction::default();
                refusal = exec_abort(why);
            }
            Accepted::Unit(Unit::Reply(refusal))
        });
        (spec.map_or("", |spec| spec.name), accepted)
    }

    /// Returns an error if the command is refused, which spoils a transaction.
    fn route(&mut self, command: Command) -> Result<Accepted, Reply> {
        let said = |reply| Ok(Accepted::Unit(Unit::Reply(reply)));
        let (bytes_max, transaction) = (self.command_bytes_max(), &mut self.transaction);
        match (command.name(), command.spec.action, &mut transaction.queued) {
            ("multi", _, Some(_)) => said(Reply::error("ERR MULTI calls can not be nested")),
            ("watch", _, Some(_)) => said(Reply::error("ERR WATCH inside MULTI is not allowed")),
            ("exec", _, None) => said(Reply::error("ERR EXEC without MULTI")),
            ("discard", _, None) => said(Reply::error("ERR DISCARD without MULTI")),
            ("multi", _, queued) => {
                *queued = Some(Vec::new());
                said(Reply::OK)
            }
            ("exec", ..) => Ok(Accepted::Unit(self.execute())),
            ("discard", ..) | ("unwatch", _, None) => {
                *transaction = Transaction::default();
                said(Reply::OK)
            }
            ("select", _, None) => {
                self.database = selected(&command)?;
                said(Reply::OK)
            }
            // If `EXEC` failed, the client could not know in which database it is.
            ("select", ..) if selected(&command).is_ok_and(|other| other != self.database) => {
                Err(Reply::error("ERR Command not allowed inside a transaction: send SELECT before MULTI"))
            }
            (_, Action::Control, _) | (_, Action::Local | Action::Alone, None) => {
                Ok(Accepted::Alone(command))
            }
            (_, _, None) => Ok(Accepted::Unit(Unit::new(command, self.scripts()))),
            (_, Action::Alone, Some(_)) => Err(Reply::error("ERR Command not allowed inside a transaction")),
            _ if transaction.bytes + command.weight() > bytes_max => Err(COMMAND_TOO_LARGE),
            (_, _, Some(queued)) => {
                transaction.bytes += command.weight();
                queued.push(command);
                said(Reply::Status("QUEUED".into()))
            }
        }
    }

    fn execute(&mut self) -> Unit {
        let Transaction { watched, is_unguarded, queued, is_aborted, is_over_limit, .. } =
            mem::take(&mut self.transaction);
        let began = Instant::now();
        // Redis would have run this transaction, so a library may never send its scripts again.
        if let Some(scripts) = self.scripts().filter(|_| is_unguarded || is_over_limit) {
            let new = queued.iter().flatten().filter(|command| matches!(command.name(), "eval" | "eval_ro"));
            new.take_while(|_| began.elapsed() < UNIT_TIME_MAX)
                .for_each(|command| _ = scripts.load(&command[1]));
        }
        if is_aborted {
            return Unit::Reply(Reply::error("EXECABORT Transaction discarded because of previous errors."));
        }
        if is_unguarded {
            // Only code that has watched a key looks for nil.
            let why = "EXECABORT Transaction discarded because a WATCH on this connection has failed: send it again";
            return Unit::Reply(if watched.is_empty() { Reply::error(why) } else { Reply::NullArray });
        }
        // Local commands touch no key. They are answered now, as the rest of the transaction may run several times.
        let mut room = LOCAL_BYTES_MAX;
        let units = queued.into_iter().flatten().map(|command| match command.spec.action {
            Action::Local => {
                let (Ok(reply) | Err(reply)) = about::answer(self, &command);
                room = room.checked_sub(command.weight() + reply.weight()).ok_or(LOCAL_TOO_LARGE)?;
                Ok(Unit::Reply(reply))
            }
            Action::Script if began.elapsed() > UNIT_TIME_MAX => Err(TRANSACTION_TOO_SLOW),
            _ => Ok(Unit::new(command, self.scripts())),
        });
        units.collect::<Result<_, _>>().map_or_else(Unit::Reply, |units| {
            Unit::Transaction(engine::Transaction { watched, units }.into())
        })
    }

    /// Answers a command that is part of no group. `failure` is what its calls to the cluster end with, if that is known.
    pub(super) async fn alone(
        &mut self,
        command: &Command,
        failure: Option<Error>,
    ) -> Result<Reply, Failure> {
        let user = self
            .user
            .clone()
            .ok_or(NO_AUTH.into())
            .and_then(|user| failure.map_or(Ok(user), |error| Err(Failure::Call(error))));
        match command.name() {
            "quit" => Ok(Reply::OK),
            "reset" => {
                *self = Self { id: self.id, ..Self::new(self.proxy, self.peer) };
                Ok(Reply::Status("RESET".into()))
            }
            "auth" => self.authenticate(command).await,
            "hello" => self.hello(command).await,
            "watch" => self.watch(user, command).await.inspect_err(|_| self.transaction.is_unguarded = true),
            "wait" | "waitaof" => self.copies.wait(&user?.client, command).await,
            "info" => {
                let Ok(user) = user else { return Ok(about::answer(self, command)?) };
                about::info_with_keys(self, &user, &command[1..]).await
            }
            "cluster" => about::cluster(&user?.client, self.peer, command).await,
            "scan" | "keys" | "dbsize" | "flushdb" | "flushall" => {
                key_space::answer(self.proxy, &*user?, command).await
            }
            _ => Ok(about::answer(self, command)?),
        }
    }

    async fn watch(&mut self, user: Result<Rc<User>, Failure>, command: &Command) -> Result<Reply, Failure> {
        command.check_keys()?;
        let revisions = engine::revisions(&user?.client, &command[1..]).await?;
        if self.transaction.bytes + command.weight() > self.command_bytes_max() {
            return Err(COMMAND_TOO_LARGE.into());
        }
        for (key, revision) in command.keys().zip(revisions) {
            self.transaction.watched.entry(key.clone()).or_insert(revision);
        }
        self.transaction.bytes += command.weight();
        Ok(Reply::OK)
    }
}
