//! Warns about lines that `quorate import` writes unchanged, but that the user may have meant differently.
//!
//! Spreadsheets put quotes around some cells, tables have a title, and a path on Windows may look like an
//! escaped tab. All of these may also belong to the data, and only the user knows that. So no line is changed
//! or refused, and the user is told once of each kind.

use super::lines::Pair;

/// A reason to suspect that a line does not say what the user meant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Doubt {
    Quotes,
    CellQuotes,
    Path,
    Spaces,
    Title,
}

impl Doubt {
    /// Returns the remark for the user, which follows the number of the line.
    fn text(self) -> &'static str {
        match self {
            Self::Quotes => "has quotes around its key and value: both are written with them",
            Self::CellQuotes => "has quotes as a spreadsheet adds them: they are written, too",
            Self::Path => r"has a tab or a line end in what looks like a path: write a backslash as \\",
            Self::Spaces => "has a space before or after its key: the key is written with it",
            Self::Title => "looks like the title of a table: it is written like all others",
        }
    }
}

/// Finds lines of an import that are valid, but probably not what the user means, such as a line of column
/// titles. The lines must be given in their order.
#[derive(Default, Debug)]
pub(super) struct Doubts {
    /// The kinds of remarks that the user has already got. Each comes only once.
    told: Vec<Doubt>,
    has_begun: bool,
    /// The number of the first line of the input if that line has no value, because it may then be a title.
    /// `None` once the second line was seen.
    title: Option<u64>,
}

impl Doubts {
    /// Returns remarks on a line. Sometimes only the second line shows that the first one is a title. Its
    /// remarks then include one on the first line.
    pub(super) fn remarks(&mut self, number: u64, pair: &Pair) -> Vec<String> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let title = std::mem::replace(&mut self.title, (is_first && pair.value.is_empty()).then_some(number));
        // If the second line has no value either, the file probably has only keys, and no title.
        let title =
            title.filter(|_| !pair.value.is_empty()).or((is_first && is_heading(pair)).then_some(number));
        let title = title.map(|title| (title, Doubt::Title));
        let own = doubt(pair).map(|doubt| (number, doubt));
        let mut remarks = Vec::new();
        for (number, doubt) in title.into_iter().chain(own) {
            if !self.told.contains(&doubt) {
                self.told.push(doubt);
                remarks.push(format!("line {number} {}", doubt.text()));
            }
        }
        remarks
    }
}

fn is_heading(Pair { key, value }: &Pair) -> bool {
    key.eq_ignore_ascii_case(b"key") && value.eq_ignore_ascii_case(b"value")
}

fn doubt(Pair { key, value }: &Pair) -> Option<Doubt> {
    let is_quoted = |text: &[u8]| matches!(text, [b'"', .., b'"']);
    if is_quoted(key) && is_quoted(value) {
        return Some(Doubt::Quotes);
    }
    if is_cell(key) || is_cell(value) {
        return Some(Doubt::CellQuotes);
    }
    if is_escaped_path(value) {
        return Some(Doubt::Path);
    }
    (key.starts_with(b" ") || key.ends_with(b" ")).then_some(Doubt::Spaces)
}

/// Whether a value looks like a path of Windows in which a backslash was taken for an escape. Such a path
/// begins with a drive letter, or with the backslash before the name of a server.
fn is_escaped_path(value: &[u8]) -> bool {
    let is_escaped = |byte: &u8| b"\t\n\r".contains(byte);
    match value {
        [b'A'..=b'Z' | b'a'..=b'z', b':', next, ..] => is_escaped(next),
        [b'\\', rest @ ..] => rest.iter().any(is_escaped),
        _ => false,
    }
}

/// Whether a text has quotes as spreadsheets write them: around a cell with a comma, a quote or a line end. A
/// quote within the cell is doubled. After a line end, the cell continues on the next line, so this line lacks
/// one of the quotes.
fn is_cell(text: &[u8]) -> bool {
    let [b'"', rest @ ..] = text else { return false };
    let quotes = rest.iter().filter(|byte| **byte == b'"').count();
    match rest {
        [inner @ .., b'"'] if quotes % 2 == 1 => {
            inner.contains(&b',') || inner.windows(2).any(|two| two == b"\"\"")
        }
        _ => quotes % 2 == 0,
    }
}

/// Finds spreadsheet cells that contain a line break. Such a cell begins with a quote that its line does not
/// close, and goes on in lines without a tab. The lines must be given in their order.
#[derive(Default, Debug)]
pub(super) struct Cells {
    /// The line in which the open cell begins, and whether that line is written.
    open: Option<(u64, bool)>,
}

impl Cells {
    /// If a line is invalid because a cell has a line break, returns the number of the line in which the cell
    /// begins, and the reason for the user.
    pub(super) fn broken(&mut self, number: u64, line: &[u8], is_valid: bool) -> Option<(u64, String)> {
        let has_odd_quotes = |text: &[u8]| text.iter().filter(|byte| **byte == b'"').count() % 2 == 1;
        let last = line.rsplit(|byte| *byte == b'\t').next().unwrap_or(line);
        let has_tab = last.len() < line.len();
        if has_tab || self.open.is_none() {
            self.open = (last.starts_with(b"\"") && has_odd_quotes(last)).then_some((number, is_valid));
        }
        let (first, is_written) = self.open.filter(|_| !has_tab)?;
        if first < number && has_odd_quotes(line) {
            self.open = None;
        }
        let cut = match is_written {
            true => format!(", so the value of line {first} was cut at the break"),
            false => String::new(),
        };
        let reason = format!(
            "a spreadsheet cell with a line break seems to begin in line {first}{cut}: write the cell on one \
             line, without its quotes and with \\n for the break, or use --format json"
        );
        Some((first, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remarks(lines: &[(&str, &str)]) -> Vec<String> {
        let mut doubts = Doubts::default();
        let pairs = lines.iter().map(|(key, value)| Pair { key: (*key).into(), value: (*value).into() });
        (1..).zip(pairs).flat_map(|(number, pair)| doubts.remarks(number, &pair)).collect()
    }

    #[test]
    fn what_a_spreadsheet_may_have_added_is_remarked_on_once() {
        for (first, second, expected) in [
            (("\"a\"", "\"1\""), ("\"b\"", "\"2\""), "has quotes around its key and value"),
            (("a", "\"one, two\""), ("b", "\"three, four\""), "has quotes as a spreadsheet adds them"),
            (("a", "\"say \"\"ja\"\"\""), ("b", "2"), "has quotes as a spreadsheet adds them"),
            (("a", "\"a cell that goes on"), ("b", "2"), "has quotes as a spreadsheet adds them"),
            (("\"a,b\"", "1"), ("b", "2"), "has quotes as a spreadsheet adds them"),
            (("a", "C:\temp"), ("b", "D:\new"), "has a tab or a line end in what looks like a path"),
            (("a", "\\server\tmp"), ("b", "2"), "has a tab or a line end in what looks like a path"),
            (("a ", "1"), (" b", "2"), "has a space before or after its key"),
        ] {
            let remarks = remarks(&[("first", "1"), first, second]);
            assert!(
                remarks.len() == 1 && remarks[0].starts_with(&format!("line 2 {expected}")),
                "{remarks:?}"
            );
        }
    }

    #[test]
    fn a_title_above_the_keys_is_remarked_on() {
        let title = ["line 1 looks like the title of a table: it is written like all others"];
        assert_eq!(remarks(&[("My keys", ""), ("a", "1"), ("b", "")]), title);
        assert_eq!(remarks(&[("Key", "Value"), ("a", "1")]), title);
    }

    #[test]
    fn ordinary_lines_are_written_without_a_remark() {
        for lines in [
            [("a", ""), ("b", ""), ("c", "1")],
            [("a", "1"), ("b", ""), ("key", "value")],
            [("a", "\"json\""), ("b", "\"\""), ("c", r#""say \"ja\"""#)],
            [("a", "say \"ja\", or \"nein\""), ("b", "C:\\temp"), ("c", "one\ttwo\n")],
        ] {
            assert_eq!(remarks(&lines), [""; 0], "{lines:?}");
        }
    }

    /// Returns each broken line with the line in which its cell begins, and whether a value was cut.
    fn broken(text: &str) -> Vec<(u64, u64, bool)> {
        let mut cells = Cells::default();
        let broken = |(number, line): (u64, &str)| {
            let is_valid = line.matches('\t').count() == 1;
            let (first, reason) = cells.broken(number, line.as_bytes(), is_valid)?;
            Some((number, first, reason.contains("was cut")))
        };
        (1..).zip(text.lines()).filter_map(broken).collect()
    }

    #[test]
    fn a_cell_with_line_breaks_is_traced_to_its_first_line() {
        assert_eq!(broken("a\t1\nb\t\"x\ny\nz\"\nno tab"), [(3, 2, true), (4, 2, true)]);
        assert_eq!(broken("a\t1\t\"x\ny\""), [(2, 1, false)], "its first line is skipped");
        assert_eq!(broken("\"a\nb\"\t1"), [(1, 1, false)], "it is a key");
        assert_eq!(broken("a\t\"x\"\nno tab\nb\t\"x\nc\t1\nno tab"), []);
    }
}
