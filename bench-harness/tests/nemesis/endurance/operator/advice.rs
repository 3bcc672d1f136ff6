//! The way back: the operator asks `quorate shards`, and does what the messages say, until all is well.

use anyhow::{Context, Result, bail, ensure};
use quorate_protocol::shard::ShardId;
use serde::Deserialize;

use super::shell::{Line, Shell};
use super::site::{Cluster, Site};

/// Advice that takes more steps goes in circles.
const STEPS_MAX: usize = 30;

#[derive(Deserialize)]
struct Judgement {
    problems: Vec<Problem>,
}

#[derive(Deserialize)]
struct Problem {
    kind: String,
    shard: Option<ShardId>,
    servers: Vec<String>,
    command: Option<String>,
}

pub(super) fn follow(shell: &mut Shell<'_>) -> Result<()> {
    shell.site.note("the operator begins to follow the advice".into());
    for _ in 0..STEPS_MAX {
        keep_one_world(&mut shell.site)?;
        let look = with_all(&shell.site, "shards");
        if shell.run(look.clone())?.says_well() {
            ensure!(!shell.site.shards().is_empty(), "all is said to be well, but no shard runs");
            return Ok(());
        }
        let printed = shell.run(look.with("--format=json"))?.printed;
        let judgement = printed.lines().find_map(|line| serde_json::from_str::<Judgement>(line).ok());
        if let Some(problem) = judgement.and_then(|judgement| judgement.problems.into_iter().next()) {
            mend(shell, problem)?;
        }
    }
    bail!("the advice does not lead back to `well`")
}

/// Gives up the copies, unless nothing else is left. No message can make that choice.
fn keep_one_world(site: &mut Site<'_>) -> Result<()> {
    let shards = site.all(|cluster| site.is_current(cluster));
    if let Some(at) = shards.into_iter().min_by_key(|at| site.clusters[*at].world) {
        let home = site.clusters[at].world.context("a shard has no world")?;
        if std::mem::replace(&mut site.home, home) != home {
            site.backups.clear();
        }
        site.all(|cluster| cluster.world.is_some_and(|world| world != home))
            .into_iter()
            .for_each(|at| site.destroy(at));
        if site.shards().is_empty() {
            site.start(at)?;
        }
    } else if site.all(|cluster| cluster.runs() && cluster.view.state.is_some()).is_empty() {
        site.restore(site.backups.last().context("no backup is left")?.clone(), true)?;
    }
    Ok(())
}

fn mend(shell: &mut Shell<'_>, Problem { kind, shard, servers, command }: Problem) -> Result<()> {
    let site = &mut shell.site;
    match (kind.as_str(), shard, command) {
        (_, _, Some(command)) => {
            let words = Vec::from_iter(command.split(' '));
            let (servers, verb, rest) = match &words[..] {
                ["quorate", "--servers", servers, "shards", "repair", rest @ ..] => {
                    (servers, "shards repair", rest)
                }
                ["quorate", "--servers", servers, "shards", "add", rest @ ..] => {
                    (servers, "shards add", rest)
                }
                _ => bail!("the operator does not know `{command}`"),
            };
            insist(shell, Line::new(servers.split(',').map(str::to_owned).collect(), verb, &rest.join(" ")))
        }
        ("copy" | "retired" | "foreign", ..) => give_up(site, site.all(|cluster| cluster.is_at(&servers))),
        ("apart", ..) => {
            give_up(site, site.all(|cluster| cluster.view.is_shard() && !site.is_current(cluster)))
        }
        ("not-reached", Some(shard), _) => {
            bring_back(site, shard)?;
            repair(shell)
        }
        _ => bail!("no advice helps against `{kind}`"),
    }
}

/// Repairs with all that runs, as empty clusters may stand for lost shards.
fn repair(shell: &mut Shell<'_>) -> Result<()> {
    let site = &shell.site;
    let line = Line::new(site.addresses(&site.all(Cluster::runs)), "shards repair", "");
    insist(shell, line)
}

/// Runs a command, and does what its refusal asks for.
fn insist(shell: &mut Shell<'_>, line: Line) -> Result<()> {
    let ended = shell.run(line.clone())?;
    let (message, site) = (ended.message(), &mut shell.site);
    let word_after = |words: &str| message.split_once(words)?.1.split([' ', ',']).next();
    let number_after = |words| word_after(words)?.trim_end_matches([':', '.']).parse::<ShardId>().ok();
    let says = |words| message.contains(words);
    if matches!(ended.code, Some(0 | 5)) {
        Ok(())
    } else if says("--accept-empty") && !line.has("--accept-empty") {
        insist(shell, line.with("--accept-empty"))
    } else if let Some(address) = word_after("before the cluster at ").or(word_after("quorate: both ")) {
        give_up(site, site.all(|cluster| cluster.is_at(&[address.to_owned()])))
    } else if let Some(shard) = number_after("calls itself shard ").or(number_after("has no shard ")) {
        give_up(site, site.all(|cluster| cluster.view.shard == shard && cluster.world.is_none()))
    } else if says("restore an earlier backup") || says("restore another backup") {
        // The earliest of all is an empty cluster.
        site.backups.clear();
        give_up(site, site.all(|cluster| cluster.world.is_none()))
    } else if let Some(shard) =
        number_after("shard ").filter(|_| says("start its nodes") || says("is not among"))
    {
        ensure!(
            bring_back(site, shard)? || line.servers.len() < site.all(Cluster::runs).len(),
            "shard {shard} runs"
        );
        repair(shell)
    } else {
        bail!("the command that was advised fails, and shows no way out")
    }
}

/// Starts a shard that is down, or else a cluster in its place. Returns false if there is one already.
fn bring_back(site: &mut Site<'_>, shard: ShardId) -> Result<bool> {
    let fitting = site
        .all(|cluster| cluster.view.shard == shard && (cluster.world.is_none() || site.is_current(cluster)));
    let backup = site.backups.iter().rfind(|backup| backup.view.shard == shard).cloned();
    match (fitting.iter().find(|at| !site.clusters[**at].runs()), backup) {
        (Some(at), _) => site.start(*at)?,
        _ if !fitting.is_empty() => return Ok(false),
        (None, Some(backup)) => _ = site.restore(backup, true)?,
        (None, None) => _ = site.create(shard)?,
    }
    Ok(true)
}

fn give_up(site: &mut Site<'_>, clusters: Vec<usize>) -> Result<()> {
    ensure!(!clusters.is_empty(), "the advice is about no cluster that could be stopped");
    for at in clusters {
        ensure!(!site.is_current(&site.clusters[at]), "the advice is to stop c{at}, which is needed");
        site.destroy(at);
    }
    Ok(())
}

/// A command with the addresses of all running clusters that are shards, or have been.
fn with_all(site: &Site<'_>, verb: &'static str) -> Line {
    Line::new(site.addresses(&site.all(|cluster| cluster.runs() && cluster.view.state.is_some())), verb, "")
}
