//! `AUTH` and `HELLO`, and what a client may do without them.

use quorate_protocol::user::name_in_token;

use super::about::{REDIS_VERSION, client_name};
use super::session::{Failure, Session};
use crate::redis::commands::{Command, is};
use crate::redis::engine::User;
use crate::redis::errors::{FROM_ELSEWHERE, NO_AUTH, NO_USERS, SYNTAX, WRONG_PASSWORD, quoted};
use crate::redis::resp::{self, Reply, Version};
use crate::redis::token_state::TokenState;
use crate::redis::users::{Admission, Denial, Login};

const UNDECIDED: &str = "NOAUTH Authentication required: the cluster has not answered the last login";

impl Session<'_> {
    /// Lets a client without a login follow the proxy's own token.
    pub(super) fn update_user(&mut self) {
        if self.user.is_some() && !self.has_logged_in {
            self.user = self.proxy.users.without_login(self.proxy.origin(&self.peer)).ok();
        }
    }

    /// Whether the client has logged in with a token that no longer counts.
    pub(super) fn is_logged_out(&self) -> bool {
        let admission =
            |token| self.proxy.users.admit(self.proxy.origin(&self.peer), Login::WithToken(token));
        self.login().is_some_and(|user| admission(user.token_state()) != Admission::Granted)
    }

    /// The user that the client has logged in as.
    pub(super) fn login(&self) -> Option<&User> {
        if self.has_logged_in { self.user.as_deref() } else { None }
    }

    pub(super) fn check_login(&mut self, command: &Command) -> Result<(), Reply> {
        if self.user.is_some() || matches!(command.name(), "auth" | "hello" | "quit" | "reset") {
            return Ok(());
        }
        self.go_without_login()
    }

    /// Lets the client act as the proxy itself, if it may.
    fn go_without_login(&mut self) -> Result<(), Reply> {
        if self.is_login_undecided {
            return Err(Reply::error(UNDECIDED));
        }
        match self.proxy.users.without_login(self.proxy.origin(&self.peer)) {
            Ok(own) => self.user = Some(own),
            Err(Denial::FromElsewhere) => {
                return Err(Reply::error(format!("NOAUTH Authentication required: {FROM_ELSEWHERE}")));
            }
            Err(Denial::UnknownUser | Denial::NoUsers) => {
                self.proxy.users.check_again();
                return Err(NO_AUTH);
            }
        }
        Ok(())
    }

    pub(super) async fn authenticate(&mut self, command: &Command) -> Result<Reply, Failure> {
        match &command[1..] {
            [password] => self.log_in(b"default", password).await,
            [name, password] => self.log_in(name, password).await,
            _ => Err(SYNTAX.into()),
        }
        .map(|()| Reply::OK)
    }

    async fn log_in(&mut self, name: &[u8], password: &[u8]) -> Result<(), Failure> {
        let (proxy, origin) = (self.proxy, self.proxy.origin(&self.peer));
        let refused = |denial| {
            proxy.counts.failed_logins.update(|count| count + 1);
            Failure::Reply(match denial {
                Denial::FromElsewhere => Reply::error(format!("ERR {FROM_ELSEWHERE}")),
                Denial::UnknownUser => WRONG_PASSWORD,
                Denial::NoUsers => NO_USERS,
            })
        };
        if let Admission::Denied(denial) = proxy.users.admit(origin, Login::WithToken(TokenState::Unchecked))
        {
            return Err(refused(denial));
        }
        let token = token(name, password).ok_or_else(|| refused(Denial::UnknownUser))?;
        let verdict = proxy.users.log_in(&token, origin).await;
        self.is_login_undecided = verdict.is_err();
        if self.is_login_undecided && !self.has_logged_in {
            self.user = None;
        }
        self.user = Some(verdict?.map_err(refused)?);
        self.has_logged_in = true;
        Ok(())
    }

    pub(super) async fn hello(&mut self, command: &Command) -> Result<Reply, Failure> {
        let version = match command.get(1).map(|word| resp::integer(word)) {
            None => self.version,
            Some(Some(2)) => Version::Two,
            Some(Some(3)) => Version::Three,
            Some(Some(_)) => Err(Reply::error("NOPROTO unsupported protocol version"))?,
            Some(None) => Err(Reply::error("ERR Protocol version is not an integer or out of range"))?,
        };
        let mut options = command.get(2..).unwrap_or_default();
        let mut login = None;
        let mut name = self.name.clone();
        loop {
            match options {
                [] => break,
                [option, user, password, rest @ ..] if is(option, "auth") => {
                    (login, options) = (Some((user, password)), rest)
                }
                [option, new, rest @ ..] if is(option, "setname") => {
                    (name, options) = (client_name(new)?, rest)
                }
                [option, ..] => {
                    Err(Reply::error(format!("ERR Syntax error in HELLO option '{}'", quoted(option))))?
                }
            }
        }
        match login {
            Some((user, password)) => self.log_in(user, password).await?,
            None if self.user.is_none() => self.go_without_login()?,
            None => {}
        }
        (self.version, self.name) = (version, name);
        let facts = [
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", Reply::Integer(version as i64)),
            ("id", Reply::Integer(self.id as i64)),
            ("mode", Reply::bulk("standalone")),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Ok(Reply::Map(facts.map(|(name, value)| (Reply::bulk(name), value)).into()))
    }
}

/// The token that a login stands for. The password is a whole token, `NAME.SECRET`, or only the secret.
fn token(name: &[u8], password: &[u8]) -> Option<String> {
    let (name, password) = (str::from_utf8(name).ok()?, str::from_utf8(password).ok()?);
    match name_in_token(password) {
        Some(own) => [own, "default"].contains(&name).then(|| password.into()),
        None => Some(format!("{name}.{password}")).filter(|token| name_in_token(token) == Some(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_a_secret_or_a_whole_token_of_the_named_user() {
        let secret = &"x".repeat(43)[..];
        let whole = format!("shop.{secret}");
        for (name, password, is_valid) in [
            ("shop", secret, true),
            ("shop", &whole, true),
            ("default", &whole, true),
            ("admin", &whole, false),
            ("", secret, false),
        ] {
            let expected = is_valid.then(|| whole.clone());
            assert_eq!(token(name.as_bytes(), password.as_bytes()), expected, "{name} {password}");
        }
        assert_eq!(token(b"shop", b"\xff"), None);
    }
}
