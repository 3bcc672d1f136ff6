//! The arguments of `quorate users`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_protocol::user::{self, InvalidUser, NAME_LETTERS_MAX, PREFIX_BYTES_MAX, Right};

use crate::cli::exit::{Exit, Failure};
use crate::cli::token;

#[derive(Args, Debug)]
pub(in crate::cli) struct UsersArguments {
    #[command(subcommand)]
    pub(in crate::cli) change: Option<UsersChange>,
    /// Print the plan, and change nothing. The leader may still refuse the change itself
    #[arg(long, global = true)]
    pub(in crate::cli) dry_run: bool,
}

#[derive(Subcommand, Debug)]
pub(in crate::cli) enum UsersChange {
    /// Add a user, and print its access token
    ///
    /// The token is printed only once, and the cluster keeps only its hash. The first user has to be an
    /// administrator, and closes the cluster to all clients without a token. To give them time, begin with
    /// `quorate users add anonymous --admin`, and remove that user when all have their tokens.
    Add {
        /// 1 to 64 letters, digits, `-`, `_` and `.`; or `anonymous` for clients without a token
        #[arg(value_parser = user_name)]
        name: String,
        #[command(flatten)]
        permissions: PermissionArguments,
        /// Make no token: the clients of this user show a certificate with its name instead
        #[arg(long)]
        no_token: bool,
        /// Save the token in this new file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE", conflicts_with = "no_token")]
        out: Option<PathBuf>,
    },
    /// Give a user more permissions
    Allow {
        /// The name of the user
        #[arg(value_parser = user_name)]
        name: String,
        #[command(flatten)]
        permissions: PermissionArguments,
    },
    /// Take permissions from a user; write them as `quorate users` shows them
    Deny {
        /// The name of the user
        #[arg(value_parser = user_name)]
        name: String,
        #[command(flatten)]
        permissions: PermissionArguments,
    },
    /// Print a second access token for a user; the old token stays valid
    ///
    /// Once all clients have the new token, revoke the old one with `--drop-old`.
    NewToken {
        /// The name of the user
        #[arg(value_parser = user_name)]
        name: String,
        /// Make no token, but revoke the old one, so that only the newest stays valid
        #[arg(long)]
        drop_old: bool,
        /// Make no token, but revoke the newest one, for example because you did not get its text
        #[arg(long, conflicts_with = "drop_old")]
        drop_new: bool,
        /// Make no token, but revoke all: the clients of this user show a certificate with its name instead
        #[arg(long, conflicts_with_all = ["drop_old", "drop_new"])]
        drop_all: bool,
        /// Save the token in this new file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE", conflicts_with_all = ["drop_old", "drop_new", "drop_all"])]
        out: Option<PathBuf>,
    },
    /// Remove a user; its clients lose its permissions at once
    ///
    /// In a cluster without users, no client needs a token. So the last user is removed only with `--open-cluster`,
    /// unless it is `anonymous`. Removing `anonymous` also succeeds if there is no such user.
    Remove {
        /// The name of the user
        #[arg(value_parser = user_name)]
        name: String,
        /// Remove the user even if it is the last one, so that no client needs a token
        #[arg(long)]
        open_cluster: bool,
    },
}

/// The permissions that a command gives or takes.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct PermissionArguments {
    /// Read the keys that begin with PREFIX; "" for all keys. Can be given several times
    #[arg(long, value_name = "PREFIX")]
    pub(super) read: Vec<OsString>,
    /// Set and delete the keys that begin with PREFIX; "" for all keys. Can be given several times
    #[arg(long, value_name = "PREFIX")]
    pub(super) write: Vec<OsString>,
    /// Do everything: read and write all keys, and change users, members, the quorum and the leader
    #[arg(long)]
    pub(super) admin: bool,
}

impl PermissionArguments {
    pub(in crate::cli) fn permissions(&self) -> Result<Vec<Right>, Failure> {
        let bytes = |prefix: &OsString| prefix.as_bytes().to_vec();
        let read = self.read.iter().map(|prefix| Right::Read(bytes(prefix)));
        let write = self.write.iter().map(|prefix| Right::Write(bytes(prefix)));
        let permissions: Vec<_> =
            self.admin.then_some(Right::Administer).into_iter().chain(read).chain(write).collect();
        match permissions.iter().map(|right| right.prefix().len()).max() {
            Some(length) if length > PREFIX_BYTES_MAX => {
                Err(Failure::new(Exit::WrongUse, InvalidUser::PrefixTooLong(length).to_string()))
            }
            _ => Ok(permissions),
        }
    }
}

fn user_name(text: &str) -> Result<String, String> {
    match user::is_name(text) {
        // The name would stand in messages, and in the logs of all nodes.
        true if user::has_token(text) => Err(token::MISPLACED.into()),
        true => Ok(text.into()),
        false => Err(format!("a name has 1 to {NAME_LETTERS_MAX} letters, digits, `-`, `_` and `.`")),
    }
}
