//! The program `bench-harness`: it reads the command line, makes a plan, runs it, and reports the results.

#![warn(clippy::print_stdout, clippy::print_stderr)]

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::anyhow;
use bench_harness::environment::Environment;
use bench_harness::failure::Failure;
use bench_harness::interrupt::Interrupt;
use bench_harness::members::ClusterInfo;
use bench_harness::options::{
    Command, Compare, Format, LatencyGoal, Measure, Merge, Options, OutputOptions, ParsedCommandLine,
    QuorumSweep, Versus,
};
use bench_harness::peers::launcher;
use bench_harness::place::{CreatedDirectories, check_space};
use bench_harness::plan::{Plan, System, check_open_files};
use bench_harness::report::{Output, Report, csv, markdown, table};
use bench_harness::session::{Session, unfinished_search};
use bench_harness::token::Token;
use bench_harness::{compare, fail_if, merge, node, predict, terminal};
use quorate_command_line::message;
use rustix::process::{Resource, getrlimit};

const PROGRAM: &str = "bench-harness";

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(arguments) = node::arguments(&arguments) {
        return node::run(arguments);
    }
    if let Some(arguments) = launcher::arguments(&arguments) {
        return launcher::run(arguments);
    }
    // A panic in any thread ends the whole harness, and the kernel then ends the nodes. Otherwise the other
    // threads and the nodes could go on running.
    message::exit_on_panic(PROGRAM);
    match harness(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            message::say(PROGRAM, &failure);
            failure.exit_code()
        }
    }
}

fn harness(arguments: Vec<OsString>) -> Result<(), Failure> {
    let options = match Options::read(arguments)? {
        ParsedCommandLine::Work(options) => options,
        ParsedCommandLine::Help(text) => return print(text),
    };
    match &options.command {
        None => measure(&options.measure),
        Some(Command::Quorums(options)) => quorums(options),
        Some(Command::Predict(options)) => print(predict::run(options)?),
        Some(Command::Versus(options)) => versus(options),
        Some(Command::Compare(options)) => compare(options),
        Some(Command::Report(options)) => rewrite(options),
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
    let plan = options.plan()?;
    if options.dry_run {
        return print(plan.json());
    }
    let token = Token::find(options.token_file.as_deref(), &plan)?;
    run(plan, &options.output_options, options.slo, token.as_ref())
}

/// Measures what each quorum of a cluster costs and survives.
fn quorums(options: &QuorumSweep) -> Result<(), Failure> {
    let plan = options.plan()?;
    if options.dry_run {
        return print(plan.json());
    }
    run(plan, &options.output_options, None, None)
}

/// Measures Quorate and other stores in turn.
fn versus(options: &Versus) -> Result<(), Failure> {
    warn(options.load.without_effect(true));
    let (plan, left_out) = options.plan()?;
    if options.dry_run {
        return print(plan.json());
    }
    left_out.iter().for_each(|reason| message::say("left out", reason));
    run(plan, &options.output_options, None, None)
}

/// Compares two reports.
fn compare(options: &Compare) -> Result<(), Failure> {
    let answer = compare::compare(options)?;
    show(&answer.text);
    warn(answer.warning);
    answer.end
}

/// Writes the files of a report again, or merges several reports into one.
fn rewrite(options: &Merge) -> Result<(), Failure> {
    let (report, output) = merge::read(options)?;
    if let Some(directory) = output.keep_earlier(&report)? {
        message::say("Report", format!("the earlier report is now in {}", directory.display()));
    }
    output.save(&report)?;
    show(render(options.format, &report));
    message::say("Report", output.page().display());
    Ok(())
}

fn run(
    mut plan: Plan,
    output_options: &OutputOptions,
    goal: Option<LatencyGoal>,
    token: Option<&Token>,
) -> Result<(), Failure> {
    check_open_files(&plan, getrlimit(Resource::Nofile).current).map_err(Failure::WrongUse)?;
    smol::block_on(meet(&mut plan, token))?;
    let interrupt = Interrupt::listen()?;
    let (environment, _data) = look_around(output_options, &plan)?;
    let output = Output::prepare(output_options.output.as_deref())?;
    let mut report = Report::new(environment, plan);
    carry_on(&mut report, &output, output_options, goal, token, &interrupt)
}

/// Asks each planned cluster that is already running for its settings, and copies them into the plan.
async fn meet(plan: &mut Plan, token: Option<&Token>) -> Result<(), Failure> {
    for case in &mut plan.cases {
        if let System::Connected(servers) = &case.system {
            let found = ClusterInfo::ask(servers, token)
                .await
                .map_err(|error| Failure::WrongUse(format!("{error:#}")))?;
            found.describe(case);
        }
    }
    Ok(())
}

/// Continues an unfinished report: makes the runs that it still lacks, or continues its search for the
/// highest rate (--slo).
fn resume(directory: &Path, options: &Measure) -> Result<(), Failure> {
    let output_options = &options.output_options;
    let mut report = Report::load(directory)?;
    report.plan.check().map_err(Failure::WrongUse)?;
    let token = Token::find(options.token_file.as_deref(), &report.plan)?;
    let interrupt = Interrupt::listen()?;
    let output = Output::prepare(Some(directory))?;
    let (now, _data) = look_around(output_options, &report.plan)?;
    if (&now.commit, &now.profile, &now.cpu)
        != (&report.environment.commit, &report.environment.profile, &report.environment.cpu)
    {
        warn([
            "the report was begun with another build or machine: its old and new runs may not be comparable",
        ]);
    }
    let goal = unfinished_search(&report);
    report.reopen();
    carry_on(&mut report, &output, output_options, goal, token.as_ref(), &interrupt)
}

fn carry_on(
    report: &mut Report,
    output: &Output,
    output_options: &OutputOptions,
    goal: Option<LatencyGoal>,
    token: Option<&Token>,
    interrupt: &Interrupt,
) -> Result<(), Failure> {
    let data_dir = output_options.data_dir();
    let session =
        Session { data_dir: &data_dir, output, report, interrupt, live: output_options.live, token };
    let end = match goal {
        Some(goal) => smol::block_on(session.search(goal)),
        None => smol::block_on(session.measure()),
    };
    show(render(output_options.format, report));
    if output.page().is_file() {
        message::say("Report", output.page().display());
    }
    end?;
    fail_if::check(&output_options.fail_if, report)
}

/// Gathers facts about the machine, and warns if the nodes' data directory is on a file system in memory.
/// Also returns the directories that it created for the data. Dropping that value removes the empty ones.
fn look_around(
    output_options: &OutputOptions,
    plan: &Plan,
) -> Result<(Environment, CreatedDirectories), Failure> {
    let data_dir = output_options.data_dir();
    let made = CreatedDirectories::up_to(&data_dir).map_err(|error| {
        let directory = data_dir.display();
        Failure::WrongUse(format!("--data-dir {directory} cannot be created ({error}): choose another"))
    })?;
    check_space(&data_dir, plan.replicas_max()).map_err(Failure::WrongUse)?;
    let environment = Environment::gather(&data_dir)?;
    let starts_nodes = plan.replicas_max() > 0;
    if starts_nodes && environment.data_is_in_memory() {
        let (directory, kind) = (&environment.data_dir, &environment.file_system);
        warn([format!(
            "{directory} is in memory ({kind}), where a sync costs nothing: choose a --data-dir on a disk"
        )]);
    }
    Ok((environment, made))
}

fn render(format: Format, report: &Report) -> String {
    match format {
        Format::Table => table::render(report, terminal::width()),
        Format::Json => report.json(),
        Format::Markdown => markdown::render(report),
        Format::Csv => csv::runs(report),
    }
}

/// Prints a result. A failure to print it causes only a warning, as the report or the exit code also has the
/// result.
fn show(text: impl AsRef<[u8]>) {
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
