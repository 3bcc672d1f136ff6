//! `quorate users`: shows the users of the cluster, or changes them.
//!
//! A new token goes to the file of `--out`, or else to standard output, alone on its line. Everything else that the
//! user should know goes to standard error.

mod changes;
mod first;
mod output;
mod shards;
mod token_file;

use std::io::{self, Write};

use quorate_client::Client;
use quorate_protocol::user::name_in_token;

use self::changes::Changed;
use self::shards::Shards;
use self::token_file::TokenFile;
use super::arguments::{Arguments, Format, UsersArguments, UsersChange};
use super::exit::{Exit, Failure, printed, say};
use super::output::planned;
use super::signals::unless_interrupted;
use super::{builder, session};

/// Advice for the user if the outcome of a change is unknown.
const LOOK: &str = "`quorate users` shows whether it was made; if a token should have been printed, and \
                    was not, make one with `quorate users new-token NAME`";

/// Prints the users, or changes them. With `--shard`, `client` is that of the shard.
pub(super) async fn run(
    client: &Client,
    arguments: &Arguments,
    users: &UsersArguments,
    token: Option<&str>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let format = arguments.format;
    let Some(change) = &users.change else {
        let shards = if arguments.shard.is_some() { None } else { Shards::find(client).await? };
        let newest = shards.map_or_else(|| client.clone(), |shards| shards.newest());
        return Ok(output::users(out, format, &changes::all(&newest).await?)?);
    };
    let new_token = changes::token_for(change)?;
    let file = TokenFile::of(change, new_token.as_deref())?;
    let order = Order { change, new_token: new_token.as_deref(), file, is_dry: users.dry_run, format };
    let shards = Shards::find(client).await?;
    if new_token.is_none() || !first::is_added_by(change, client, shards.as_ref()).await? {
        return carry_out(&order, client, shards, token, out).await;
    }

    // A cluster without users takes any token. With the new one, this command is still let in after the change.
    let client = builder(arguments, order.new_token).servers(&arguments.servers).connect()?;
    let shards = Shards::find(&client).await.map_err(|error| {
        Failure::from(error)
            .reworded(|message| format!("no user was added, because its token cannot be used: {message}"))
    })?;
    let done = if order.is_dry || order.file.is_some() {
        carry_out(&order, &client, shards, order.new_token, out).await
    } else {
        let lowest =
            shards.as_ref().map(Shards::first).transpose()?.map_or(client.clone(), |lowest| lowest.1);
        first::print_token(&changes::make(&lowest, change, order.new_token, true).await?, format, out)?;
        carry_out(&order, &client, shards, order.new_token, &mut io::sink()).await
    };
    session::close(&client).await;
    if done.is_ok() && !order.is_dry {
        say("the cluster now refuses clients without a token: set QUORATE_TOKEN, or add --token-file FILE");
    }
    done
}

/// A change, as the command line has asked for it.
struct Order<'a> {
    change: &'a UsersChange,
    new_token: Option<&'a str>,
    file: Option<TokenFile<'a>>,
    is_dry: bool,
    format: Format,
}

/// Makes a change in all shards, and prints its result. `token` is that of `client`.
async fn carry_out(
    order: &Order<'_>,
    client: &Client,
    shards: Option<Shards<'_>>,
    token: Option<&str>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Order { change, new_token, is_dry, format, .. } = *order;
    let file = if is_dry { None } else { order.file.as_ref() };
    let look = file.map_or(LOOK.into(), TokenFile::advice);
    let first = shards.as_ref().map(Shards::first).transpose()?;
    let make = async || {
        let client = first.as_ref().map_or(client, |(_, first)| first);
        let making = changes::make(client, change, new_token, is_dry);
        let made = match file {
            Some(file) => file.save_before(making).await,
            None => making.await,
        };
        match (made, &shards) {
            (Err(refusal), Some(shards)) if refusal.exit == Exit::Refused => {
                shards.resume(change, refusal).await
            }
            (Err(unknown @ Failure { exit: Exit::Unknown, .. }), _) => {
                Err(unknown.reworded(|message| format!("{message}; {look}")))
            }
            (made, _) => made,
        }
    };
    if is_dry {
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
