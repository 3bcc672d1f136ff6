//! Prints users and what has changed. Hashes of tokens are never printed.

use std::io::{self, Write};

use quorate_command_line::database::{Database, shown};
use quorate_protocol::user::{Right, User};
use serde_json::{Map, Value as Json, json};

use super::super::arguments::{Format, UsersChange};
use super::super::lines::insert_bytes;
use super::super::output::table;
use super::super::safety::count;
use super::changes::{Changed, NO_USERS, NamedUser};

pub(super) fn users(out: &mut impl Write, format: Format, users: &[NamedUser]) -> io::Result<()> {
    match format {
        Format::Json => users.iter().try_for_each(|user| writeln!(out, "{}", json_of(user))),
        Format::Text if users.is_empty() => {
            writeln!(out, "{NO_USERS};\n'quorate users add NAME --admin' adds the first")
        }
        Format::Text => {
            let mut table = table(["user", "tokens", "may"]);
            for NamedUser { name, user } in users {
                table.add_row([name.clone(), user.tokens.len().to_string(), permissions(user)]);
            }
            writeln!(out, "{table}")
        }
    }
}

/// Prints the result of a change. A new token is the only text on its line, so that a script can take it.
pub(super) fn changed(out: &mut impl Write, format: Format, changed: &Changed) -> io::Result<()> {
    match (format, changed) {
        (Format::Text, Changed::Token { token: Some(token), .. }) => writeln!(out, "{token}"),
        (Format::Text, Changed::Token { name, token: None }) => writeln!(out, "user {name} is added"),
        (Format::Text, Changed::SavedToken { name, file }) => {
            writeln!(out, "the new token of user {name} is in {}", file.display())
        }
        (Format::Json, Changed::SavedToken { name, file }) => {
            writeln!(out, "{}", json!({ "user": name, "token_file": file.to_string_lossy() }))
        }
        (Format::Text, Changed::Removed(name)) => writeln!(out, "user {name} is removed"),
        (Format::Text, Changed::User(user)) => users(out, format, std::slice::from_ref(user)),
        (Format::Json, Changed::Token { name, token }) => {
            writeln!(out, "{}", json!({ "user": name, "token": token }))
        }
        (Format::Json, Changed::Removed(name)) => {
            writeln!(out, "{}", json!({ "user": name, "removed": true }))
        }
        (Format::Json, Changed::User(user)) => writeln!(out, "{}", json_of(user)),
    }
}

/// Puts the result of a dry run into words.
pub(super) fn step(change: &UsersChange, changed: &Changed) -> String {
    match (change, changed) {
        (UsersChange::Add { name, .. }, _) => format!("add user {name}"),
        (_, Changed::Token { name, .. } | Changed::SavedToken { name, .. }) => {
            format!("give user {name} a new token")
        }
        (_, Changed::Removed(name)) => format!("remove user {name}"),
        (_, Changed::User(NamedUser { name, user })) => {
            format!(
                "leave user {name} {}, and these permissions: {}",
                count(user.tokens.len() as u64, "token"),
                permissions(user)
            )
        }
    }
}

/// Describes the permissions of a user, for example `read a/, read b/, write a/`.
fn permissions(user: &User) -> String {
    let prefix = |prefix: &[u8]| match Database::split(prefix) {
        (database, []) => format!("all keys{}", database.in_words()),
        _ => shown(prefix),
    };
    let permissions = user.rights.iter().map(|right| match right {
        Right::Administer => "do everything".into(),
        Right::Read(bytes) => format!("read {}", prefix(bytes)),
        Right::Write(bytes) => format!("write {}", prefix(bytes)),
    });
    match user.rights.is_empty() {
        true => "nothing".into(),
        false => permissions.collect::<Vec<String>>().join(", "),
    }
}

fn json_of(NamedUser { name, user }: &NamedUser) -> Json {
    let permissions = user.rights.iter().map(|right| {
        let mut json = Map::new();
        let (kind, prefix) = match right {
            Right::Administer => ("administer", None),
            Right::Read(prefix) => ("read", Some(prefix)),
            Right::Write(prefix) => ("write", Some(prefix)),
        };
        json.insert("right".into(), kind.into());
        if let Some(prefix) = prefix {
            insert_bytes(&mut json, "prefix", Some(prefix));
        }
        Json::Object(json)
    });
    json!({ "user": name, "tokens": user.tokens.len(), "rights": permissions.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::super::super::status::COLUMNS;
    use super::*;

    fn printed(format: Format, user: &NamedUser) -> String {
        let mut out = Vec::new();
        users(&mut out, format, std::slice::from_ref(user)).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn users_are_shown_with_their_permissions_and_without_their_tokens() {
        let permissions = vec![Right::Read(b"a/".into()), Right::Read(vec![]), Right::Write(b"\xff".into())];
        let app = NamedUser { name: "app".into(), user: User { tokens: vec![[7; 32]], rights: permissions } };
        let table = printed(Format::Text, &app);
        assert!(table.contains(r"read a/, read all keys, write \xff"), "{table}");
        assert!(table.lines().all(|line| line.chars().count() <= COLUMNS), "{table}");
        let json: Json = serde_json::from_str(&printed(Format::Json, &app)).unwrap();
        let expected = json!({"user": "app", "tokens": 1, "rights": [
            {"right": "read", "prefix": "a/"},
            {"right": "read", "prefix": ""},
            {"right": "write", "prefix": null, "prefix_hex": "ff"},
        ]});
        assert_eq!(json, expected);
    }
}
