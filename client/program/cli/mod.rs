//! The command-line program `quorate`.
//!
//! Results go to standard output, and errors to standard error, one line each. The exit code tells the kind
//! of error. Text output escapes characters that a terminal would not show; only `get` prints the value
//! unchanged. In JSON, a key or value that is not UTF-8 is null, and its bytes are in `key_hex` or
//! `value_hex`.

mod arguments;
mod doubts;
mod exit;
mod import;
mod input;
mod keys;
mod lines;
mod lock;
mod members;
mod output;
#[cfg(feature = "redis")]
mod redis;
mod regions;
mod room;
mod safety;
mod session;
mod shards;
mod signals;
mod status;
mod token;
mod users;
mod watch;
mod write;

use std::env;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use quorate_client::internal::{self, Deadline};
use quorate_client::{Builder, Client, Consistency, Entry, Error, NodeId, Role, Scan, SessionToken, prefix};
use quorate_command_line::arguments::{print, unknown_variables};
use quorate_command_line::database::Database;
use quorate_command_line::export;
use quorate_command_line::message;
use quorate_command_line::reference::Reference;
use quorate_tls::{Owner, Tls};

use self::arguments::{Arguments, Command, ESCAPES_HINT, Format, Freshness, ReadConsistency};
use self::exit::{Exit, Failure, PROGRAM, absent, exit_of, printed, read_failure, say};
use self::output::Kind;
use self::shards::choice;
use self::signals::unless_interrupted;

/// The default time limit of `transfer-leader`. It outlasts a transfer in an overload, and the election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Advice for the user if the outcome of `transfer-leader` or `admit` is unknown.
const ASK_STATUS: &str = "`quorate status` shows which node leads, and which nodes are not admitted";

/// Runs the command line.
pub(crate) fn main() -> ExitCode {
    message::exit_on_panic(PROGRAM);
    if let Some(code) = lock::keeper::main() {
        return code;
    }
    let mut arguments = match arguments::parse(env::args_os().collect()) {
        Ok(arguments) => arguments,
        // A request for help also ends here, with exit code 0.
        Err(answer) => match print(&answer) {
            Ok(()) => return ExitCode::from(answer.exit_code() as u8),
            Err(error) => return report(error.into()),
        },
    };
    if !matches!(arguments.command, Command::Reference(_)) {
        unknown_variables::<Arguments>().iter().for_each(say);
    }
    let mut out = io::BufWriter::new(io::stdout().lock());
    let done =
        smol::block_on(run(&mut arguments, &mut out)).and_then(|code| Ok(out.flush().map(|()| code)?));
    let code = match done {
        Ok(code) => code,
        Err(Failure { exit: Exit::ReaderGone, .. }) => ExitCode::SUCCESS,
        Err(mut failure) => {
            if failure.exit == Exit::Absent && arguments.looks_escaped {
                failure.message += &format!("; {ESCAPES_HINT}");
            }
            // Print the results from before the failure, too.
            let _ = out.flush();
            if matches!(arguments.command, Command::Export { .. }) {
                export::mark_as_failed();
            }
            report(failure)
        }
    };
    signals::end_if_missed();
    code
}

fn report(failure: Failure) -> ExitCode {
    say(failure.message);
    ExitCode::from(failure.exit as u8)
}

async fn run(arguments: &mut Arguments, out: &mut impl Write) -> Result<ExitCode, Failure> {
    if let Command::Reference(reference) = &arguments.command {
        return print_reference(reference, out).map(|()| ExitCode::SUCCESS);
    }
    arguments.tls.as_deref().map(check_tls).transpose()?;
    let is_proxy = matches!(arguments.command, Command::Redis(_));
    let variable = if is_proxy { token::PROXY_VARIABLE } else { token::VARIABLE };
    let token = token::find(arguments.token_file.as_deref(), variable)?;
    if token.is_none() {
        token::note_missing();
    }
    arguments.decode()?;
    if arguments.regions.leaderless.is_some() || arguments.regions.rounds.is_some() {
        return regions::leaderless::run(arguments, token.as_deref(), out).await.map(|()| ExitCode::SUCCESS);
    }
    #[cfg(feature = "redis")]
    if let Command::Redis(redis) = &arguments.command {
        return redis::run(arguments, redis, token.as_deref()).await.map(|()| ExitCode::SUCCESS);
    }
    if let (Command::Status { .. } | Command::Wait(_), Some(shard)) = (&arguments.command, arguments.shard) {
        let client = builder(arguments, token.as_deref()).servers(&arguments.servers).connect()?;
        arguments.servers = internal::servers(&client.shards().client_of(shard).await?).to_vec();
    }
    if let Command::Wait(wait) = arguments.command {
        return status::wait(arguments, token.as_deref(), wait, out).await.map(|()| ExitCode::SUCCESS);
    }
    if let Command::Status { verbose } = arguments.command {
        return status::run(arguments, token.as_deref(), verbose, out).await.map(|()| ExitCode::SUCCESS);
    }
    let client = builder(arguments, token.as_deref()).servers(&arguments.servers).connect()?;
    let (command, format) = (&arguments.command, arguments.format);
    let chosen = choice::choose(&client, arguments.shard, command).await?;
    let run = async || {
        match command {
            Command::Lock(lock) => return lock::run(&client, lock, format, out).await,
            Command::Shards { command: None } => {
                status::show_shards(arguments, token.as_deref(), &client, out).await?
            }
            Command::Regions { command } => {
                regions::run(arguments, command.as_ref(), (&client, token.as_deref()), out).await?
            }
            Command::Users(users) => users::run(&chosen, arguments, users, token.as_deref(), out).await?,
            _ => run_with(&chosen, arguments, out).await?,
        }
        choice::spread_members(&chosen, command).await;
        Ok(ExitCode::SUCCESS)
    };
    let mut done = choice::at_owner(&client, command, run).await;
    if let Err(failure) = &mut done {
        let builder = builder(arguments, token.as_deref()).servers(internal::servers(&chosen));
        room::name_full_disks(builder, failure).await;
    }
    match command {
        // An import ends its session itself, so that a signal can cut that short.
        Command::Import { .. } => {}
        // The release of the lock may still be under way.
        Command::Lock(_) => client.close().await,
        _ => session::close(&client).await,
    }
    done
}

async fn run_with(client: &Client, arguments: &Arguments, out: &mut impl Write) -> Result<(), Failure> {
    let (format, database) = (arguments.format, arguments.database.unwrap_or_default());
    if let Command::Import { .. }
    | Command::Export { .. }
    | Command::Scan { .. }
    | Command::Delete { prefix: Some(_), .. } = arguments.command
    {
        internal::begin_bulk_work(client);
    }
    match &arguments.command {
        Command::Set { key, value, ttl, keep_ttl, conditions, acknowledged, progress } => {
            let set = || client.set(key.as_bytes(), value.as_bytes());
            let call = || match ttl {
                Some(ttl) => set().ttl(*ttl),
                None if *keep_ttl => set().keep_ttl(),
                None => set(),
            };
            match progress {
                true => write::run_with_progress(client, call, format, out).await,
                false => write::run(client, Kind::Set, call, conditions.get(), *acknowledged, format, out)
                    .await
                    .map(drop),
            }
        }
        Command::Delete { prefix: Some(prefix), dry_run, .. } => {
            arguments
                .hint_if_none(keys::delete_prefix(client, prefix.as_bytes(), *dry_run, format, out).await?);
            Ok(())
        }
        Command::Delete { key, prefix: None, conditions, acknowledged, .. } => {
            let call = || client.delete(key.as_deref().unwrap_or_default().as_bytes());
            let written =
                write::run(client, Kind::Delete, call, conditions.get(), *acknowledged, format, out).await?;
            arguments.hint_if_none(written.existed().map_or(1, u64::from));
            Ok(())
        }
        Command::Cas { key, value, revision, acknowledged } => {
            let call = || client.set(key.as_bytes(), value.as_bytes());
            write::run(client, Kind::Set, call, Some((*revision).into()), *acknowledged, format, out)
                .await
                .map(drop)
        }
        Command::Ttl { key, ttl } => keys::ttl(client, key.as_bytes(), *ttl, format, out).await,
        Command::Increment { key, by, ttl } => {
            keys::increment(client, key.as_bytes(), *by, *ttl, format, out).await
        }
        Command::Get { key, raw, freshness } => {
            let end = match (raw, format) {
                (false, _) => "\n",
                (true, Format::Text) => "",
                (true, Format::Json) => return Err(Failure::new(Exit::WrongUse, output::RAW_OR_JSON)),
            };
            get(&reader(client, *freshness)?, key.as_bytes(), format, end, out).await
        }
        Command::Scan { prefix: start, limit, reverse, keys_only, freshness } => {
            let keys = reader(client, *freshness)?.scan(prefix(start.as_bytes()));
            let keys = if *reverse { keys.reverse() } else { keys };
            let keys = if *keys_only { keys.keys_only() } else { keys };
            let show = |out: &mut _, mut entry: Entry, token| {
                entry.key.drain(..database.prefix().len());
                output::scanned(out, format, &entry, !keys_only, token)
            };
            scan(keys, arguments.database, *limit, out, show).await.map(|keys| arguments.hint_if_none(keys))
        }
        Command::Watch(arguments) => watch::run(client, arguments, database, format, out).await,
        Command::Export { prefix: start, freshness } => {
            let show = |out: &mut export::Output<_>, entry, _| {
                out.add_line(|line| output::exported(line, format, &entry))
            };
            let reader = reader(client, *freshness)?;
            let mut out = export::Output::stdout()?;
            let scanned =
                scan(reader.scan(prefix(start.as_bytes())), arguments.database, None, &mut out, show).await;
            let finished = out.finish();
            let keys = scanned?;
            finished?;
            arguments.hint_if_none(keys);
            let keys = safety::count(keys, "key");
            say(format_args!("{keys}; not a snapshot: each page was read separately"));
            Ok(())
        }
        Command::Import { skip_bad, if_absent, redis } => {
            if let Some(url) = &redis.from_redis {
                return import::redis::run(client, url, redis, *skip_bad, arguments.database, format, out)
                    .await;
            }
            import::run(client, *skip_bad, *if_absent, arguments.database, format, out).await
        }
        Command::Admit { node: id } => {
            let node = node(Some(*id))?.expect("one was named");
            let admitted = async { client.admit(node).await.map_err(change_failure) };
            let written = unless_interrupted(admitted, ASK_STATUS).await?;
            printed(output::admitted(out, format, node, &written), out)
        }
        Command::HandOver { to } => {
            let to = node(*to)?;
            let client = client.with_deadline(if arguments.has_timeout {
                client.deadline()
            } else {
                TRANSFER_TIMEOUT
            });
            // Both requests together keep to the time limit of the command.
            let mut deadline = Deadline::after(client.deadline());
            let handed_over = async { client.hand_over(to).await.map_err(change_failure) };
            let term = unless_interrupted(handed_over, ASK_STATUS).await?;
            let leader = leader_in(&client.with_deadline(deadline.refresh()), term).await;
            printed(output::handed_over(out, format, leader, term), out)
        }
        Command::Members(arguments) => members::run(client, arguments, format, out).await,
        Command::Quorum { quorum: None, .. } => members::show_quorum(client, format, out).await,
        Command::Quorum { quorum: Some(quorum), dry_run } => {
            members::set_quorum(client, *quorum, *dry_run, format, out).await
        }
        Command::Shards { command: Some(command) } => shards::run(client, command, format, out).await,
        #[cfg(not(feature = "redis"))]
        Command::Redis(_) => Err(without_proxy()),
        #[cfg(feature = "redis")]
        Command::Redis(_) => unreachable!("done above"),
        Command::Status { .. }
        | Command::Wait(_)
        | Command::Reference(_)
        | Command::Lock(_)
        | Command::Users(_)
        | Command::Regions { .. }
        | Command::Shards { .. } => unreachable!("done above"),
    }
}

fn without_proxy() -> Failure {
    let message = "this program was built without the Redis proxy: install a C++ compiler, and build it again with \
                   `./install` or `--features redis`";
    Failure::new(Exit::WrongUse, message)
}

/// Checks certificates before they are used. The client would take an error in them for a temporary one, and try
/// again until its deadline.
fn check_tls(directory: &Path) -> Result<(), Failure> {
    let tls = Tls::load(directory, Owner::Client).map_err(|error| {
        token::hidden_if_token(directory, Failure::new(Exit::WrongUse, error.to_string()))
    })?;
    tls.warning().iter().for_each(say);
    Ok(())
}

/// Returns the builder of a client, with the settings that all commands share, and with the user's token if
/// there is one.
fn builder(arguments: &Arguments, token: Option<&str>) -> Builder {
    let mut builder = Client::builder().deadline(arguments.timeout);
    if let Some(directory) = &arguments.tls {
        builder = builder.tls(directory);
    }
    match token {
        Some(token) => builder.token(token),
        None => builder,
    }
}

fn print_reference(reference: &Reference, out: &mut impl Write) -> Result<(), Failure> {
    let text = reference.render::<Arguments>();
    Ok(out.write_all(&text.map_err(|message| Failure::new(Exit::WrongUse, message))?)?)
}

/// Converts an error of `transfer-leader` or `admit`. If the outcome is unknown, the user cannot find it out by
/// reading a key, so the message advises `quorate status`.
fn change_failure(error: Error) -> Failure {
    match exit_of(&error) {
        Exit::Unknown => Failure::new(Exit::Unknown, format!("{error}; {ASK_STATUS}")),
        _ => error.into(),
    }
}

/// Finds out which node leads in `term`. This is needed because the answer to a leadership transfer names
/// only the term. Returns none if no node names the leader in time, or if a later term has begun.
async fn leader_in(client: &Client, term: u64) -> Option<NodeId> {
    let status = client.status(false).await.ok()?;
    let status = status.view();
    match status.role {
        _ if status.term != term => None,
        Role::Leader => Some(status.node),
        _ => status.leader.map(|leader| leader.node),
    }
}

fn node(id: Option<u8>) -> Result<Option<NodeId>, Failure> {
    id.map(NodeId::try_from)
        .transpose()
        .map_err(|error| Failure::new(Exit::WrongUse, format!("--to: {error}")))
}

/// Returns a client whose reads are as recent as the user has asked for.
fn reader(client: &Client, freshness: Freshness) -> Result<Client, Failure> {
    let consistency = match freshness.read {
        ReadConsistency::Linearizable => Consistency::Linearizable,
        ReadConsistency::Session => Consistency::Session,
        ReadConsistency::Local => Consistency::Local,
    };
    if let Some(token) = freshness.token {
        if consistency != Consistency::Session {
            let message =
                "--position has an effect only on session reads: add --read session, or leave it out";
            return Err(Failure::new(Exit::WrongUse, message));
        }
        client.see(token);
    }
    Ok(client.with_consistency(consistency))
}

async fn get(
    client: &Client,
    key: &[u8],
    format: Format,
    end: &str,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let lookup = client.get(key).await.map_err(read_failure)?;
    output::lookup(out, format, key, &lookup, end)?;
    match lookup.value {
        Some(_) => Ok(()),
        None => Err(absent()),
    }
}

/// Calls `show` for each key of a scan, and returns the number of keys. `show` also gets the
/// session token of the page on which the key was read.
async fn scan<W>(
    scan: Scan<'_>,
    database: Option<Database>,
    limit: Option<u64>,
    out: &mut W,
    show: impl Fn(&mut W, Entry, SessionToken) -> io::Result<()>,
) -> Result<u64, Failure> {
    let mut left = limit.unwrap_or(u64::MAX);
    let mut scan = internal::with_items_max(scan, usize::try_from(left).unwrap_or(usize::MAX)).entries();
    let mut shown = 0;
    while left > 0
        && let Some(page) = scan.next_page().await
    {
        let page = page.map_err(read_failure)?;
        // Database 0 has no prefix, so its range includes the others.
        let is_wanted = |entry: &Entry| database.is_none() || Database::of(&entry.key) == database;
        for item in
            page.entries.into_iter().filter(is_wanted).take(usize::try_from(left).unwrap_or(usize::MAX))
        {
            show(out, item, page.token)?;
            left -= 1;
            shown += 1;
        }
    }
    Ok(shown)
}
