//! [`Whole`]: the state of all shards, for `quorate shards` and `quorate status`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use quorate_client::internal::{self, join_all};
use quorate_client::{Client, Error, ErrorKind, Role};
use quorate_protocol::ClusterId;
use quorate_protocol::shard::{Location, Move, Report, ShardId, Slots, Standing, State};
use serde_json::{Value as Json, json};

use super::super::arguments::{Arguments, Format};
use super::super::builder;
use super::super::exit::{Exit, Failure};
use super::super::safety::{count, numbered, size};
use super::super::shards::{move_json, move_words};
use super::summary::{self, Verdict, answers};
use super::{COLUMNS, QueriedServer, details, supported, survey, wrapped};

/// The nodes of this many shards are asked at once. Each node takes a connection.
const SHARDS_AT_ONCE: usize = 64;

const WELL: &str = "well";
const HAS_PROBLEMS: &str = "has problems";

pub(super) struct Whole(Vec<Shard>);

struct Shard {
    id: ShardId,
    location: Location,
    /// The slots that it owns. If it has not answered, they are those that the map gives it.
    slots: Slots,
    report: Result<Report, Error>,
    nodes: Vec<QueriedServer>,
}

/// `quorate shards`.
pub(in crate::cli) async fn show_shards(
    arguments: &Arguments,
    token: Option<&str>,
    client: &Client,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let own = supported(internal::own_report(client).await)?;
    let number = own.as_ref().map_or(1, |own| own.shard);
    let whole = match own.filter(|own| own.state.is_some()) {
        Some(own) => Whole::ask(arguments, token, client, own, &arguments.servers).await?,
        None => Whole(Vec::new()),
    };
    let text = match (arguments.format, number) {
        (Format::Json, _) => format!("{}\n", whole.json()),
        _ if !whole.0.is_empty() => format!("{}{}\n{}", whole.verdict(), whole.table(), whole.notes()),
        (_, 1) => "the cluster has no shards: each node has all keys;\n`quorate shards add --help` says how to add one\n".into(),
        _ => wrapped("", &format!("these nodes wait to become shard {number}: run `quorate shards add` with their address, and with --servers of the cluster")),
    };
    write!(out, "{text}")?;
    whole.reached()
}

impl Whole {
    /// Asks all shards if these nodes belong to shards of one cluster.
    pub(super) async fn of(
        arguments: &Arguments,
        token: Option<&str>,
        nodes: &[QueriedServer],
    ) -> Option<Self> {
        let home = answers(nodes).find(|its| its.health.is_some() && its.cluster.is_some())?.cluster;
        // A follower would send the question to its leader, which has just failed to answer.
        let can_tell =
            |status: quorate_client::Status<'_>| status.role == Role::Leader || status.leader.is_none();
        if arguments.format == Format::Text && !answers(nodes).any(|its| can_tell(its.status.view())) {
            return None;
        }
        let is_home = |node: &QueriedServer| Some(node.answer.as_ref().ok()?.cluster? == home?);
        let up = nodes.iter().filter(|node| is_home(node) == Some(true)).map(|node| &node.server);
        let client = builder(arguments, token).servers(up).connect().ok()?;
        let own = internal::own_report(&client).await.ok().filter(|own| own.state.is_some())?;
        let named = nodes.iter().filter(|node| node.is_named && is_home(node) != Some(false));
        let named: Vec<_> = named.map(|node| node.server.clone()).collect();
        let whole = Self::ask(arguments, token, &client, own, &named).await.ok()?;
        let is_known = |cluster| cluster == home || whole.shard_of(cluster).is_some();
        answers(nodes).all(|its| its.cluster.is_none() || is_known(its.cluster)).then_some(whole)
    }

    /// `own` is the report of the shard at `servers`. The map lacks these addresses if that shard was restored.
    async fn ask(
        arguments: &Arguments,
        token: Option<&str>,
        client: &Client,
        own: Report,
        servers: &[String],
    ) -> Result<Self, Error> {
        let mut reports = BTreeMap::from_iter(client.shards().reports().await?);
        let (home, map) = (own.shard, internal::router(client).map().ok_or(Error::BadAnswer)?);
        reports.insert(home, Ok(own));
        let mut shards = Vec::new();
        for (id, report) in reports {
            let mut location = map.location(id).ok_or(Error::BadAnswer)?.clone();
            let mut slots = map.slots_of(id);
            if let Ok(Report { cluster, addresses, state, .. }) = &report {
                (location.cluster, location.addresses) = (*cluster, addresses.clone());
                slots = state.as_ref().map(|state| state.owned.clone()).unwrap_or_default();
            }
            shards.push(Shard { id, location, slots, report, nodes: Vec::new() });
        }
        for some in shards.chunks_mut(SHARDS_AT_ONCE) {
            let ask = async |shard: &mut Shard| {
                let servers = if shard.id == home { servers } else { &shard.location.addresses };
                shard.nodes = survey(arguments, token, servers, Format::Text).await.0;
            };
            join_all(some.iter_mut().map(ask).collect()).await;
        }
        Ok(Self(shards))
    }

    pub(super) fn shard_of(&self, cluster: Option<ClusterId>) -> Option<ShardId> {
        self.0.iter().find(|shard| Some(shard.location.cluster) == cluster).map(|shard| shard.id)
    }

    /// The text of `quorate status`.
    pub(super) fn status(&self, verbose: bool) -> String {
        let shard = |Shard { id, slots, nodes, .. }: &Shard| {
            let details = if verbose { details::text(nodes) } else { String::new() };
            format!("\nshard {id}, {}\n{}{details}", count(slots.len() as u64, "slot"), summary::text(nodes))
        };
        self.verdict() + &self.notes() + &self.0.iter().map(shard).collect::<String>()
    }

    /// Fails if no node of some shard has answered, as `status` does for one cluster.
    pub(super) fn reached(&self) -> Result<(), Failure> {
        match &self.those(|shard| shard.nodes_up() == 0)[..] {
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
                "health": shard.health().0,
                "servers": shard.location.addresses,
                "leaving": shard.location.standing != Standing::Member,
                "sweeping": shard.state().map(|state| state.is_sweeping),
            })
        };
        let moves = self.moves().map(|its| move_json(its.id.from, its.to, &its.slots));
        json!({
            "shards": Json::from_iter(self.0.iter().map(shard)),
            "moves": Json::from_iter(moves),
            "unowned": self.unowned().to_string(),
        })
    }

    fn verdict(&self) -> String {
        let ill = self.those(|shard| shard.health().0 != WELL);
        let stops =
            |shard: &Shard| !shard.slots.is_empty() && ![WELL, HAS_PROBLEMS].contains(&shard.health().0);
        let verdict = match self.those(stops) {
            _ if !self.unowned().is_empty() => "some keys cannot be used: their slots have no owner".into(),
            stopped if !stopped.is_empty() => {
                format!("some keys cannot be written, and maybe not read: see {}", numbered("shard", stopped))
            }
            _ if !ill.is_empty() => format!("takes writes, but has problems: see {}", numbered("shard", ill)),
            _ => format!(
                "well: all slots are served, and all nodes of {} are up",
                count(self.those(|shard| shard.location.standing != Standing::Removed).len() as u64, "shard")
            ),
        };
        wrapped("", &verdict)
    }

    fn table(&self) -> Table {
        let mut table = Table::new();
        table
            .load_style(UTF8_FULL_CONDENSED)
            .set_header(["shard", "slots", "keys", "memory", "nodes up", "servers"]);
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(COLUMNS as u16);
        for shard @ Shard { id, location, slots, report, .. } in &self.0 {
            let health = Some(shard.health().0).filter(|its| *its != WELL).map(|its| format!("\n{its}"));
            table.add_row([
                id.to_string(),
                slots.len().to_string(),
                report.as_ref().map_or("?".into(), |report| report.keys.to_string()),
                shard.memory_bytes().map_or("?".into(), size),
                format!("{} of {}{}", shard.nodes_up(), location.addresses.len(), health.unwrap_or_default()),
                location.addresses.join("\n"),
            ]);
        }
        table
    }

    /// What is wrong or under way, and what to do about it.
    fn notes(&self) -> String {
        let mut notes = Vec::new();
        notes.extend(
            self.0.iter().filter_map(|shard| Some(format!("shard {}: {}", shard.id, shard.health().1?))),
        );
        let unowned = Some(self.unowned()).filter(|slots| !slots.is_empty());
        notes.extend(
            unowned.map(|slots| format!("no shard owns the slots {slots}: run `quorate shards repair`")),
        );
        for Move { id, to, slots, .. } in self.moves() {
            let what = move_words(id.from, *to, slots);
            notes.push(format!(
                "a move of {what} is open: if its command has ended, run it again, or `quorate shards repair`"
            ));
        }
        for shard @ Shard { id, .. } in &self.0 {
            let note = match (shard.location.standing, shard.state()) {
                (Standing::Removed, _) => "is removed: put the nodes of another shard into --servers".into(),
                (Standing::Leaving, _) => format!(
                    "is being removed: if that command has ended, run `quorate shards remove {id}` again"
                ),
                (_, Some(state)) if state.is_restored || state.moving.is_some() => continue,
                (_, Some(state)) if state.is_sweeping => {
                    "is removing keys that it does not own: this ends by itself".into()
                }
                (_, Some(state)) if state.owned.is_empty() => {
                    "has no slots: `quorate shards rebalance` gives it some".into()
                }
                _ => continue,
            };
            notes.push(format!("shard {id} {note}"));
        }
        notes.iter().map(|note| wrapped("", note)).collect()
    }

    fn those(&self, condition: impl Fn(&Shard) -> bool) -> Vec<ShardId> {
        self.0.iter().filter(|shard| condition(shard)).map(|shard| shard.id).collect()
    }

    /// Each open move once, although two shards report it.
    fn moves(&self) -> impl Iterator<Item = &Move> {
        let moves = self.0.iter().filter_map(|shard| shard.state()?.moving.as_ref());
        BTreeMap::from_iter(moves.map(|its| ((its.id.from, its.id.number), its))).into_values()
    }

    /// Slots that are on their way do not count: the first client that needs them ends their move.
    fn unowned(&self) -> Slots {
        let all = if self.0.is_empty() { Slots::default() } else { Slots::all() };
        let owned = self.0.iter().map(|shard| &shard.slots).chain(self.moves().map(|its| &its.slots));
        owned.fold(all, |left, slots| left.without(slots))
    }
}

impl Shard {
    fn state(&self) -> Option<&State> {
        self.report.as_ref().ok()?.state.as_ref()
    }

    fn nodes_up(&self) -> usize {
        let members = answers(&self.nodes).filter(|its| !its.is_outside);
        BTreeSet::from_iter(members.map(|its| its.status.view().node)).len()
    }

    /// That of the node which uses most.
    fn memory_bytes(&self) -> Option<u64> {
        answers(&self.nodes).map(|its| its.status.view().memory_bytes).max()
    }

    /// A few words for the table, and a sentence if something is wrong.
    fn health(&self) -> (&'static str, Option<String>) {
        const REPAIR: &str = "run `quorate shards repair` with an address of each restored shard";
        let is_replaced =
            answers(&self.nodes).any(|its| its.cluster.is_some_and(|its| its != self.location.cluster));
        let (health, note) = match (&self.report, self.state()) {
            (_, Some(state)) if state.is_restored => {
                ("restored", format!("it was restored, and serves nothing: {REPAIR}"))
            }
            (Ok(_), None) => {
                ("not added", "it was added only in part: run `quorate shards add` again".into())
            }
            (Err(_), _) if is_replaced => {
                ("replaced", format!("another cluster answers there: after a restore, {REPAIR}"))
            }
            (Err(error), _) if error.kind() == ErrorKind::Refused => {
                ("refuses", format!("{error}; if its users differ, run `quorate shards repair`"))
            }
            _ if self.nodes_up() == 0 => (
                "not reached",
                format!("no node answers: start its nodes; if they are lost, restore a backup, and {REPAIR}"),
            ),
            (Ok(_), _) => match summary::verdict(&self.nodes) {
                (Verdict::Well, _) => return (WELL, None),
                (Verdict::HasProblems, words) => (HAS_PROBLEMS, words),
                (Verdict::Unusable, words) => ("takes no writes", words),
            },
            (Err(error), _) => ("not reached", error.to_string()),
        };
        (health, Some(note))
    }
}
