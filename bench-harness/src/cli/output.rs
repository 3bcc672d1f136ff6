//! The directory in which a report is saved.
//!
//! All files are written again after each run, and each is replaced atomically. So finished runs are saved
//! even if the harness is killed. docs/report-format.md explains them.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::anyhow;

use crate::model::failure::Failure;
use crate::model::report::{FILE, Report};
use crate::systems::directories::CreatedDirectories;
use crate::systems::environment::utc;
use crate::views::{self, csv, markdown};

/// A function that renders a report as text.
type Writer = fn(&Report) -> String;

/// The files that are written beside the JSON file, each with the function that renders it.
const DERIVED_FILES: [(&str, Writer); 7] = [
    ("quorums.csv", csv::quorums),
    ("report.csv", csv::runs),
    ("seconds.csv", csv::seconds),
    ("report.md", |report| markdown::render(&views::article(report))),
    ("report.html", views::page),
    ("costs.svg", views::headline_chart_svg),
    ("plan.json", |report| report.plan.json()),
];

/// Free space in bytes that the harness requires before it measures. It is enough for a small report in all
/// formats.
const FREE_BYTES_MIN: usize = 1 << 20;

/// If several reports begin in the same second, the names of their directories are numbered up to this
/// number.
const NAMES_MAX: u32 = 10_000;

/// Default directory for results. Each report gets a directory of its own in it.
const RESULTS: &str = "results";

/// The directory in which a report is saved. No other harness can save a report there while this value lives.
#[derive(Debug)]
pub struct Output {
    directory: PathBuf,
    /// The open directory, which holds the lock. Unlike a lock file, it leaves nothing if the harness is killed.
    lock: File,
}

impl Drop for Output {
    fn drop(&mut self) {
        // Unlock explicitly. Closing the directory may not release the lock, as a child process that is just
        // starting shares the file descriptor.
        let _ = self.lock.unlock();
    }
}

impl Output {
    /// Creates the given directory, or a new one in ./results. Fails if no report can be written there, so
    /// that the problem shows before anything is measured.
    pub fn prepare(directory: Option<&Path>) -> Result<Self, Failure> {
        let (wanted, made) = match directory {
            Some(directory) => {
                let made = CreatedDirectories::up_to(directory).map(|made| (directory.to_owned(), made));
                (directory, made)
            }
            None => (Path::new(RESULTS), new_directory(Path::new(RESULTS), &name_of(SystemTime::now()))),
        };
        // Without this test write, a full disk would be noticed only after the first run.
        let try_out = |directory: &Path| {
            let mut temporary = tempfile::tempfile_in(directory)?;
            temporary.write_all(&vec![0; FREE_BYTES_MIN])?;
            temporary.sync_data()
        };
        let tried = made.and_then(|(directory, made)| {
            try_out(&directory)?;
            let lock = File::open(&directory)?;
            made.keep();
            Ok(Self { directory, lock })
        });
        let output = tried.map_err(|error| {
            let (wanted, advice) = (wanted.display(), advice(&error));
            Failure::WrongUse(format!("no report can be written to {wanted} ({error}): {advice}"))
        })?;
        match output.lock.try_lock() {
            Err(TryLockError::WouldBlock) => Err(Failure::WrongUse(format!(
                "another bench-harness is writing its report to {}: wait until it ends, or choose another --output",
                output.directory.display()
            ))),
            // Some network file systems cannot lock a directory, which is no reason to refuse a measurement.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(output),
        }
    }

    /// Path of the report's JSON file.
    pub fn file(&self) -> PathBuf {
        self.directory.join(FILE)
    }

    /// Path of the HTML page.
    pub fn page(&self) -> PathBuf {
        self.directory.join("report.html")
    }

    /// Keeps `report` from overwriting an earlier report in the output directory. Moves the earlier report's
    /// files to a new subdirectory, named after the time when they were last saved, and returns that
    /// subdirectory. None if there is no earlier report, or if `report` continues the earlier one.
    pub fn keep_earlier(&self, report: &Report) -> Result<Option<PathBuf>, Failure> {
        let file = self.file();
        let keep = || {
            if !file.exists() || Report::load(&file).is_ok_and(|saved| report.continues(&saved)) {
                return Ok(None);
            }
            let (directory, made) =
                new_directory(&self.directory, &name_of(fs::metadata(&file)?.modified()?))?;
            for name in [FILE].into_iter().chain(DERIVED_FILES.map(|(name, _)| name)) {
                match fs::rename(self.directory.join(name), directory.join(name)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            made.keep();
            Ok(Some(directory))
        };
        keep().map_err(|error: io::Error| {
            let earlier = file.display();
            Failure::WrongUse(format!(
                "the earlier report {earlier} would be overwritten, and it cannot be moved away ({error}): choose \
                 another --output"
            ))
        })
    }

    /// Writes the report in every format, and replaces each file atomically. The JSON file comes first,
    /// because all other files can be made from it.
    pub fn save(&self, report: &Report) -> Result<(), Failure> {
        self.replace(FILE, &views::report_json(report))?;
        DERIVED_FILES.iter().try_for_each(|(name, write)| self.replace(name, &write(report)))
    }

    fn replace(&self, name: &str, text: &str) -> Result<(), Failure> {
        let file = self.directory.join(name);
        let write = || {
            let mut temporary =
                tempfile::Builder::new().permissions(report_permissions()).tempfile_in(&self.directory)?;
            temporary.write_all(text.as_bytes())?;
            temporary.persist(&file).map_err(io::Error::from)
        };
        match write() {
            Ok(_) => Ok(()),
            Err(error) => {
                let what = format!("{} cannot be written ({error}): {}", file.display(), advice(&error));
                Err(if is_full(&error) { Failure::WrongUse(what) } else { anyhow!(what).into() })
            }
        }
    }
}

/// Tells the user what to do if no file can be written to the output directory.
fn advice(error: &io::Error) -> &'static str {
    match is_full(error) {
        true => "free space there, or choose another --output",
        false => "choose another --output",
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Permissions of report files. Each file begins as a temporary file, which normally only its owner can read.
/// These permissions let the umask decide who can read it.
fn report_permissions() -> fs::Permissions {
    use std::os::unix::fs::PermissionsExt;
    fs::Permissions::from_mode(0o666)
}

/// Returns the name of a report's directory: the time without colons, which some tools cannot handle.
fn name_of(time: SystemTime) -> String {
    utc(time).replace(':', "-")
}

/// Creates a directory in `parent`. If the name is taken, a number is added to it, because two reports may
/// begin in the same second.
fn new_directory(parent: &Path, name: &str) -> io::Result<(PathBuf, CreatedDirectories)> {
    let parents = CreatedDirectories::up_to(parent)?;
    let others = (2..=NAMES_MAX).map(|number| format!("{name}-{number}"));
    for name in std::iter::once(name.to_owned()).chain(others) {
        let directory = parent.join(name);
        match fs::create_dir(&directory) {
            Ok(()) => return Ok((directory.clone(), parents.and(directory))),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::model::report::{Goal, Run, State, Trial, sample};

    #[test]
    fn a_saved_report_replaces_the_one_before() {
        let directory = tempfile::tempdir().unwrap();
        let output = Output::prepare(Some(&directory.path().join("new"))).unwrap();
        let mut report = sample::report();
        output.save(&report).unwrap();
        report.close(Err(&Failure::Interrupted));
        output.save(&report).unwrap();
        let saved = Report::load(&output.file()).unwrap();
        assert_eq!(saved, report);
        assert_eq!((saved.state, saved.error.as_deref()), (State::Interrupted, Some("interrupted")));
        assert_eq!(Report::load(&directory.path().join("new")).unwrap(), report, "by its directory");
    }

    #[test]
    fn another_report_in_the_directory_is_kept_and_one_that_goes_on_stays() {
        let directory = tempfile::tempdir().unwrap();
        let output = Output::prepare(Some(directory.path())).unwrap();
        let earlier = sample::whole();
        assert_eq!(output.keep_earlier(&earlier).unwrap(), None, "there is none yet");
        output.save(&earlier).unwrap();
        assert_eq!(output.keep_earlier(&earlier).unwrap(), None, "it is the same");
        let mut resumed = earlier.clone();
        resumed.runs.push(Run { repeat: 2, ..sample::run(2) });
        assert_eq!(output.keep_earlier(&resumed).unwrap(), None, "it has all results and more");
        let mut report = sample::report();
        report.environment.time = "2027-01-01T00:00:00Z".to_owned();
        let kept = output.keep_earlier(&report).unwrap().expect("another one is there");
        assert_eq!(Report::load(&kept).unwrap(), earlier);
        assert_eq!(fs::read_dir(&kept).unwrap().count(), 1 + DERIVED_FILES.len());
        assert!(kept.starts_with(directory.path()) && !output.file().exists());
        // A file with the report's name is kept even if it is not a report.
        fs::write(output.file(), "notes").unwrap();
        let kept = output.keep_earlier(&report).unwrap().expect("a file is there");
        assert_eq!(fs::read_to_string(kept.join(FILE)).unwrap(), "notes");
    }

    #[test]
    fn a_merged_report_does_not_replace_one_of_its_parts() {
        let directory = tempfile::tempdir().unwrap();
        let output = Output::prepare(Some(directory.path())).unwrap();
        let part = sample::whole();
        output.save(&part).unwrap();
        // A merged report has the same `environment` as the first of the reports that were merged.
        let mut merged = part.clone();
        merged.runs.iter_mut().for_each(|run| run.writes.acknowledged *= 2);
        let kept = output.keep_earlier(&merged).unwrap().expect("its parts are another report");
        assert_eq!(Report::load(&kept).unwrap(), part);
    }

    #[test]
    fn every_format_is_there_after_each_run_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let output = Output::prepare(Some(directory.path())).unwrap();
        output.save(&sample::whole()).unwrap();
        let mut names: Vec<_> =
            fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(
            names,
            [
                "costs.svg",
                "plan.json",
                "quorums.csv",
                "report.csv",
                "report.html",
                "report.json",
                "report.md",
                "seconds.csv"
            ]
        );
        let plan = fs::read_to_string(directory.path().join("plan.json")).unwrap();
        assert_eq!(serde_json::from_str::<crate::model::plan::Plan>(&plan).unwrap(), sample::whole().plan);
    }

    #[test]
    fn a_directory_that_takes_no_report_is_wrong_use() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let Err(Failure::WrongUse(advice)) = Output::prepare(Some(file.path())) else { panic!("it passed") };
        assert!(advice.contains("choose another --output"), "{advice}");
    }

    #[test]
    fn a_directory_takes_one_report_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let prepare = || Output::prepare(Some(directory.path()));
        let first = prepare().unwrap();
        let Err(Failure::WrongUse(advice)) = prepare() else { panic!("it passed") };
        assert!(advice.starts_with("another bench-harness is writing its report to "), "{advice}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        drop(first);
        prepare().unwrap();
    }

    #[test]
    fn reports_of_the_same_second_get_a_directory_each() {
        let parent = tempfile::tempdir().unwrap();
        let results = parent.path().join("results");
        let make = || new_directory(&results, "2026-12-18").unwrap();
        let made: Vec<_> = std::thread::scope(|scope| {
            let making: Vec<_> = (0..8).map(|_| scope.spawn(make)).collect();
            making.into_iter().map(|made| made.join().unwrap()).collect()
        });
        let names: BTreeSet<_> = made.iter().map(|(directory, _)| directory.clone()).collect();
        assert_eq!(names.len(), 8);
        assert!(names.contains(&results.join("2026-12-18")) && names.contains(&results.join("2026-12-18-8")));
        drop(made);
        let left = fs::read_dir(&results).map_or(0, Iterator::count);
        assert_eq!(left, 0, "nothing was written there");
    }

    #[test]
    fn a_file_that_cannot_be_written_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let output = Output::prepare(Some(directory.path())).unwrap();
        fs::create_dir(directory.path().join("report.md")).unwrap(); // no file can replace a directory
        let error = output.save(&sample::whole()).unwrap_err().to_string();
        assert!(error.contains("report.md cannot be written"), "{error}");
        assert_eq!(Report::load(directory.path()).unwrap().runs.len(), 3, "the JSON came first");
    }

    #[test]
    fn a_full_disk_is_told_with_what_to_do() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        assert_eq!(advice(&full), "free space there, or choose another --output");
    }

    #[test]
    fn what_is_no_report_is_refused_with_advice() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("report.json");
        let refused = |text: Option<&str>| {
            if let Some(text) = text {
                fs::write(&file, text).unwrap();
            }
            Report::load(directory.path()).expect_err("it was read").to_string()
        };
        for (text, advice) in [
            (None, "there is no report: name a report.json"),
            (Some("hello"), "this is not a report of bench-harness"),
            (Some("{\"runs\": []}"), "this is not a report of bench-harness"),
            (Some("{\"schema\": 1}"), "the report has schema 1, but this harness reads only schema 2"),
            (Some("{\"schema\": 2}"), "the report is damaged (missing field"),
        ] {
            let said = refused(text);
            assert!(said.contains(advice) && said.starts_with(&file.display().to_string()), "{said}");
        }
    }

    /// Collects the names of all fields at every level.
    fn field_names(json: &serde_json::Value, names: &mut BTreeSet<String>) {
        match json {
            serde_json::Value::Object(fields) => {
                for (name, value) in fields {
                    names.insert(name.clone());
                    field_names(value, names);
                }
            }
            serde_json::Value::Array(values) => values.iter().for_each(|value| field_names(value, names)),
            _ => {}
        }
    }

    #[test]
    fn every_field_and_column_is_explained() {
        let page = include_str!("../../../docs/report-format.md");
        let mut names = BTreeSet::new();
        for mut report in [sample::large(), sample::in_rotation("slow-disk", [400.0, 420.0])] {
            report.plan.rotation = Some(crate::model::plan::Rotation::USUAL);
            let trial = Trial { asked_per_second: 1.0, per_second: 1.0, latency_us: 1.0, kept: true };
            report.goal =
                Some(Goal { goal: "p99=5ms".to_owned(), per_second: Some(1.0), trials: vec![trial] });
            // The other fields are in the documentation of their types.
            let json: serde_json::Value = serde_json::from_str(&views::report_json(&report)).unwrap();
            field_names(&json["answer"], &mut names);
            let columns = [csv::quorums(&report), csv::runs(&report), csv::seconds(&report)];
            let of_follower = |name: &str| {
                Some(name.strip_prefix("follower_")?.strip_prefix(char::is_numeric)?[1..].to_owned())
            };
            let lines = columns.iter().filter_map(|text| text.lines().next());
            names.extend(
                lines
                    .flat_map(|line| line.split(','))
                    .map(|name| of_follower(name).unwrap_or(name.to_owned())),
            );
        }
        let known = |name: &&String| {
            ["`", "\"", "_"].iter().any(|before| {
                ["`", "\""].iter().any(|after| page.contains(&format!("{before}{name}{after}")))
            })
        };
        let missing: Vec<_> = names.iter().filter(|name| !known(name)).collect();
        assert!(names.len() > 100 && missing.is_empty(), "{missing:?} of {}", names.len());
    }
}
