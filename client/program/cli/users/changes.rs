//! The changes that `quorate users` makes. If another command changes the same user at the same time, the
//! change is tried again.

use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_client::{Client, Condition, Error, Index, KeyValue};
use quorate_protocol::user::{
    ANONYMOUS, RIGHTS_MAX, Right, SECRET_BYTES, TOKENS_MAX, TokenHash, USERS_RANGE, User, key_of, name_of,
    tokens_in,
};

use super::super::arguments::UsersChange;
use super::super::exit::{Exit, Failure, exit_of, say};
use super::super::token::MISPLACED;

/// How many times a change is tried if other commands change the same user.
const TRIES_MAX: u32 = 5;

pub(super) const NO_USERS: &str =
    "there are no users, so every client that the nodes let in has all permissions";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct NamedUser {
    pub(super) name: String,
    pub(super) user: User,
}

/// The result of a change. It has no `Debug` output, because that would show the token.
pub(super) enum Changed {
    /// The user has a new token, which must be printed. `None` if the user was added without one.
    Token { name: String, token: Option<String> },
    /// The user has a new token, which is in a file.
    SavedToken { name: String, file: PathBuf },
    /// The user's permissions were changed, or tokens of the user were ended.
    User(NamedUser),
    /// There is no user with this name any more.
    Removed(String),
}

/// Returns all users in the order of their names.
pub(super) async fn all(client: &Client) -> Result<Vec<NamedUser>, Failure> {
    let records = records(client).await?;
    let named = records.iter().filter_map(|record| Some((name_of(&record.key)?, &record.value)));
    named.map(|(name, value)| Ok(NamedUser { name: name.into(), user: read(name, value)? })).collect()
}

/// Returns the keys that hold users, with their values.
async fn records(client: &Client) -> Result<Vec<KeyValue>, Failure> {
    let (mut scan, mut records) = (client.scan(USERS_RANGE), Vec::new());
    while let Some(record) = scan.next().await {
        records.push(record?);
    }
    records.retain(|record| name_of(&record.key).is_some());
    Ok(records)
}

/// Makes the token that a change needs, if it needs one.
pub(super) fn token_for(change: &UsersChange) -> Result<Option<String>, Failure> {
    match change {
        UsersChange::Add { name, no_token: false, .. }
        | UsersChange::NewToken { name, drop_old: false, drop_new: false, drop_all: false, .. }
            if name != ANONYMOUS =>
        {
            new_token(name).map(Some)
        }
        _ => Ok(None),
    }
}

/// Makes a change to the users. `token` is that of [`token_for`]. With `is_dry`, stops before the write, and returns what
/// the result would be.
pub(super) async fn make(
    client: &Client,
    change: &UsersChange,
    token: Option<&str>,
    is_dry: bool,
) -> Result<Changed, Failure> {
    match change {
        UsersChange::Add { name, permissions, .. } => {
            let permissions = without_tokens(client, permissions.permissions()?).await?;
            add(client, name, permissions, token, is_dry).await
        }
        UsersChange::Allow { name, permissions } => {
            let permissions = without_tokens(client, require_non_empty(permissions.permissions()?)?).await?;
            update(client, name, is_dry, |user| allow(user, &permissions)).await
        }
        UsersChange::Deny { name, permissions } => {
            let permissions = require_non_empty(permissions.permissions()?)?;
            update(client, name, is_dry, |user| deny(name, user, &permissions)).await
        }
        UsersChange::NewToken { name, .. } if name == ANONYMOUS => {
            refused("the user \"anonymous\" needs no token: it stands for all clients without one")
        }
        UsersChange::NewToken { name, drop_all: true, .. } => {
            update(client, name, is_dry, |user| {
                user.tokens.clear();
                Ok(())
            })
            .await
        }
        UsersChange::NewToken { name, drop_old: true, .. } => {
            update(client, name, is_dry, |user| drop_old_token(name, user)).await
        }
        UsersChange::NewToken { name, drop_new: true, .. } => {
            update(client, name, is_dry, |user| drop_newest_token(name, user)).await
        }
        UsersChange::NewToken { name, .. } => {
            let token = token.expect("this change needs a token");
            update(client, name, is_dry, |user| add_token(name, user, hash(token))).await?;
            Ok(Changed::Token { name: name.clone(), token: Some(token.into()) })
        }
        UsersChange::Remove { name, open_cluster } => remove(client, name, *open_cluster, is_dry).await,
    }
}

/// Refuses permissions whose prefix has the token of a user, because the cluster would store it, and show it to
/// every administrator. A prefix that only looks like a token is allowed.
async fn without_tokens(client: &Client, permissions: Vec<Right>) -> Result<Vec<Right>, Failure> {
    let prefixes: Vec<_> = permissions.iter().map(|right| String::from_utf8_lossy(right.prefix())).collect();
    let hashes: Vec<_> = prefixes.iter().flat_map(|prefix| tokens_in(prefix)).map(hash).collect();
    let is_revealed = |named: &NamedUser| named.user.tokens.iter().any(|token| hashes.contains(token));
    if !hashes.is_empty() && all(client).await?.iter().any(is_revealed) {
        return Err(Failure::new(Exit::WrongUse, MISPLACED));
    }
    Ok(permissions)
}

async fn add(
    client: &Client,
    name: &str,
    permissions: Vec<Right>,
    token: Option<&str>,
    is_dry: bool,
) -> Result<Changed, Failure> {
    let user = User { tokens: token.into_iter().map(hash).collect(), rights: permissions };
    for _ in 0..TRIES_MAX {
        let users = all(client).await?;
        if users.iter().any(|user| user.name == name) {
            return refused(format!(
                "there is a user \"{name}\" already: change it with 'quorate users allow' or 'new-token'"
            ));
        }
        if users.is_empty() && !user.administers() {
            return refused("the first user has to be an administrator: add --admin");
        }
        if users.is_empty() && token.is_none() && name != ANONYMOUS {
            return refused(
                "the first user needs a token, because certificates expire: leave out --no-token",
            );
        }
        if is_dry || client.set(key_of(name), user.to_value()).if_absent().await.map_err(failure)?.is_ok() {
            if name == ANONYMOUS && !is_dry {
                say(
                    "every client that reaches a node has these permissions until 'quorate users remove anonymous'",
                );
            }
            return Ok(Changed::Token { name: name.into(), token: token.map(String::from) });
        }
    }
    Err(concurrent_change_failure())
}

/// Removes a user. The last one is removed only if `may_open`, or if the cluster is open already.
async fn remove(client: &Client, name: &str, may_open: bool, is_dry: bool) -> Result<Changed, Failure> {
    for _ in 0..TRIES_MAX {
        let (users, key) = (records(client).await?, key_of(name));
        if !users.iter().any(|user| user.key == key) {
            if name != ANONYMOUS {
                return Err(unknown_user_failure(name));
            }
            // Whoever removes this user wants a closed cluster.
            if users.is_empty() {
                say(NO_USERS);
            }
            return Ok(Changed::Removed(name.into()));
        }
        let other = users.iter().find(|user| user.key != key);
        // If `anonymous` is the last user, it is the administrator.
        if other.is_none() && !may_open && name != ANONYMOUS {
            return refused(format!(
                "\"{name}\" is the last user, and without users no client needs a token: to replace its token, use \
                 'quorate users new-token {name}'; to do without users, add --open-cluster"
            ));
        }
        if is_dry || delete(client, &key, other).await.map_err(failure)? {
            if other.is_none() && !is_dry {
                say(NO_USERS);
            }
            return Ok(Changed::Removed(name.into()));
        }
    }
    Err(concurrent_change_failure())
}

/// Deletes `key` if the user `other` is unchanged, and says whether it was. Otherwise two commands that each remove
/// one of the last two users could open the cluster together.
async fn delete(client: &Client, key: &[u8], other: Option<&KeyValue>) -> Result<bool, Error> {
    let Some(other) = other else { return client.batch_of([client.delete(key)]).await.map(|_| true) };
    // A plain mutation takes a condition only on a key that is set. Steps would wait for the
    // comparison of clocks.
    let batch = client.batch_of([client.set(&other.key, &other.value), client.delete(key)]);
    Ok(batch.only_if(&other.key, Condition::Revision(other.revision)).await?.is_ok())
}

/// Reads a user, applies `change` to it, and writes it back. Begins again if another command has changed the
/// user meanwhile.
async fn update(
    client: &Client,
    name: &str,
    is_dry: bool,
    change: impl Fn(&mut User) -> Result<(), Failure>,
) -> Result<Changed, Failure> {
    for _ in 0..TRIES_MAX {
        let (revision, mut user) = find(client, name).await?;
        change(&mut user)?;
        let write = client.set(key_of(name), user.to_value()).if_revision(revision);
        if is_dry || write.await.map_err(failure)?.is_ok() {
            return Ok(Changed::User(NamedUser { name: name.into(), user }));
        }
    }
    Err(concurrent_change_failure())
}

async fn find(client: &Client, name: &str) -> Result<(Index, User), Failure> {
    let found = client.get(key_of(name)).await?.value.ok_or_else(|| unknown_user_failure(name))?;
    Ok((found.revision, read(name, &found.value)?))
}

fn read(name: &str, value: &[u8]) -> Result<User, Failure> {
    User::from_value(value)
        .map_err(|error| Failure::new(Exit::Refused, format!("user \"{name}\" cannot be read: {error}")))
}

fn require_non_empty(permissions: Vec<Right>) -> Result<Vec<Right>, Failure> {
    match permissions.is_empty() {
        true => {
            Err(Failure::new(Exit::WrongUse, "name a permission: --read PREFIX, --write PREFIX or --admin"))
        }
        false => Ok(permissions),
    }
}

fn allow(user: &mut User, permissions: &[Right]) -> Result<(), Failure> {
    for right in permissions {
        if !user.rights.contains(right) {
            user.rights.push(right.clone());
        }
    }
    match user.rights.len() > RIGHTS_MAX {
        true => refused(format!(
            "a user has at most {RIGHTS_MAX} permissions: replace several with one for a shorter prefix"
        )),
        false => Ok(()),
    }
}

fn deny(name: &str, user: &mut User, permissions: &[Right]) -> Result<(), Failure> {
    for right in permissions {
        let Some(at) = user.rights.iter().position(|granted| granted == right) else {
            return refused(format!(
                "user \"{name}\" does not have exactly this permission: 'quorate users' shows its permissions"
            ));
        };
        user.rights.remove(at);
    }
    Ok(())
}

fn add_token(name: &str, user: &mut User, token: TokenHash) -> Result<(), Failure> {
    if user.tokens.len() >= TOKENS_MAX {
        return refused(format!(
            "user \"{name}\" already has {TOKENS_MAX} tokens: first revoke the old one with 'quorate users new-token \
             {name} --drop-old', or the new one with '--drop-new'"
        ));
    }
    user.tokens.push(token);
    Ok(())
}

fn drop_old_token(name: &str, user: &mut User) -> Result<(), Failure> {
    // A success would let an operator believe that a stolen token has ended.
    if user.tokens.len() < 2 {
        return refused(format!(
            "user \"{name}\" has no second token, so none was revoked. To revoke its only token, first \
             make another with 'quorate users new-token {name}'"
        ));
    }
    user.tokens.drain(..user.tokens.len() - 1);
    Ok(())
}

fn drop_newest_token(name: &str, user: &mut User) -> Result<(), Failure> {
    if user.tokens.len() < 2 {
        return refused(format!(
            "user \"{name}\" has no second token: to revoke the only one, use '--drop-all'"
        ));
    }
    user.tokens.pop();
    Ok(())
}

fn new_token(name: &str) -> Result<String, Failure> {
    let mut secret = [0; SECRET_BYTES];
    getrandom::fill(&mut secret).map_err(|error| {
        Failure::new(Exit::Refused, format!("the system gives no random numbers for a token: {error}"))
    })?;
    Ok(format!("{name}.{}", BASE64_URL_SAFE_NO_PAD.encode(secret)))
}

fn hash(token: &str) -> TokenHash {
    *blake3::hash(token.as_bytes()).as_bytes()
}

fn refused<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(Exit::Refused, message))
}

fn unknown_user_failure(name: &str) -> Failure {
    Failure::new(Exit::Refused, format!("there is no user \"{name}\": 'quorate users' lists all"))
}

fn concurrent_change_failure() -> Failure {
    Failure::new(
        Exit::Later,
        "nothing was changed, because other commands changed the users at the same time: try again",
    )
}

/// Converts an error of a change. If the outcome is unknown, the caller says how to find it out.
fn failure(error: Error) -> Failure {
    match exit_of(&error) {
        Exit::Unknown => Failure::new(Exit::Unknown, error.to_string()),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::user::name_in_token;

    use super::*;

    #[test]
    fn each_token_is_new_and_has_the_form_that_servers_accept() {
        let (one, other) = (new_token("app.1").unwrap(), new_token("app.1").unwrap());
        assert_eq!((name_in_token(&one), name_in_token(&other)), (Some("app.1"), Some("app.1")));
        assert_ne!(one, other);
        assert_ne!(hash(&one), hash(&other));
    }

    #[test]
    fn permissions_are_given_once_and_taken_as_they_are_written() {
        let read = |prefix: &str| Right::Read(prefix.into());
        let mut user = User::default();
        for _ in 0..2 {
            allow(&mut user, &[read("a/"), Right::Administer]).unwrap();
        }
        assert_eq!(user.rights, [read("a/"), Right::Administer]);
        assert_eq!(deny("app", &mut user, &[read("a/1")]).unwrap_err().exit, Exit::Refused);
        deny("app", &mut user, &[Right::Administer]).unwrap();
        assert_eq!(user.rights, [read("a/")]);
        let many: Vec<_> = (0..RIGHTS_MAX).map(|number| read(&number.to_string())).collect();
        assert_eq!(allow(&mut user, &many).unwrap_err().exit, Exit::Refused);
    }

    #[test]
    fn a_removal_holds_only_while_the_user_that_should_remain_is_unchanged() {
        let cluster = quorate_server::testing::TestCluster::start(1, 1).unwrap();
        let client =
            Client::connect(cluster.addresses()).unwrap().with_deadline(std::time::Duration::from_secs(30));
        smol::block_on(async {
            let written = client.batch_of([client.set("root", ""), client.set("app", "")]).await.unwrap();
            for (revision, is_unchanged) in [(written.revision() - 1, false), (written.revision(), true)] {
                let other = KeyValue { key: "root".into(), revision, value: Vec::new() };
                assert_eq!(delete(&client, b"app", Some(&other)).await, Ok(is_unchanged));
                assert_eq!(client.get("app").await.unwrap().value.is_none(), is_unchanged);
            }
        });
    }

    #[test]
    fn a_user_has_no_third_token() {
        let mut user = User::default();
        for token in [[1; 32], [2; 32]] {
            add_token("app", &mut user, token).unwrap();
        }
        let failure = add_token("app", &mut user, [3; 32]).unwrap_err();
        assert!(failure.message.contains("--drop-old"), "{}", failure.message);
        drop_newest_token("app", &mut user).unwrap();
        assert_eq!(user.tokens, [[1; 32]], "the old one, which clients use, stays");
        assert_eq!(drop_newest_token("app", &mut user).unwrap_err().exit, Exit::Refused);
    }
}
