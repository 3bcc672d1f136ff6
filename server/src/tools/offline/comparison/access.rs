//! Compares the users that a restore would bring back with a later list of users.

use std::path::Path;

use quorate_protocol::user::{ANONYMOUS, Right, User, has_token};

use super::Users;
use super::successor::Past;
use crate::tools::offline::text::quoted;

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

/// What is known about access that a later state lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Evidence {
    Revoked,
    /// The later state is of a successor that may never have had it.
    Lacking,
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

    /// The part of this access that a successor with this past may have taken away.
    pub(super) fn taken_by(self, past: &Past) -> Option<(Self, Evidence)> {
        match past {
            Past::Everything => Some((self, Evidence::Revoked)),
            Past::Known(had) => Some((self.among(had)?, Evidence::Revoked)),
            Past::AtLeast(had) if self.clone().among(had).as_ref() == Some(&self) => {
                Some((self, Evidence::Revoked))
            }
            Past::AtLeast(_) => Some((self, Evidence::Lacking)),
        }
    }

    /// A sentence about this access, which the state in `place` lacks.
    pub(crate) fn describe(&self, evidence: Evidence, place: &Path) -> String {
        let place = place.display();
        let revoked = match (self, evidence) {
            (Self::User { name, .. }, Evidence::Lacking) => {
                return format!(
                    "user {name:?} would be back, but the later state in {place} lacks this user, and may never have had it"
                );
            }
            (Self::Part { name, excess }, Evidence::Lacking) => {
                let access = in_words(excess);
                return format!(
                    "user {name:?} would regain {access}, but the later state in {place} lacks that, and may never have had it"
                );
            }
            (Self::OpenCluster, _) => {
                "there would be no users, so each client that is let in would regain everything, \
                                       although users were added later"
                    .to_owned()
            }
            (Self::User { name, user }, Evidence::Revoked) if *user == User::default() => {
                format!("user {name:?} would be back, although it was removed later")
            }
            (Self::User { name, user }, Evidence::Revoked) => {
                format!(
                    "user {name:?} would be back and would regain {}, although it was removed later",
                    in_words(user)
                )
            }
            (Self::Part { name, excess }, Evidence::Revoked) => {
                let verb = if excess.tokens.len() + excess.rights.len() == 1 { "was" } else { "were" };
                format!("user {name:?} would regain {} that {verb} revoked later", in_words(excess))
            }
        };
        format!("{revoked} (seen in {place})")
    }

    /// The part of this access that `users` have.
    fn among(self, users: &Users) -> Option<Self> {
        match self {
            Self::OpenCluster => Some(self),
            Self::User { ref name, .. } => users.contains_key(name).then_some(self),
            Self::Part { name, mut excess } => {
                let had = users.get(&name)?;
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

/// Adds the tokens and permissions of `user` to those that `users` have under this name.
pub(super) fn add(users: &mut Users, name: &str, user: &User) {
    let known = users.entry(name.to_owned()).or_default();
    for token in &user.tokens {
        if !known.tokens.contains(token) {
            known.tokens.push(*token);
        }
    }
    for right in &user.rights {
        if !known.rights.contains(right) {
            known.rights.push(right.clone());
        }
    }
}

/// The administrators whose newest token the restored cluster would refuse.
pub(super) fn locked_out<'a>(restored: &'a Users, later: &'a Users) -> impl Iterator<Item = &'a String> {
    with_newer_tokens(restored, later).filter(|name| {
        let user = &later[*name];
        let known = restored.get(*name).map_or(&[][..], |known| &known.tokens);
        user.administers() && user.tokens.last().is_some_and(|newest| !known.contains(newest))
    })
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
        1 => Some("a token".to_owned()),
        count => Some(format!("{count} tokens")),
    };
    let flags = Vec::from_iter(user.rights.iter().map(as_flag)).join(" ");
    let rights = match user.rights.len() {
        0 => None,
        1 => Some(format!("the permission {flags}")),
        _ => Some(format!("the permissions {flags}")),
    };
    Vec::from_iter(tokens.into_iter().chain(rights)).join(" and ")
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
