//! `quorate users`: shows the users of the cluster, or changes them.
//!
//! A new token goes to the file of `--out`, or else to standard output, alone on its line. Everything else that the
//! user should know goes to standard error.

mod changes;
mod output;
mod shards;
mod token_file;

use std::io::Write;

use quorate_client::Client;
use quorate_protocol::user::name_in_token;

use self::changes::Changed;
use self::shards::Shards;
use self::token_file::TokenFile;
use super::arguments::{Format, UsersArguments, UsersChange};
use super::exit::{Exit, Failure, printed};
use super::output::planned;
use super::signals::unless_interrupted;

/// Advice for the user if the outcome of a change is unknown.
const LOOK: &str = "`quorate users` shows whether it was made; if a token should have been printed, and \
                    was not, make one with `quorate users new-token NAME`";

/// Prints the users, or changes them. `is_chosen` says that `client` is that of the shard in `--shard`.
pub(super) async fn run(
    client: &Client,
    is_chosen: bool,
    arguments: &UsersArguments,
    token: Option<&str>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let find_shards = async || if is_chosen { Ok(None) } else { Shards::find(client).await };
    let Some(change) = &arguments.change else {
        let newest = find_shards().await?.map_or_else(|| client.clone(), |shards| shards.newest());
        return Ok(output::users(out, format, &changes::all(&newest).await?)?);
    };
    let new_token = changes::token_for(change)?;
    let file = TokenFile::of(change, new_token.as_deref())?.filter(|_| !arguments.dry_run);
    let look = file.as_ref().map_or(LOOK.into(), TokenFile::advice);
    let shards = find_shards().await?;
    let first = shards.as_ref().map(Shards::first).transpose()?;
    let make = async || {
        let client = first.as_ref().map_or(client, |(_, first)| first);
        let making = changes::make(client, change, new_token.as_deref(), arguments.dry_run);
        let made = match &file {
            Some(file) => file.save_before(making).await,
            None => making.await,
        };
        match (made, &shards) {
            (Err(refusal), Some(shards)) if refusal.exit == Exit::Refused => {
                shards.resume(change, refusal).await
            }
            (Err(Failure { exit: Exit::Unknown, message }), _) => {
                Err(Failure::new(Exit::Unknown, format!("{message}; {look}")))
            }
            (made, _) => made,
        }
    };
    if arguments.dry_run {
        let mut steps = vec![output::step(change, &make().await?)];
        steps.extend(shards.iter().flat_map(Shards::steps));
        return Ok(planned(out, format, &steps)?);
    }
    let Some((shards, (number, first))) = shards.as_ref().zip(first.clone()) else {
        let changed = unless_interrupted(make(), &look).await?;
        return printed(output::changed(out, format, &changed), out);
    };
    let everywhere = async {
        // If a shard knew only the old token, no token would be valid in all shards, and `repair` needs one.
        if let UsersChange::NewToken { name, drop_old: true, .. } = change
            && token.and_then(|token| name_in_token(token.trim())) == Some(name)
        {
            shards
                .copy(number, Exit::Later, "the old token stays valid, as the new one may be missing in")
                .await?;
        }
        let changed = make().await?;
        // A token is printed only once, so it does not wait for the other shards.
        let is_token = matches!(changed, Changed::Token { token: Some(_), .. } | Changed::SavedToken { .. });
        let early = is_token.then(|| printed(output::changed(out, format, &changed), out));
        shards.copy(number, Exit::Unknown, "the change is made, but does not hold yet in").await?;
        early.unwrap_or_else(|| printed(output::changed(out, format, &changed), out))
    };
    let done = unless_interrupted(everywhere, &format!("{look}; then run `quorate shards repair`")).await;
    first.close().await;
    done
}
