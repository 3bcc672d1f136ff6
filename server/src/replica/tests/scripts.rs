//! Golden scripts: the input is commands to a [`Cluster`], and the output is the actions of its replicas.
//! Each file in `scripts/` shows one behaviour.
//!
//! The output of a command is everything that results from it, in order: `1: …` is an action of node 1, and
//! `1 → 2: …` is a message that it sends. Nothing happens by itself: messages wait until `deliver`, and
//! appends wait until `sync`. `#` begins a comment. `(…)` around a command hides its output. `!` before a
//! command means that it must fail.
//!
//! ```text
//! cluster m=3 n=2 [leader=1] [lease=MS] [tail=BYTES]   a new cluster; all links are up, time stands still
//! logs 1="1 1 3" 2="1 1"      gives the nodes of a new cluster entries of these terms; cuts all links
//! elect 1                      two seconds pass; node 1 campaigns and wins, and all nodes finish their work
//! stand 1 ...                  these nodes campaign, because they have heard no leader for too long
//! silence                      two seconds pass, but no node looks at its clock
//! pass 50 [1 2]                50 ms pass; only nodes 1 and 2 look at their clocks, or all
//! deliver [1 2]                delivers the messages that wait on the link from 1 to 2, or on all links
//! drop 1 2                     loses these messages
//! hold 1 2 / release 1 2       holds these messages back / delivers them, also more than once
//! cut 1 2 / connect 1 2        takes the link from 1 to 2 down / up
//! isolate 1 / connect          takes all links of node 1 down / all links up
//! gone 2 ...                   these nodes find that the process of their leader has ended
//! sync [1 ...]                 the disks of these nodes, or all disks, finish their work and report it
//! settle                       delivers and syncs until there is nothing left to do
//! crash 1                      restarts node 1 without the data that was not durable; its links are down
//! damage 1 2                   like crash, and only the first two entries of the log are readable
//! wipe 1                       like crash, with an empty disk, and so another incarnation
//! checkpoint 1                 stores a checkpoint of the applied entries, and drops them from the log
//! work [1 ...]                 these nodes, or all, do one read of the log and one step of a checkpoint
//! propose 1 value              a client writes to node 1
//! read 1                       a client reads from node 1, linearizably
//! follower-read 2              the same at a follower or learner
//! hand-over 1 [2]              node 1 transfers its leadership, to node 2 or to any node
//! admit 1 3                    leader 1 admits the new disk of node 3
//! disk 1 stalled|full|fine     changes the state of a disk
//! status                       role, indexes and log of each node; "…" stands for entries in a checkpoint
//! ```
//!
//! The scripts are written by hand, and this command generates their output:
//!
//! ```text
//! QUORATE_GOLDEN=write cargo test -p quorate-server --lib replica::tests::scripts
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use quorate_protocol::peer::{CheckpointAck, CheckpointChunk, Inquire, PeerMessage, Position, TimeoutNow};
use quorate_protocol::response::Obstacle;

use super::super::{Message, ReadState};
use super::cluster::{Cluster, LONG};
use super::*;
use crate::support::mutant::{Mutant, finds};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Default)]
struct Script {
    cluster: Option<Cluster>,
    /// The messages that are held back, by link.
    held: BTreeMap<(u8, u8), Vec<Message>>,
    /// The waiting reads: (number, node, ticket).
    reads: Vec<(usize, u8, Ticket)>,
    reads_asked: usize,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> std::result::Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let said = self.perform(&command.name, &mut args)?;
        args.reject_next()?;
        let mut lines = match &mut self.cluster {
            Some(cluster) => cluster.trace.replace(Vec::new()).unwrap_or_default(),
            None => Vec::new(),
        };
        lines.extend(said);
        lines.extend(self.finished_reads());
        Ok(lines.into_iter().map(|line| line + "\n").collect())
    }
}

impl Script {
    /// Executes a command. Returns output that does not come from the replicas, if any.
    fn perform(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Option<String>> {
        if name == "cluster" {
            return self.begin(args).map(Some);
        }
        if name == "release" {
            return self.release(pair(args)?.ok_or("between whom?")?).map(|()| None);
        }
        let cluster = self.cluster.as_mut().ok_or("a script begins with a cluster")?;
        match name {
            "logs" => {
                while let Some((id, terms)) = args.next_key() {
                    let terms: std::result::Result<Vec<Term>, _> = terms.split(' ').map(str::parse).collect();
                    cluster.give_log(id.parse()?, &terms?);
                }
            }
            "elect" => {
                cluster.now += LONG;
                cluster.campaign(id(args)?);
                cluster.settle();
            }
            "stand" => ids(args)?.into_iter().for_each(|id| cluster.campaign(id)),
            "silence" => cluster.now += LONG,
            "pass" => {
                cluster.now += Duration::from_millis(args.next_pos().ok_or("how long?")?.parse()?);
                let noticing = ids(args)?;
                let all = noticing.is_empty();
                cluster.ids().filter(|id| all || noticing.contains(id)).for_each(|id| cluster.tick(id));
            }
            "deliver" => deliver(cluster, pair(args)?),
            "drop" => drop(take(cluster, pair(args)?)),
            "hold" => {
                let link = pair(args)?.ok_or("between whom?")?;
                self.held.entry(link).or_default().extend(take(cluster, Some(link)));
            }
            "cut" => pair(args)?.into_iter().for_each(|(from, to)| cluster.disconnect(from, to)),
            "connect" => match pair(args)? {
                Some((from, to)) => cluster.connect(from, to),
                None => cluster.connect_all(),
            },
            "isolate" => cluster.isolate(id(args)?),
            "gone" => ids(args)?.into_iter().for_each(|id| cluster.iterate(id, Replica::note_leader_gone)),
            "sync" => {
                let some = ids(args)?;
                cluster
                    .ids()
                    .filter(|id| some.is_empty() || some.contains(id))
                    .for_each(|id| cluster.sync(id));
            }
            "settle" => cluster.settle(),
            "crash" => cluster.crash(id(args)?),
            "damage" => cluster.damage(id(args)?, args.next_pos().ok_or("after which entry?")?.parse()?),
            "wipe" => _ = cluster.wipe(id(args)?),
            "checkpoint" => cluster.take_checkpoint(id(args)?),
            "work" => {
                let some = ids(args)?;
                for id in cluster.ids().filter(|id| some.is_empty() || some.contains(id)) {
                    cluster.answer_read(id, usize::MAX);
                    cluster.work_transfer(id);
                }
            }
            "propose" => {
                let (id, value) = (id(args)?, args.next_pos().ok_or("which value?")?.to_string());
                cluster.propose_to(id, value.as_bytes())?;
            }
            "read" => {
                let id = id(args)?;
                let ticket = cluster.iterate(id, |replica, now| replica.request_read(now))?;
                self.add_read(id, Ticket::Confirmation(ticket));
            }
            "follower-read" => {
                let id = id(args)?;
                let ticket = cluster.iterate(id, |replica, _| replica.request_follower_read());
                self.add_read(id, Ticket::Answer(ticket.ok_or("this node has no leader to ask")?));
            }
            "hand-over" => {
                let (from, to) = (id(args)?, ids(args)?.first().copied());
                cluster.iterate(from, |replica, now| replica.hand_over(now, to.map(node)))?;
            }
            "admit" => {
                let (leader, newcomer) = (id(args)?, node(id(args)?));
                cluster.iterate(leader, |replica, now| replica.admit(now, newcomer))?;
            }
            "disk" => {
                let (id, obstacle) = (id(args)?, args.next_pos().ok_or("how is it?")?);
                cluster.set_obstacle(id, parse_obstacle(obstacle)?);
            }
            "status" => return Ok(Some(status(cluster))),
            other => return Err(format!("there is no command {other}").into()),
        }
        Ok(None)
    }

    fn begin(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let mut number = |key| args.take_key(key).map(str::parse::<u16>).transpose();
        let (m, n) = (number("m")?.ok_or("m?")? as u8, number("n")?.ok_or("n?")? as u8);
        let leader = number("leader")?;
        let lease = number("lease")?;
        let tail = number("tail")?;
        self.cluster = Some(Cluster::with(m, n, |settings| {
            settings.leadership =
                leader.map_or(Leadership::Elected, |id| Leadership::Configured(node(id as u8)));
            settings.lease = lease.map(|ms| Duration::from_millis(ms.into()));
            settings.tail_bytes_max = tail.map_or(settings.tail_bytes_max, usize::from);
        }));
        self.held = BTreeMap::new();
        self.reads = Vec::new();
        let quorums = Quorums::new(m, n)?;
        Ok(format!("m={m} n={n} e={} r={}", quorums.election_quorum(), quorums.read_quorum()))
    }

    fn release(&mut self, link: (u8, u8)) -> Result<()> {
        let cluster = self.cluster.as_mut().ok_or("a script begins with a cluster")?;
        for message in self.held.get(&link).ok_or("nothing is held")? {
            cluster.receive(link.0, link.1, message);
        }
        Ok(())
    }

    fn add_read(&mut self, id: u8, ticket: Ticket) {
        self.reads_asked += 1;
        self.reads.push((self.reads_asked, id, ticket));
    }

    fn finished_reads(&mut self) -> Vec<String> {
        let Some(cluster) = &self.cluster else { return Vec::new() };
        let mut lines = Vec::new();
        self.reads.retain(|(name, id, ticket)| {
            let replica = cluster.replica(*id);
            let line = match ticket.state(replica) {
                ReadState::Ready => format!("{id}: answers read {name} with {} entries", replica.applied()),
                ReadState::Lost => format!("{id}: cannot answer read {name}"),
                ReadState::Waiting => return true,
            };
            lines.push(line);
            false
        });
        lines
    }
}

fn id(args: &mut ArgumentConsumer<'_>) -> Result<u8> {
    Ok(args.next_pos().ok_or("which node?")?.parse()?)
}

fn ids(args: &mut ArgumentConsumer<'_>) -> Result<Vec<u8>> {
    let mut ids = Vec::new();
    while let Some(id) = args.next_pos() {
        ids.push(id.parse()?);
    }
    Ok(ids)
}

fn pair(args: &mut ArgumentConsumer<'_>) -> Result<Option<(u8, u8)>> {
    match ids(args)?[..] {
        [] => Ok(None),
        [from, to] => Ok(Some((from, to))),
        _ => Err("from whom to whom?".into()),
    }
}

fn parse_obstacle(name: &str) -> Result<Option<Obstacle>> {
    match name {
        "stalled" => Ok(Some(Obstacle::DiskStalled)),
        "full" => Ok(Some(Obstacle::DiskFull)),
        "fine" => Ok(None),
        other => Err(format!("a disk is not {other}").into()),
    }
}

fn take(cluster: &mut Cluster, link: Option<(u8, u8)>) -> Vec<Message> {
    link.into_iter().flat_map(|(from, to)| std::mem::take(&mut cluster.link(from, to).queue)).collect()
}

/// Delivers the messages that wait now. The answers wait for the next delivery.
fn deliver(cluster: &mut Cluster, link: Option<(u8, u8)>) {
    let links = link.map_or_else(|| cluster.pairs(), |link| vec![link]);
    let waiting: Vec<_> = links.into_iter().map(|link| (link, take(cluster, Some(link)))).collect();
    for ((from, to), messages) in waiting {
        messages.iter().for_each(|message| cluster.receive(from, to, message));
    }
}

fn status(cluster: &Cluster) -> String {
    let lines = cluster.ids().zip(cluster.members()).map(|(id, member)| {
        let replica = &member.replica;
        let role = match (replica.is_leader(), replica.is_candidate(), replica.leader()) {
            (true, ..) => "leads".to_owned(),
            (_, true, _) => "campaigns".to_owned(),
            (_, _, Some(leader)) => format!("follows {leader}"),
            _ => "follows no node".to_owned(),
        };
        let (durable, commit) = (replica.durable(), replica.commit());
        let lacks = match replica.held() {
            Some((term, Index::MAX)) => format!(", held entries of term {term}"),
            Some((term, index)) => format!(", held {index} of term {term}"),
            None => String::new(),
        };
        let voting = if replica.is_voting() { "" } else { ", is not admitted" };
        let dropped = (member.disk.checkpoint > 0).then(|| "…".to_owned());
        let in_log = member.disk.checkpoint + 1..=replica.last();
        let terms = in_log.map(|index| replica.terms().term(index).unwrap_or(0).to_string());
        let log = dropped.into_iter().chain(terms).collect::<Vec<_>>().join(" ");
        format!(
            "{id}: {role} in term {}, durable {durable}, commit {commit}, log [{log}]{lacks}{voting}",
            replica.term()
        )
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Describes a message in the words of the scripts.
pub(super) fn describe(message: &Message) -> String {
    match message.to_wire() {
        PeerMessage::Append(append) => {
            let count = entry::iterate(append.entries).count() as Index;
            let (first, last) = (append.previous_index + 1, append.previous_index + count);
            let entries = if count == 0 { "nothing".into() } else { format!("{first}..={last}") };
            let (previous, term) = (append.previous_index, append.previous_term);
            let round = if append.round == 0 { String::new() } else { format!(", round {}", append.round) };
            let (of, commit) = (append.term, append.commit);
            format!("append {entries} after {previous} of term {term}, commit {commit}{round}, in term {of}")
        }
        PeerMessage::Ack(ack) => {
            let round = if ack.round == 0 { String::new() } else { format!(", round {}", ack.round) };
            format!("ack {}, applied {}{round}, in term {}", ack.durable, ack.applied, ack.term)
        }
        PeerMessage::Reject(reject) => {
            let round = if reject.round == 0 { String::new() } else { format!(", round {}", reject.round) };
            format!(
                "reject after {}: {:?}{round}, in term {}",
                reject.previous_index, reject.reason, reject.term
            )
        }
        PeerMessage::RequestVote(request) => {
            let kind = if request.pre_vote { "would you vote" } else { "vote" };
            let because = if request.hand_over { ", as the leader wants" } else { "" };
            let (index, of) = (request.last_index, request.last_term);
            format!("{kind} for me in term {}{because}; my last is {index} of term {of}", request.term)
        }
        PeerMessage::Vote(vote) => {
            let answer = if vote.granted { "yes" } else { "no" };
            let kind = if vote.pre_vote { "would vote" } else { "vote" };
            format!("{kind}: {answer}, in term {}", vote.term)
        }
        PeerMessage::TimeoutNow(TimeoutNow { term, needs: 0 }) => format!("campaign now, in term {term}"),
        PeerMessage::TimeoutNow(TimeoutNow { term, needs }) => {
            format!("ask whether {needs} would vote for you, in term {term}")
        }
        PeerMessage::Inquire(Inquire { term, pre_vote, .. }) => {
            let kind = if pre_vote { "would you say" } else { "say" };
            format!("{kind} where your log ends, in term {term}")
        }
        PeerMessage::Position(Position { term, pre_vote, last_index, last_term, .. }) => {
            let kind = if pre_vote { "would say" } else { "log ends" };
            format!("{kind}: at {last_index} of term {last_term}, in term {term}")
        }
        PeerMessage::CheckpointChunk(chunk) => {
            let CheckpointChunk { term, index, offset, bytes, .. } = chunk;
            let end = offset + bytes.len() as u64;
            match bytes.len() {
                0 => {
                    format!(
                        "how much do you have of checkpoint {index}? round {}, in term {term}",
                        chunk.round
                    )
                }
                _ => format!(
                    "bytes {offset}..{end} of {} of checkpoint {index}, in term {term}",
                    chunk.total_bytes
                ),
            }
        }
        PeerMessage::CheckpointAck(CheckpointAck { term, index, round, state }) => {
            let round = if round == 0 { String::new() } else { format!(", round {round}") };
            format!("checkpoint {index}: {state:?}{round}, in term {term}")
        }
        PeerMessage::ReadQuestion(question) => {
            format!("question {}: how far must I apply? in term {}", question.number, question.term)
        }
        PeerMessage::ReadIndex(answer) => {
            format!("answer {}: up to {}", answer.question.number, answer.index)
        }
        other => format!("{other:?}"),
    }
}

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/replica/tests/scripts")
}

/// Runs each script, and gives `judge` its path, its text, and the text with the present results.
fn run_scripts(judge: impl Fn(&Path, &str, &str)) {
    let mut paths: Vec<_> = std::fs::read_dir(folder()).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();
    for path in &paths {
        let input = std::fs::read_to_string(path).unwrap();
        assert!(input.starts_with("# "), "{}: the first line says what it shows", path.display());
        let output = goldenscript::generate(&mut Script::default(), &input)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        judge(path, &input, &output);
    }
    assert!(paths.len() >= 33, "{} scripts", paths.len());
}

fn assert_unchanged(path: &Path, input: &str, output: &str) {
    assert_eq!(output, input, "{}", path.display());
}

#[test]
fn every_script_gives_what_is_written_in_it() {
    if std::env::var("QUORATE_GOLDEN").as_deref() == Ok("write") {
        return run_scripts(|path, _, output| std::fs::write(path, output).unwrap());
    }
    run_scripts(assert_unchanged);
    // The small model and the cluster simulation need long searches for these known bugs.
    for mutant in [
        Mutant::AckWithoutTerm,
        Mutant::AnyAskerConfirms,
        Mutant::LeaseEndsWithConnections,
        Mutant::ReadBeforeNoop,
        Mutant::ReadConfirmedByTooFew,
        Mutant::ReadJoinsRunningRound,
        Mutant::ReconnectionIgnored,
        Mutant::WipedNodeVotes,
    ] {
        finds(mutant, || run_scripts(assert_unchanged));
    }
}
