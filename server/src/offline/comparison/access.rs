//! Compares the users that a restore would bring back with a later list of users.

use std::fmt;

use quorate_protocol::user::{ANONYMOUS, Right, User, has_token};

use super::Users;
use crate::offline::text::quoted;

/// Access that the restored users have, and the later ones do not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Regained {
    /// The restored state has no users.
    OpenCluster,
    /// The later list lacks this user. It counts without tokens, too, as a certificate may name it.
    User { name: String, user: User },
    /// The user has only these tokens and permissions in excess.
    Part { name: String, excess: User },
}

impl Regained {
    pub(super) fn find(restored: &Users, later: &Users) -> Vec<Self> {
        // Without users, every client that is let in may do everything.
        if later.is_empty() {
            return Vec::new();
        }
        if restored.is_empty() {
            let is_open = later.get(ANONYMOUS).is_some_and(User::administers);
            return if is_open { Vec::new() } else { vec![Self::OpenCluster] };
        }
        restored.iter().filter_map(|(name, user)| Self::of_user(name, user, later.get(name))).collect()
    }

    /// The part of this access that the users `initial` have.
    pub(super) fn among(self, initial: &Users) -> Option<Self> {
        match self {
            Self::OpenCluster => Some(self),
            Self::User { ref name, .. } => initial.contains_key(name).then_some(self),
            Self::Part { name, mut excess } => {
                let had = initial.get(&name)?;
                excess.tokens.retain(|token| had.tokens.contains(token));
                excess
                    .rights
                    .retain(|right| had.rights.iter().any(|old| covers(old, right) || covers(right, old)));
                (excess != User::default()).then_some(Self::Part { name, excess })
            }
        }
    }

    fn of_user(name: &str, restored: &User, later: Option<&User>) -> Option<Self> {
        let name = name.to_owned();
        let Some(later) = later else { return Some(Self::User { name, user: restored.clone() }) };
        let mut excess = restored.clone();
        excess.tokens.retain(|token| !later.tokens.contains(token));
        excess.rights.retain(|right| !later.rights.iter().any(|kept| covers(kept, right)));
        (excess != User::default()).then_some(Self::Part { name, excess })
    }
}

impl fmt::Display for Regained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OpenCluster => {
                write!(f, "there would be no users, so each client that is let in would regain everything")
            }
            Self::User { name, user } => write!(f, "user {name:?} would be back, with {}", in_words(user)),
            Self::Part { name, excess } => write!(f, "user {name:?} would regain {}", in_words(excess)),
        }
    }
}

/// The users with a token that the restored cluster would refuse.
pub(super) fn with_newer_tokens<'a>(
    restored: &'a Users,
    later: &'a Users,
) -> impl Iterator<Item = &'a String> {
    let has_newer = |name: &String, user: &User| {
        let known = restored.get(name).map_or(&[][..], |known| &known.tokens);
        user.tokens.iter().any(|token| !known.contains(token))
    };
    later
        .iter()
        .filter(move |(name, user)| !restored.is_empty() && has_newer(name, user))
        .map(|(name, _)| name)
}

fn covers(wide: &Right, narrow: &Right) -> bool {
    match (wide, narrow) {
        (Right::Administer, _) => true,
        (Right::Read(wide), Right::Read(narrow)) | (Right::Write(wide), Right::Write(narrow)) => {
            narrow.starts_with(wide)
        }
        _ => false,
    }
}

/// The permissions appear as the flags of `quorate users deny`.
fn in_words(user: &User) -> String {
    let tokens = match user.tokens.len() {
        0 => None,
        1 => Some("a revoked token".to_owned()),
        count => Some(format!("{count} revoked tokens")),
    };
    let words: Vec<_> = tokens.into_iter().chain(user.rights.iter().map(as_flag)).collect();
    if words.is_empty() { "no permissions".into() } else { words.join(", ") }
}

fn as_flag(right: &Right) -> String {
    let prefix = match has_token(&String::from_utf8_lossy(right.prefix())) {
        true => "(a prefix that looks like a token)".into(),
        false => quoted(right.prefix(), true),
    };
    match right {
        Right::Read(_) => format!("--read {prefix}"),
        Right::Write(_) => format!("--write {prefix}"),
        Right::Administer => "--admin".into(),
    }
}
