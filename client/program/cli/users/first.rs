//! The first user, which closes the cluster. Its token is then the only way in, so it must not get lost.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use quorate_client::Client;

use super::super::arguments::{Format, UsersChange};
use super::super::exit::{Exit, Failure};
use super::changes::{self, Changed};
use super::output;
use super::shards::Shards;

/// Whether a change would add the first user.
pub(super) async fn is_added_by(
    change: &UsersChange,
    client: &Client,
    shards: Option<&Shards<'_>>,
) -> Result<bool, Failure> {
    if !matches!(change, UsersChange::Add { .. }) {
        return Ok(false);
    }
    let lowest = shards.map(Shards::first).transpose()?;
    Ok(changes::all(lowest.as_ref().map_or(client, |(_, lowest)| lowest)).await?.is_empty())
}

/// Prints the token before the cluster gets its hash.
pub(super) fn print_token(planned: &Changed, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let printed = match is_output_discarded() {
        Ok(true) => Err(io::Error::other("the output goes to /dev/null")),
        _ => output::changed(out, format, planned).and_then(|()| out.flush()),
    };
    printed.map_err(|error| {
        let message = format!("no user was added, because its token would be lost ({error}): use --out FILE");
        Failure::new(Exit::Refused, message)
    })
}

fn is_output_discarded() -> io::Result<bool> {
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?).metadata()?;
    Ok(output.rdev() == fs::metadata("/dev/null")?.rdev())
}
