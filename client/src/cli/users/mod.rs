//! `quorate users`: shows the users of the cluster, or changes them.
//!
//! A new token goes to standard output, alone on its line. Everything else that the user should know goes to
//! standard error.

mod changes;
mod output;

use std::io::Write;

use super::arguments::{Format, UsersArguments};
use super::exit::{Failure, printed};
use super::signals::unless_interrupted;
use crate::Client;

/// Advice for the user if the outcome of a change is unknown.
const LOOK: &str = "`quorate users` shows whether it was made; if a token should have been printed, and \
                    was not, make one with `quorate users new-token NAME`";

/// Prints the users, or changes them.
pub(super) async fn run(
    client: &Client,
    arguments: &UsersArguments,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(change) = &arguments.change else {
        return Ok(output::users(out, format, &changes::all(client).await?)?);
    };
    let changed = unless_interrupted(changes::make(client, change), LOOK).await?;
    printed(output::changed(out, format, &changed), out)
}
