//! `quorate users`: shows the users of the cluster, or changes them.
//!
//! A new token goes to standard output, alone on its line. Everything else that the user should know goes to
//! standard error.

mod changes;
mod output;
mod shards;

use std::io::Write;

use quorate_client::Client;
use quorate_protocol::user::name_in_token;

use self::changes::Changed;
use super::arguments::{Format, UsersArguments, UsersChange};
use super::exit::{Exit, Failure, printed};
use super::signals::unless_interrupted;

/// Advice for the user if the outcome of a change is unknown.
const LOOK: &str = "`quorate users` shows whether it was made; if a token should have been printed, and \
                    was not, make one with `quorate users new-token NAME`";

/// Prints the users, or changes them.
pub(super) async fn run(
    client: &Client,
    arguments: &UsersArguments,
    token: Option<&str>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(change) = &arguments.change else {
        return Ok(output::users(out, format, &changes::all(client).await?)?);
    };
    let Some(first) = shards::first(client).await? else {
        let changed = unless_interrupted(changes::make(client, change), LOOK).await?;
        return printed(output::changed(out, format, &changed), out);
    };
    let everywhere = async {
        // If a shard knew only the old token, no token would be valid in all shards, and `repair` needs one.
        if let UsersChange::NewToken { name, drop_old: true, .. } = change
            && token.and_then(|token| name_in_token(token.trim())) == Some(name)
        {
            shards::copy(&first, Exit::Later, "the old token stays valid, as the new one may be missing in")
                .await?;
        }
        let changed = changes::make(&first, change).await?;
        // A token is printed only once, so it does not wait for the other shards.
        let is_token = matches!(changed, Changed::Token { token: Some(_), .. });
        let early = is_token.then(|| printed(output::changed(out, format, &changed), out));
        shards::copy(&first, Exit::Unknown, "the change is made, but does not hold yet in").await?;
        early.unwrap_or_else(|| printed(output::changed(out, format, &changed), out))
    };
    let done = unless_interrupted(everywhere, &format!("{LOOK}; then run `quorate shards repair`")).await;
    first.close().await;
    done
}
