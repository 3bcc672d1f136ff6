//! The program `bench-harness`: it reads the command line, makes a plan, has it measured, and reports the
//! results.

pub mod options;
pub mod output;
pub mod pages;
mod session;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use quorate_command_line::message;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::analysis::compare::{Comparison, EqualRuns};
use crate::analysis::{builds, fail_if, merge};
use crate::model::failure::Failure;
use crate::model::plan::{Plan, System, check_open_files};
use crate::model::report::{Disk, Environment, Report, State};
use crate::model::slo::Slo;
use crate::model::units::show_bytes;
use crate::run::interrupt::Interrupt;
use crate::systems::access::Access;
use crate::systems::directories::{CreatedDirectories, DataDirs};
use crate::systems::quorate::cluster::Program;
use crate::systems::quorate::connected::{self, ClusterInfo};
use crate::systems::quorate::node;
use crate::systems::{self, launcher};
use crate::views::{self, Document, comparison, csv, markdown, prediction, terminal};
use options::{
    Command, Compare, CompareFormat, Format, Measure, Merge, Options, OutputOptions, ParsedCommandLine,
    Predict, PredictFormat, QuorumSweep, Versus,
};
use output::Output;
use session::{Session, unfinished_search};

const PROGRAM: &str = "bench-harness";

/// Runs the program.
pub fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    match &arguments[..] {
        [_, subcommand, rest @ ..] if subcommand == node::SUBCOMMAND => return node::run(rest),
        [_, subcommand, rest @ ..] if subcommand == launcher::SUBCOMMAND => return launcher::run(rest),
        _ => {}
    }
    // A panic in any thread ends the whole harness, and the kernel then ends the nodes. Otherwise the other
    // threads and the nodes could go on running.
    message::exit_on_panic(PROGRAM);
    match run_command_line(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            message::say(PROGRAM, &failure);
            failure.exit_code()
        }
    }
}

fn run_command_line(arguments: Vec<OsString>) -> Result<(), Failure> {
    let options = match Options::read(arguments)? {
        ParsedCommandLine::Work(options) => options,
        ParsedCommandLine::Help(text) => return print(text),
    };
    match &options.command {
        None => measure(&options.measure),
        Some(Command::Quorums(options)) => quorums(options),
        Some(Command::Scale(options)) => {
            run_or_print(options.plan()?, options.dry_run, &options.output_options)
        }
        Some(Command::Models(options)) => {
            run_or_print(options.plan()?, options.dry_run, &options.output_options)
        }
        Some(Command::Predict(options)) => predict(options),
        Some(Command::Versus(options)) => versus(options),
        Some(Command::Compare(options)) => compare(options),
        Some(Command::Report(options)) => rewrite_or_merge(options),
        Some(Command::Reference(reference)) => {
            print(reference.render::<Options>().map_err(Failure::WrongUse)?)
        }
    }
}

/// Measures what the command line asks for, or continues an earlier report.
fn measure(options: &Measure) -> Result<(), Failure> {
    warn(options.without_effect());
    if let Some(directory) = &options.resume {
        return resume(directory, options);
    }
    // Only a running cluster can say which quorums it has.
    let mut replicas = 0;
    if options.quorum.is_some() && !options.connect.is_empty() {
        replicas =
            smol::block_on(ClusterInfo::ask(&options.connect, &options.access(true)?))?.quorums.replicas();
    }
    let plan = options.plan(replicas)?;
    if options.dry_run {
        return print_plan(&plan, &options.output_options);
    }
    let access = options.access(uses_running_cluster(&plan))?;
    run(plan, &options.output_options, options.slo.clone(), &access).map(drop)
}

/// Measures every quorum: in emulated topologies, or in each shard of a running cluster.
fn quorums(options: &QuorumSweep) -> Result<(), Failure> {
    let mut plan = options.plan(&[])?;
    let access = options.access()?;
    let mut down = Vec::new();
    if uses_running_cluster(&plan) {
        plan = options.plan(&smol::block_on(connected::shards(&options.connect, &access))?)?;
    }
    plan.cases.retain_mut(|case| {
        let System::Connected(servers) = &mut case.system else { return true };
        let found = smol::block_on(ClusterInfo::ask(servers, &access));
        match &found {
            // Generators that were given different nodes get the same plan, so that their reports can be merged.
            Ok(found) => {
                *servers = found.members.ids().map(|node| found.members.address(node).to_owned()).collect()
            }
            Err(why) if case.place.is_empty() => down.push(why.to_string()),
            Err(why) => down.push(format!("{} cannot be measured: {why}", case.place)),
        }
        found.is_ok()
    });
    if plan.cases.is_empty() {
        return Err(Failure::WrongUse(down.join("; ")));
    }
    let end = if options.dry_run {
        print_plan(&plan, &options.output_options)
    } else {
        run(plan, &options.output_options, None, &access).map(drop)
    };
    if end.is_ok() && !down.is_empty() {
        return Err(anyhow!(down.join("; ")).into());
    }
    warn(down);
    end
}

/// Runs a subcommand's plan, or only prints the plan if `dry_run` is true.
fn run_or_print(plan: Plan, dry_run: bool, output_options: &OutputOptions) -> Result<(), Failure> {
    if dry_run {
        return print_plan(&plan, output_options);
    }
    run(plan, output_options, None, &Access::default()).map(drop)
}

fn print_plan(plan: &Plan, output_options: &OutputOptions) -> Result<(), Failure> {
    fail_if::check_plan(&output_options.fail_if, plan)?;
    // The plan may be for another machine, so the disks of this one do not matter.
    if !output_options.data_dir.is_empty() {
        output_options.data_dirs(plan)?;
    }
    print(plan.json())
}

/// Measures Quorate and other stores, one after the other.
fn versus(options: &Versus) -> Result<(), Failure> {
    warn(options.load.without_effect(true));
    let (plan, left_out) = options.plan()?;
    options.pages.check()?;
    if options.dry_run {
        return print_plan(&plan, &options.output_options);
    }
    left_out.iter().for_each(|reason| message::say("left out", reason));
    options.pages.write(&run(plan, &options.output_options, None, &Access::default())?)
}

fn predict(options: &Predict) -> Result<(), Failure> {
    let prediction = options.prediction()?;
    print(match options.format {
        PredictFormat::Table => terminal::render(&prediction::document(&prediction), terminal::width()),
        PredictFormat::Json => views::json(&prediction),
    })
}

/// Compares two builds, two reports, or the runs of one report.
fn compare(options: &Compare) -> Result<(), Failure> {
    let Some(first) = &options.before else { return compare_builds(options) };
    let before = Report::load(first)?;
    let (name, figures) = (first.display().to_string(), options.figures());
    let show_as = |json: String, document: Document| {
        print_or_warn(match options.format {
            CompareFormat::Table => terminal::render(&document, terminal::width()),
            CompareFormat::Markdown => markdown::render(&document),
            CompareFormat::Json => json,
        });
    };
    let Some(after) = &options.after else {
        let equal = EqualRuns::check(name, &before, &figures, options.alpha)?;
        show_as(views::json(&equal), comparison::of_equal_runs(&equal));
        let is_pointless = options.all || options.tolerance > 0.0;
        warn(is_pointless.then_some("--all and --tolerance have no effect without a second report"));
        return Ok(());
    };
    let (names, reports) = ([name, after.display().to_string()], [&before, &Report::load(after)?]);
    let found = Comparison::of(names, reports, &figures, options.alpha, options.tolerance)?;
    show_as(views::json(&found), comparison::of_reports(&found, options.all));
    warn(found.warning());
    found.end()
}

/// Measures this build and another one, one after the other.
fn compare_builds(options: &Compare) -> Result<(), Failure> {
    let path = options.builds.against.as_deref().expect("it is required if there is no report");
    warn(options.builds.load.without_effect(false));
    let plan = options.builds.plan(path)?;
    let build = Program::other_build(path).with_context(|| format!("--against {}", path.display()));
    let build = build.map_err(|error| Failure::WrongUse(format!("{error:#}")))?;
    let plan = Plan { metrics: options.figure.clone(), against_server: !build.is_harness, ..plan };
    let report =
        run(plan, &options.output_options(), None, &Access { build: Some(build), ..Access::default() })?;
    builds::check(&report, options.tolerance)
}

/// Writes the files of a report again, or merges several reports into one.
fn rewrite_or_merge(options: &Merge) -> Result<(), Failure> {
    let reports: Result<Vec<_>, _> = options.reports.iter().map(|path| Report::load(path)).collect();
    let report = merge::merge(reports?)?;
    let output = Output::prepare(options.directory())?;
    output.keep_earlier(&report)?.iter().for_each(|directory| say_kept(directory));
    output.save(&report)?;
    print_or_warn(render(options.format, options.verbose, &report));
    message::say("Report", output.page().display());
    options.pages.write(&report)
}

fn say_kept(directory: &Path) {
    message::say("Report", format!("the earlier report is now in {}", directory.display()));
}

/// Allows as many open files as the system does, and returns that limit. The usual 1,024 are too few for the
/// connections of `versus --results`.
fn raise_open_files() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_or(current, |()| maximum)
}

fn run(
    mut plan: Plan,
    output_options: &OutputOptions,
    goal: Option<Slo>,
    access: &Access,
) -> Result<Report, Failure> {
    fail_if::check_plan(&output_options.fail_if, &plan)?;
    let data_dirs = output_options.data_dirs(&plan)?;
    check_open_files(&plan, raise_open_files()).map_err(Failure::WrongUse)?;
    systems::check(&plan, access)?;
    smol::block_on(read_cluster_settings(&mut plan, access))?;
    let interrupt = Interrupt::listen()?;
    let (environment, _data) = inspect_machine(&data_dirs, &plan)?;
    let output = Output::prepare(output_options.output.as_deref())?;
    let mut report = Report::new(environment, plan);
    measure_and_report(&mut report, &output, &data_dirs, output_options, goal, access, &interrupt)?;
    Ok(report)
}

/// Copies the settings of running clusters into their cases, and warns about changes of the write quorum (n).
async fn read_cluster_settings(plan: &mut Plan, access: &Access) -> Result<(), Failure> {
    for cases in plan.cases.chunk_by_mut(|one, next| one.system == next.system) {
        let System::Connected(servers) = &cases[0].system else { continue };
        let found = ClusterInfo::ask(servers, access).await?;
        let own = found.quorums.quorum();
        for case in cases.iter_mut() {
            if found.slots.is_some() && !case.receipts {
                return Err(Failure::WrongUse(
                    "this cluster has shards: measure each of them with 'bench-harness quorums --connect'"
                        .to_owned(),
                ));
            }
            let planned = (case.replicas > 0).then_some(case.quorum);
            found.describe(case, access);
            warn(planned.filter(|planned| *planned != case.quorum).map(|planned| {
                format!("the plan has n = {planned}, but the cluster keeps its own without --change-quorum")
            }));
            case.quorums().map_err(|error| Failure::WrongUse(format!("{error}; change --quorum")))?;
        }
        let changes = cases.iter().any(|case| case.quorum != own).then(|| {
            format!(
                "the harness changes n for all clients, and sets it to {own} again. If it is killed, run \
                 'quorate quorum {own}' and 'quorate delete {}'",
                connected::ORIGINAL
            )
        });
        let left = match found.slots {
            None => connected::left_behind(&found.members.client_of_all()?, own).await.unwrap_or_default(),
            Some(_) => None,
        };
        match left {
            Some(advice) if access.may_change_quorum => return Err(Failure::WrongUse(advice)),
            left => warn(left.or(changes)),
        }
    }
    Ok(())
}

/// Whether a plan measures a cluster that is already running.
fn uses_running_cluster(plan: &Plan) -> bool {
    plan.cases.iter().any(|case| matches!(case.system, System::Connected(_)))
}

/// Continues an unfinished report: makes the runs that it still lacks, or continues its search for the
/// highest rate (--slo).
fn resume(directory: &Path, options: &Measure) -> Result<(), Failure> {
    let output_options = &options.output_options;
    let mut report = Report::load(directory)?;
    report.plan.check().map_err(Failure::WrongUse)?;
    // The plan of a search has the rates that were tried, of which the conditions judge only one.
    if report.goal.is_none() {
        fail_if::check_plan(&output_options.fail_if, &report.plan)?;
    }
    check_open_files(&report.plan, raise_open_files()).map_err(Failure::WrongUse)?;
    let access = options.access(uses_running_cluster(&report.plan))?;
    systems::check(&report.plan, &access)?;
    smol::block_on(read_cluster_settings(&mut report.plan.clone(), &access))?;
    let interrupt = Interrupt::listen()?;
    let output = Output::prepare(Some(directory))?;
    let starts_nodes = report.state != State::Complete && report.plan.nodes_max() > 0;
    let paths = match &output_options.data_dir[..] {
        [] if starts_nodes => {
            report.environment.disks().into_iter().map(|disk| PathBuf::from(disk.data_dir)).collect()
        }
        given => given.to_vec(),
    };
    let data_dirs = DataDirs::new(&paths, report.plan.nodes_max()).map_err(Failure::WrongUse)?;
    let (now, _data) = inspect_machine(&data_dirs, &report.plan)?;
    let then = &report.environment;
    if starts_nodes {
        check_same_disks(then, &now)?;
    }
    if (&now.commit, &now.profile, &now.cpu) != (&then.commit, &then.profile, &then.cpu) {
        warn([
            "the report was begun with another build or machine: its old and new runs may not be comparable",
        ]);
    }
    let goal = unfinished_search(&report);
    report.reopen();
    measure_and_report(&mut report, &output, &data_dirs, output_options, goal, &access, &interrupt)
}

/// A report names its disks once, for all its runs. So it is continued only in the same directories, and only if these
/// are on the same types of file system: the directory of a disk that is no longer mounted is on another disk.
fn check_same_disks(then: &Environment, now: &Environment) -> Result<(), Failure> {
    let places =
        |here: &Environment| here.of_disks(|disk| format!("{} ({})", disk.data_dir, disk.file_system));
    if places(then) != places(now) {
        return Err(Failure::WrongUse(format!(
            "the report was begun with its data in {}, not in {}: resume it with the same disks, or measure again with \
             --plan and its plan.json",
            places(then),
            places(now)
        )));
    }
    // A restart of the machine may give the same disk another name, so this is no reason to refuse.
    let [then, now] = [then, now].map(|here| here.of_disks(|disk| disk.mount_device.clone()));
    warn((then != now).then(|| {
        format!("the report was begun on {then}, not on {now}: its old and new runs may not be comparable")
    }));
    Ok(())
}

fn measure_and_report(
    report: &mut Report,
    output: &Output,
    data_dirs: &DataDirs,
    output_options: &OutputOptions,
    goal: Option<Slo>,
    access: &Access,
    interrupt: &Interrupt,
) -> Result<(), Failure> {
    let session = Session { data_dirs, output, report, interrupt, live: output_options.live, access };
    let end = match goal {
        Some(goal) => smol::block_on(session.search(goal)),
        None => smol::block_on(session.measure()),
    };
    let end = end.and_then(|()| fail_if::check(&output_options.fail_if, report));
    if !report.conditions.is_empty() {
        output.save(report)?;
    }
    if matches!(output_options.format, Format::Json | Format::Csv) {
        warn(views::troubles(report));
        fail_if::verdicts(report).iter().for_each(|verdict| message::say(PROGRAM, verdict));
    }
    // After a usage error without any runs, only the error is printed, and no empty table.
    if report.runs.is_empty()
        && output_options.format == Format::Table
        && matches!(end, Err(Failure::WrongUse(_)))
    {
        return end.map(drop);
    }
    print_or_warn(render(output_options.format, output_options.verbose, report));
    if output.page().is_file() {
        message::say("Report", output.page().display());
    }
    // A plan cannot start another build.
    if let (Err(Failure::Interrupted), None, Some(directory)) = (&end, &access.build, output.page().parent())
    {
        let resume = [PROGRAM.to_owned(), options::with_value("--resume", &directory.to_string_lossy())];
        message::say("To go on", [&resume[..], &output_options.for_resume].concat().join(" "));
    }
    end.map(warn)
}

/// Gathers facts about the machine, and warns if a data directory is on a file system in memory.
/// Also returns the directories that it created for the data. Dropping that value removes the empty ones.
fn inspect_machine(data_dirs: &DataDirs, plan: &Plan) -> Result<(Environment, CreatedDirectories), Failure> {
    let made = data_dirs.create().map_err(Failure::WrongUse)?;
    data_dirs.check_space(plan.nodes_max()).map_err(Failure::WrongUse)?;
    let environment = Environment::gather(data_dirs)?;
    let filled = plan.most_at_once(|case| match case.system {
        System::Connected(_) => 0,
        _ => u64::from(case.is_filled()) * case.store_bytes() * u64::from(case.replicas),
    });
    if (1..filled).contains(&environment.memory_bytes) {
        return Err(Failure::WrongUse(format!(
            "all keys are written before this load, and need {} on a machine with {}: choose fewer --keys, or a smaller --value-size",
            show_bytes(filled),
            show_bytes(environment.memory_bytes)
        )));
    }
    if plan.nodes_max() > 0 {
        warn(environment.disks().iter().filter_map(Disk::memory_warning).collect::<BTreeSet<_>>());
    }
    Ok((environment, made))
}

fn render(format: Format, verbose: bool, report: &Report) -> String {
    match format {
        Format::Table => terminal::render(&views::brief(report, verbose), terminal::width()),
        Format::Json => views::report_json(report),
        Format::Markdown if verbose => markdown::render(&views::article(report)),
        Format::Markdown => markdown::render(&views::brief(report, false)),
        Format::Csv => csv::runs(report),
    }
}

/// Prints a result. A failure to print it causes only a warning, as the report or the exit code also has the
/// result.
fn print_or_warn(text: impl AsRef<[u8]>) {
    warn(print(text).err());
}

/// Prints a result to standard output. It is no error if the program that reads this output ends early, as
/// `head` does.
fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut output = io::stdout().lock();
    match output.write_all(text.as_ref()).and_then(|()| output.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(anyhow!("the result cannot be printed: {error}").into())
        }
        _ => Ok(()),
    }
}

fn warn(warnings: impl IntoIterator<Item = impl Display>) {
    warnings.into_iter().for_each(|warning| message::say("warning", warning));
}
