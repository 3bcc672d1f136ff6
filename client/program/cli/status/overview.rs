//! [`Overview`]: the state of all shards, for `quorate shards` and `quorate status`.

use std::collections::BTreeSet;
use std::io::Write;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use quorate_client::internal::{self, Depth, join_all};
use quorate_client::shards::overview::{ClusterReport, Flaw, FlawKind, Survey};
use quorate_client::{Client, Error, ErrorKind, ProblemKind, Role};
use quorate_command_line::size;
use quorate_protocol::ClusterId;
use quorate_protocol::shard::{Location, Move, Report, ShardId, Slots, Standing, State};
use serde_json::{Value as Json, json};

use super::super::arguments::{Arguments, Format};
use super::super::builder;
use super::super::exit::{Exit, Failure};
use super::super::safety::{count, numbered};
use super::super::shards::{move_json, move_words};
use super::summary::{self, answers};
use super::{COLUMNS, QueriedServer, details, releases, survey, wrapped};

/// The nodes of this many shards are asked at once. Each node takes a connection.
const SHARDS_AT_ONCE: usize = 64;

pub(super) struct Overview {
    survey: Survey,
    flaws: Vec<Flaw>,
    shards: Vec<Shard>,
}

struct Shard {
    id: ShardId,
    location: Location,
    /// The slots that the shard owns. If the shard has not answered, they are taken from the map.
    slots: Slots,
    report: Result<Report, Error>,
    nodes: Vec<QueriedServer>,
}

/// The most serious finding about the whole cluster.
enum Verdict {
    DifferentClusters,
    SlotsOwnedTwice,
    SplitBrain(Vec<ShardId>),
    SlotsUnowned,
    WritesStopped(Vec<ShardId>),
    HasProblems(BTreeSet<ShardId>),
    Well { shard_count: u64 },
}

impl Verdict {
    fn sentence(&self) -> String {
        match self {
            Self::DifferentClusters => "the addresses lead to different clusters".into(),
            Self::SlotsOwnedTwice => {
                "some slots have two owners: clients can read different values, and hold the same lock".into()
            }
            Self::SplitBrain(shards) => {
                format!(
                    "split brain: two clusters may take writes to the same keys: see {}",
                    numbered("shard", shards)
                )
            }
            Self::SlotsUnowned => "some keys cannot be used: their slots have no owner".into(),
            Self::WritesStopped(shards) => {
                format!("some keys cannot be written, and maybe not read: see {}", numbered("shard", shards))
            }
            Self::HasProblems(shards) => {
                format!("takes writes, but has problems: see {}", numbered("shard", shards))
            }
            Self::Well { shard_count } => format!(
                "well: all slots are served, and all nodes of {} are up",
                count(*shard_count, "shard")
            ),
        }
    }
}

/// The condition of one shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Well,
    HasProblems,
    TakesNoWrites,
    /// After a takeover, both the old and the new cluster run. Either may take writes.
    SplitBrain,
    Restored,
    NotAdded,
    /// Only a restored shard names this shard. A restored copy must not lead to its original cluster.
    NotAsked,
    Replaced,
    Refuses,
    NotReached,
}

impl Health {
    /// The name in the table and in the JSON output.
    fn name(self) -> &'static str {
        match self {
            Self::Well => "well",
            Self::HasProblems => "has problems",
            Self::TakesNoWrites => "takes no writes",
            Self::SplitBrain => "split brain",
            Self::Restored => "restored",
            Self::NotAdded => "not added",
            Self::NotAsked => "not asked",
            Self::Replaced => "replaced",
            Self::Refuses => "refuses",
            Self::NotReached => "not reached",
        }
    }
}

/// `quorate shards`.
pub(in crate::cli) async fn show_shards(
    arguments: &Arguments,
    token: Option<&str>,
    client: &Client,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let found = internal::survey(client, Depth::Full).await?;
    let number = found.seen.first().map_or(1, ClusterReport::shard);
    let overview = Overview::ask(arguments, token, found).await;
    let text = match (arguments.format, number) {
        (Format::Json, _) => format!("{}\n", overview.json()),
        _ if !overview.shards.is_empty() => format!("{}{}\n{}", overview.headline(), overview.table(), overview.notes()),
        (_, 1) => "the cluster has no shards: each node has all keys;\n`quorate shards add --help` says how to add one\n".into(),
        _ => wrapped("", &format!("these nodes wait to become shard {number}: run `quorate shards add` with their address, and with --servers of the cluster")),
    };
    write!(out, "{text}")?;
    overview.reached()
}

impl Overview {
    /// Asks all shards if these nodes belong to shards of one cluster.
    pub(super) async fn of(
        arguments: &Arguments,
        token: Option<&str>,
        nodes: &[QueriedServer],
    ) -> Option<Self> {
        answers(nodes).find(|answer| answer.cluster.is_some())?;
        // A follower would send the question to its leader, which has just failed to answer.
        let can_tell =
            |status: quorate_client::Status<'_>| status.role == Role::Leader || status.leader.is_none();
        if arguments.format == Format::Text && !answers(nodes).any(|answer| can_tell(answer.status.view())) {
            return None;
        }
        let up =
            nodes.iter().filter(|node| node.answer.as_ref().is_ok_and(|answer| answer.cluster.is_some()));
        let client = builder(arguments, token).servers(up.map(|node| &node.server)).connect().ok()?;
        // A cluster without shards is spared the other questions.
        internal::survey(&client, Depth::Named).await.ok()?.map?;
        let overview = Self::ask(arguments, token, internal::survey(&client, Depth::Full).await.ok()?).await;
        (overview.worst_flaw() != Some(FlawKind::Foreign)).then_some(overview)
    }

    /// Asks the nodes of each shard.
    async fn ask(arguments: &Arguments, token: Option<&str>, found: Survey) -> Self {
        let named = found.seen.iter().filter(|seen| !seen.named.is_empty()).map(ClusterReport::shard);
        let ids =
            found.shards().map(|(id, _)| id).chain(named.filter(|id| found.cluster_of_shard(*id).is_some()));
        let mut shards: Vec<_> =
            BTreeSet::from_iter(ids).into_iter().filter_map(|id| Shard::new(&found, id)).collect();
        for some in shards.chunks_mut(SHARDS_AT_ONCE) {
            let ask = async |shard: &mut Shard| {
                let named = found
                    .cluster_of_shard(shard.id)
                    .map(|seen| &seen.named)
                    .filter(|addresses| !addresses.is_empty());
                shard.nodes =
                    survey(arguments, token, named.unwrap_or(&shard.location.addresses), Format::Text)
                        .await
                        .0;
            };
            join_all(some.iter_mut().map(ask).collect()).await;
        }
        Self { flaws: found.flaws(), survey: found, shards }
    }

    pub(super) fn shard_of(&self, cluster: Option<ClusterId>) -> Option<ShardId> {
        self.survey.seen.iter().find(|seen| Some(seen.report.cluster) == cluster).map(ClusterReport::shard)
    }

    fn worst_flaw(&self) -> Option<FlawKind> {
        self.flaws.first().map(|flaw| flaw.kind)
    }

    /// The text of `quorate status`.
    pub(super) fn status(&self, verbose: bool) -> String {
        let is_mixed = releases::differ(self.shards.iter().flat_map(|shard| &shard.nodes));
        let shard = |Shard { id, slots, nodes, .. }: &Shard| {
            let releases = if is_mixed { releases::text(nodes) } else { String::new() };
            let details = if verbose { details::text(nodes) } else { String::new() };
            format!(
                "\nshard {id}, {}\n{}{releases}{details}",
                count(slots.len() as u64, "slot"),
                summary::text(nodes)
            )
        };
        let asked = self.shards.iter().filter(|shard| shard.health().0 != Health::NotAsked);
        self.headline() + &self.notes() + &asked.map(shard).collect::<String>()
    }

    /// Fails if no node of some shard has answered, or if clusters are mixed up, as `status` does for one cluster.
    pub(super) fn reached(&self) -> Result<(), Failure> {
        if let Some(flaw) = self.flaws.iter().find(|flaw| flaw.kind <= FlawKind::Apart) {
            return Err(Failure::new(Exit::WrongUse, &flaw.text));
        }
        match &self.shards_where(|shard| shard.nodes_up() == 0 && shard.health().0 != Health::NotAsked)[..] {
            [] => Ok(()),
            silent => Err(Failure::new(
                Exit::Later,
                format!("no node of {} has answered", numbered("shard", silent)),
            )),
        }
    }

    pub(super) fn json(&self) -> Json {
        let shard = |shard: &Shard| {
            json!({
                "shard": shard.id,
                "slots": shard.slots.len(),
                "ranges": shard.slots.to_string(),
                "keys": shard.report.as_ref().ok().map(|report| report.keys),
                "memory_bytes": shard.memory_bytes(),
                "nodes_up": shard.nodes_up(),
                "health": shard.health().0.name(),
                "servers": shard.location.addresses,
                "leaving": shard.location.standing != Standing::Member,
                "sweeping": shard.state().map(|state| state.is_sweeping),
            })
        };
        let moves = self.survey.moves().map(|moving| move_json(moving.id.from, moving.to, &moving.slots));
        let problem = |Flaw { kind, shard, servers, text, command, .. }: &Flaw| json!({ "kind": kind.name(), "shard": shard, "servers": servers, "text": text, "command": command });
        let mut json = json!({
            "shards": Json::from_iter(self.shards.iter().map(shard)),
            "moves": Json::from_iter(moves),
            "unowned": self.survey.unowned().to_string(),
        });
        if !self.shards.is_empty() {
            let verdict = self.verdict();
            json["well"] = matches!(verdict, Verdict::Well { .. }).into();
            json["verdict"] = verdict.sentence().into();
            json["problems"] = self.flaws.iter().map(problem).collect();
        }
        json
    }

    fn verdict(&self) -> Verdict {
        let mut ill = BTreeSet::from_iter(self.shards_where(|shard| shard.health().0 != Health::Well));
        ill.extend(self.flaws.iter().filter_map(|flaw| flaw.shard));
        let stops = |shard: &Shard| {
            !shard.slots.is_empty()
                && ![Health::Well, Health::HasProblems, Health::NotAsked].contains(&shard.health().0)
        };
        let split = self.shards_where(|shard| shard.health().0 == Health::SplitBrain);
        match self.shards_where(stops) {
            _ if self.worst_flaw() == Some(FlawKind::Foreign) => Verdict::DifferentClusters,
            _ if self.worst_flaw().is_some_and(|worst| worst <= FlawKind::Replaced) => {
                Verdict::SlotsOwnedTwice
            }
            _ if !split.is_empty() => Verdict::SplitBrain(split),
            _ if !self.survey.unowned().is_empty() => Verdict::SlotsUnowned,
            stopped if !stopped.is_empty() => Verdict::WritesStopped(stopped),
            _ if !ill.is_empty() => Verdict::HasProblems(ill),
            _ => {
                let members = self.shards_where(|shard| shard.location.standing != Standing::Removed);
                Verdict::Well { shard_count: members.len() as u64 }
            }
        }
    }

    fn headline(&self) -> String {
        wrapped("", &self.verdict().sentence())
    }

    fn table(&self) -> Table {
        let mut table = Table::new();
        table
            .load_style(UTF8_FULL_CONDENSED)
            .set_header(["shard", "slots", "keys", "memory", "n", "nodes up", "servers"]);
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(COLUMNS as u16);
        for shard @ Shard { id, location, slots, report, .. } in &self.shards {
            let health = Some(shard.health().0)
                .filter(|health| *health != Health::Well)
                .map(|health| format!("\n{}", health.name()));
            table.add_row([
                id.to_string(),
                slots.len().to_string(),
                report.as_ref().map_or("?".into(), |report| report.keys.to_string()),
                shard.memory_bytes().map_or("?".into(), size::text),
                answers(&shard.nodes)
                    .next()
                    .map_or("?".into(), |answer| answer.status.view().quorums.quorum().to_string()),
                format!("{} of {}{}", shard.nodes_up(), location.addresses.len(), health.unwrap_or_default()),
                location.addresses.join("\n"),
            ]);
        }
        table
    }

    /// What is wrong or under way, and what to do about it.
    fn notes(&self) -> String {
        let mut notes: Vec<_> = self.flaws.iter().map(|flaw| flaw.text.clone()).collect();
        notes.extend(
            self.shards.iter().filter_map(|shard| Some(format!("shard {}: {}", shard.id, shard.health().1?))),
        );
        for Move { id, to, slots, .. } in self.survey.moves() {
            let what = move_words(id.from, *to, slots);
            notes.push(format!(
                "a move of {what} is open: if its command has ended, run it again, or end the move with `quorate shards repair`"
            ));
        }
        for shard @ Shard { id, .. } in &self.shards {
            let note = match (shard.location.standing, shard.state()) {
                (Standing::Removed, _) => "is removed: put the nodes of another shard into --servers".into(),
                (Standing::Leaving, _) => format!(
                    "is being removed: if that command has ended, run `quorate shards remove {id}` again{}",
                    self.survey.way_back(|leaving, _| leaving == *id)
                ),
                (_, Some(state)) if state.is_restored || state.moving.is_some() => continue,
                (_, Some(state)) if state.is_sweeping => {
                    "is removing keys that it does not own: this ends by itself".into()
                }
                (_, Some(state)) if state.owned.is_empty() && shard.health().0 == Health::Well => {
                    "has no slots: `quorate shards rebalance` gives it some".into()
                }
                _ => continue,
            };
            notes.push(format!("shard {id} {note}"));
        }
        notes.iter().map(|note| wrapped("", note)).collect()
    }

    fn shards_where(&self, condition: impl Fn(&Shard) -> bool) -> Vec<ShardId> {
        self.shards.iter().filter(|shard| condition(shard)).map(|shard| shard.id).collect()
    }
}

impl Shard {
    fn new(found: &Survey, id: ShardId) -> Option<Self> {
        let mut location = found.map.as_ref()?.location(id)?.clone();
        let report = match (found.cluster_of_shard(id), found.silence(id)) {
            (Some(ClusterReport { report, .. }), _) => {
                (location.cluster, location.addresses) = (report.cluster, report.addresses.clone());
                Ok(report.clone())
            }
            (None, Some(error)) => Err(error.clone()),
            (None, None) => {
                location.addresses.clear();
                Err(Error::Deadline)
            }
        };
        Some(Self { id, location, slots: found.slots_of(id), report, nodes: Vec::new() })
    }

    fn state(&self) -> Option<&State> {
        self.report.as_ref().ok()?.state.as_ref()
    }

    fn nodes_up(&self) -> usize {
        let members = answers(&self.nodes).filter(|answer| !answer.is_outside);
        BTreeSet::from_iter(members.map(|answer| answer.status.view().node)).len()
    }

    /// The highest memory use among the shard's nodes.
    fn memory_bytes(&self) -> Option<u64> {
        answers(&self.nodes).map(|answer| answer.status.view().memory_bytes).max()
    }

    /// Returns the shard's health, and a sentence if something is wrong with its nodes.
    fn health(&self) -> (Health, Option<String>) {
        let is_replaced = answers(&self.nodes)
            .any(|answer| answer.cluster.is_some_and(|cluster| cluster != self.location.cluster));
        let is_split = answers(&self.nodes).any(|answer| answer.problem(ProblemKind::SplitBrain).is_some());
        let health = match (&self.report, self.state()) {
            (_, Some(state)) if state.is_restored => Health::Restored,
            (Ok(_), None) => Health::NotAdded,
            (Err(_), _) if self.location.addresses.is_empty() => Health::NotAsked,
            (Err(_), _) if is_replaced => Health::Replaced,
            (Err(error), _) if error.kind() == ErrorKind::Refused => Health::Refuses,
            (Ok(_), _) if self.nodes_up() > 0 => match summary::verdict(&self.nodes) {
                (_, words) if is_split => return (Health::SplitBrain, Some(words)),
                (summary::Verdict::Well, _) => Health::Well,
                (summary::Verdict::HasProblems, words) => return (Health::HasProblems, Some(words)),
                (summary::Verdict::Unusable, words) => return (Health::TakesNoWrites, Some(words)),
            },
            _ => Health::NotReached,
        };
        (health, None)
    }
}

#[test]
fn a_shard_with_a_split_brain_is_not_said_to_take_no_writes() {
    use super::tests::{reported, status};

    let cluster = ClusterId([1; 16]);
    let location = Location::new(cluster, vec!["127.0.0.1:7401".into()]);
    let state = State {
        map: quorate_protocol::shard::Map::new(vec![location.clone()]),
        owned: Slots::all(),
        is_divided: false,
        is_restored: false,
        is_sweeping: false,
        last_move: 0,
        moving: None,
    };
    let report = Report {
        cluster,
        name: "quorate".into(),
        addresses: location.addresses.clone(),
        shard: 1,
        token: quorate_protocol::request::Token { term: 1, index: 1 },
        keys: 0,
        batches_across_slots: 0,
        state: Some(state),
    };
    let nodes = vec![reported(status(1), &[(ProblemKind::SplitBrain, 2, "the old cluster runs")])];
    let shards = vec![Shard { id: 1, location, slots: Slots::all(), report: Ok(report), nodes }];
    let overview = Overview { survey: Survey::new(Vec::new(), Vec::new()), flaws: Vec::new(), shards };
    assert!(overview.headline().starts_with("split brain: "), "{}", overview.headline());
    let table = overview.table().to_string();
    assert!(table.contains("split brain") && !table.contains("no writes"), "{table}");
}
