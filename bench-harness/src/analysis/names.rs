//! Names cases after the settings in which they differ from each other.

use std::collections::BTreeMap;

use crate::model::plan::{Arrivals, Case, Distribution, Fault, FaultTarget, LeaderSettings, Plan, System};
use crate::model::units::{count, counted, format_duration, percent};

/// The default of `--keys`.
const USUAL_KEYS: u64 = 100_000;

/// Like [`settings_of`], in three ways: without the amount of load, with that alone, and with both.
pub(super) fn settings_and_loads(cases: &[&Case]) -> [Vec<String>; 3] {
    let aspects: Vec<_> = cases.iter().map(|case| aspects(case)).collect();
    let telling = distinguishing_aspects(&aspects);
    let (load, setting): (Vec<_>, Vec<_>) = telling
        .into_iter()
        .partition(|number| aspects.iter().any(|aspects| aspects[*number].kind == AspectKind::Load));
    let of_each = |numbers: &[usize]| -> Vec<_> {
        aspects.iter().map(|aspects| words(aspects, numbers.iter())).collect()
    };
    [of_each(&setting), of_each(&load), of_each(&[setting, load].concat())]
}

/// The settings that all cases have: those that every caption names, and the others unless they are the usual ones.
pub(crate) fn common_settings(cases: &[&Case]) -> [Vec<String>; 2] {
    let mut all = cases.iter().map(|case| aspects(case));
    let mut common = all.next().unwrap_or_default();
    all.for_each(|aspects| common.retain(|aspect| aspects.iter().any(|other| other.text == aspect.text)));
    common.retain(|aspect| !aspect.is_usual);
    let (basic, others): (Vec<_>, Vec<_>) =
        common.into_iter().partition(|aspect| aspect.kind != AspectKind::Setting);
    [basic, others].map(|aspects| aspects.into_iter().map(|aspect| aspect.text).collect())
}

/// Returns for each case the settings, apart from the quorum, in which it differs from the other cases. The
/// text is empty if there are none.
pub(crate) fn settings_of(cases: &[&Case]) -> Vec<String> {
    let aspects: Vec<_> = cases.iter().map(|case| aspects(case)).collect();
    let telling = distinguishing_aspects(&aspects);
    aspects.iter().map(|aspects| words(aspects, telling.iter())).collect()
}

/// A short name for each case of a plan, such as `n = 2, three regions, full load`.
pub(crate) fn of_cases(plan: &Plan) -> Vec<String> {
    let name = |(case, settings): (&Case, String)| {
        let quorum = if case.receipts { "every n".to_owned() } else { format!("n = {}", case.quorum) };
        let details = match (case.outage, case.faults.first()) {
            (Some(_), _) if case.destroyed_disks() == 2 => "two disks lost".to_owned(),
            (Some(outage), _) => outage.to_string(),
            _ if case.place.is_empty() => settings,
            (None, Some(fault)) => {
                format!("{}, {}", case.place, fault.action.in_words(FaultTarget::in_words))
            }
            (None, None) if case.load.saturates() => format!("{}, full load", case.place),
            (None, None) => case.place.clone(),
        };
        if details.is_empty() { quorum } else { format!("{quorum}, {details}") }
    };
    plan.cases.iter().zip(settings_of(&Vec::from_iter(&plan.cases))).map(name).collect()
}

/// Returns the positions of the properties (aspects), such as the number of clients, that are needed to tell
/// the cases apart. Goes through the properties in order, and picks each one that separates two cases which
/// the properties picked so far do not. So if two properties always change together, only the first is
/// picked. Those that are usual in all cases come last, as names leave them out.
fn distinguishing_aspects(cases: &[Vec<Aspect>]) -> Vec<usize> {
    let mut telling: Vec<usize> = Vec::new();
    let mut numbers: Vec<_> = (0..cases.first().map_or(0, Vec::len)).collect();
    numbers.sort_by_key(|number| cases.iter().all(|case| case[*number].is_usual));
    for number in numbers {
        let text = |case: &[Aspect], number: usize| case[number].text.clone();
        let mut seen: BTreeMap<Vec<String>, String> = BTreeMap::new();
        let differs = cases.iter().any(|case| {
            let alike: Vec<_> = telling.iter().map(|told| text(case, *told)).collect();
            *seen.entry(alike).or_insert_with(|| text(case, number)) != text(case, number)
        });
        if differs {
            telling.push(number);
        }
    }
    telling
}

/// Describes a case by its properties (`aspects`) at the positions `numbers`. Properties that have their
/// usual value, such as `no faults`, are left out, unless nothing else would remain.
fn words<'n>(aspects: &[Aspect], numbers: impl Iterator<Item = &'n usize>) -> String {
    let (usual, special): (Vec<_>, Vec<_>) =
        numbers.map(|number| &aspects[*number]).partition(|aspect| aspect.is_usual);
    let told = if special.is_empty() { usual } else { special };
    told.iter().map(|aspect| &*aspect.text).collect::<Vec<_>>().join(", ")
}

/// The kinds of properties in which cases can differ.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AspectKind {
    /// A setting that has no usual value, such as the number of replicas.
    Basic,
    /// Any other property of the cluster, or of the kind of load.
    Setting,
    /// The amount of load: rate or number of clients.
    Load,
}

/// A property in which cases can differ, in words, such as the number of clients. The quorum is not among
/// these properties, as it has its own place in the name of a row.
struct Aspect {
    kind: AspectKind,
    text: String,
    is_usual: bool,
}

/// Returns all properties of a case in which it can differ from others. Each property has the same position
/// for every case.
fn aspects(case: &Case) -> Vec<Aspect> {
    let load = &case.load;
    let aspect = |kind, is_usual, text: String| Aspect { kind, text, is_usual };
    let setting = |is_usual, text| aspect(AspectKind::Setting, is_usual, text);
    let listed = |words: Vec<String>, none: &str| {
        setting(words.is_empty(), if words.is_empty() { none.to_owned() } else { words.join("; ") })
    };
    // A row's name shows only the properties in which the cases differ. Actions that end a fault, such as a
    // restart, are a separate property, so that the name leaves them out if all cases have the same.
    let faults = |is_end| -> Vec<String> {
        let faults = case.faults.iter().filter(|fault| fault.action.is_end() == is_end);
        faults.map(Fault::in_words).collect()
    };
    let reads = match (load.reads, load.read_from) {
        (reads, _) if reads <= 0.0 => "no reads".to_owned(),
        (reads, _) if matches!(case.system, System::ReplicationModel(_)) => {
            format!("{} % reads", percent(reads))
        }
        (reads, from) => format!("{} % {}", percent(reads), from.in_words()),
    };
    let arrivals = match load.arrivals {
        Arrivals::Closed => "closed loop".to_owned(),
        Arrivals::Open { per_second, .. } => format!("{} calls/s", count(Some(per_second))),
    };
    let busy_poll = match case.busy_poll {
        None => "busy poll as the server has it".to_owned(),
        Some(time) => format!("busy poll {}", format_duration(time)),
    };
    let is_closed = load.arrivals == Arrivals::Closed;
    let has_usual_keys = (load.keys, load.distribution) == (USUAL_KEYS, Distribution::Uniform);
    let tls = if case.tls { "TLS" } else { "no TLS" };
    let clients = format!("{} × {} in flight", counted(load.clients.into(), "client"), load.in_flight);
    vec![
        setting(case.place.is_empty(), case.place.clone()),
        setting(case.system == System::Quorate, system(&case.system)),
        setting(case.shards.is_none(), counted(case.shards.unwrap_or(1).into(), "shard")),
        aspect(AspectKind::Basic, false, counted(case.replicas.into(), "replica")),
        aspect(AspectKind::Basic, false, case.durability.to_string()),
        setting(case.leadership == LeaderSettings::default(), case.leadership.to_string()),
        setting(case.busy_poll.is_none(), busy_poll),
        setting(!case.tls, tls.to_owned()),
        aspect(AspectKind::Load, is_closed, arrivals),
        aspect(AspectKind::Load, !is_closed, clients),
        setting(load.reads <= 0.0, reads),
        aspect(AspectKind::Basic, false, format!("{} values", load.value_bytes)),
        setting(has_usual_keys, format!("{} ({})", counted(load.keys, "key"), load.distribution)),
        listed(case.links.iter().map(ToString::to_string).collect(), "no slow links"),
        listed(
            case.capacity.iter().map(|capacity| format!("emulated capacity {capacity}")).collect(),
            "no emulated capacity",
        ),
        listed(
            case.volume.iter().map(|volume| format!("emulated volume {volume}")).collect(),
            "the real disk",
        ),
        listed(load.key_bytes.iter().map(|bytes| format!("{bytes}B keys")).collect(), "short keys"),
        listed(faults(false), "no faults"),
        listed(faults(true), "nothing undone"),
        setting(true, format!("measured for {}", format_duration(load.duration))),
    ]
}

/// Returns the name of a system as reports show it.
pub(crate) fn system(system: &System) -> String {
    match system {
        System::Connected(servers) => format!("the cluster at {}", servers.join(", ")),
        _ => system.to_string(),
    }
}
