//! Writes the figures of `versus --results` into Markdown pages, between lines that mark their place.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_command_line::{message, text};

use crate::model::failure::Failure;
use crate::model::report::{Report, State};
use crate::views::{Document, markdown, versus};

type View = fn(&Report) -> Option<Document>;

/// The marker lines that begin a generated part of a page, each with the function that renders the part.
const PARTS: [(&str, View); 2] = [
    ("<!-- bench-harness writes this headline. -->", versus::headline),
    ("<!-- bench-harness writes this table. -->", versus::table),
];

/// The marker line that ends a generated part of a page.
const END: &str = "<!-- End of what bench-harness writes. -->";

/// The largest size of a page, in bytes.
const PAGE_BYTES_MAX: u64 = 4 << 20;

/// The pages that get the results.
#[derive(clap::Args, Clone, Debug)]
pub struct Pages {
    /// Write the table or the headline of versus --results into the marked parts of these Markdown files
    #[arg(long, value_name = "FILE,…", value_delimiter = ',', help_heading = "Output")]
    pub update: Vec<PathBuf>,
}

impl Pages {
    /// Checks that each page has a marked part, so that a mistake shows before anything is measured.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.update.iter().try_for_each(|page| read(page, |_| Some(String::new())).map(drop))
    }

    /// Replaces the marked parts with the figures of a complete report.
    pub(super) fn write(&self, report: &Report) -> Result<(), Failure> {
        let part = |view: View| view(report).filter(|_| report.state == State::Complete);
        for page in &self.update {
            let text = read(page, |view| Some(markdown::render(&part(view)?)))?;
            fs::write(page, text).with_context(|| format!("{} cannot be written", page.display()))?;
            message::say("Updated", page.display());
        }
        Ok(())
    }
}

/// Reads a page, and returns it with its parts replaced.
fn read(page: &Path, part: impl Fn(View) -> Option<String>) -> Result<String, Failure> {
    let text = text::read(page, PAGE_BYTES_MAX).map_err(|error| format!("it cannot be read: {error}"));
    let replaced = text.and_then(|text| replaced(text, part));
    replaced.map_err(|why| Failure::WrongUse(format!("--update {}: {why}", page.display())))
}

fn replaced(mut page: String, part: impl Fn(View) -> Option<String>) -> Result<String, String> {
    let [(headline, _), (table, _)] = PARTS;
    if !page.contains(headline) && !page.contains(table) {
        return Err(format!("no part is marked: add the line {headline} or {table}, and then {END}"));
    }
    for (mark, view) in PARTS {
        let Some((before, rest)) = page.split_once(mark) else { continue };
        let ended = rest.split_once(END).filter(|(old, _)| !old.contains(headline) && !old.contains(table));
        let (_, after) = ended.ok_or_else(|| format!("a marked part does not end: add the line {END}"))?;
        let new = part(view).ok_or("the report is not a complete one of versus --results")?;
        page = format!("{before}{mark}\n\n{new}\n{END}{after}");
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::versus::tests::report;
    use crate::model::report::sample;

    const HEADLINE: &str = PARTS[0].0;
    const TABLE: &str = PARTS[1].0;

    /// The page after an update. If that fails, the page must be as it was.
    fn updated(page: &str, report: &Report) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, page).unwrap();
        let written = Pages { update: vec![file.path().to_owned()] }.write(report);
        let now = fs::read_to_string(&file).unwrap();
        assert!(written.is_ok() || now == page, "{now}");
        written.map(|()| now).map_err(|failure| failure.to_string())
    }

    #[test]
    fn only_the_marked_parts_are_replaced_and_a_second_update_changes_nothing() {
        let report = report();
        let page =
            updated(&format!("one\n{HEADLINE}\nold\n{END}\ntwo\n{TABLE}\n{END}\nthree\n"), &report).unwrap();
        let [headline, table] = PARTS.map(|(_, view)| markdown::render(&view(&report).unwrap()));
        assert_eq!(
            page,
            format!("one\n{HEADLINE}\n\n{headline}\n{END}\ntwo\n{TABLE}\n\n{table}\n{END}\nthree\n")
        );
        assert_eq!(updated(&page, &report), Ok(page));
    }

    #[test]
    fn a_page_without_both_marks_is_refused() {
        for (page, why) in [
            ("text".to_owned(), "no part is marked"),
            (format!("{END}\n{TABLE}\ntext"), "does not end"),
            (format!("{HEADLINE}\ntext\n{TABLE}\n{END}"), "does not end"),
        ] {
            assert!(updated(&page, &report()).unwrap_err().contains(why), "{page}");
        }
    }

    #[test]
    fn an_interrupted_report_or_one_of_another_plan_changes_no_page() {
        for report in [Report { state: State::Interrupted, ..report() }, sample::whole()] {
            assert!(updated(&format!("{TABLE}\n{END}"), &report).unwrap_err().contains("not a complete one"));
        }
    }
}
