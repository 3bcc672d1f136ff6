//! Warns about lines that `quorate import` writes unchanged, but that the user may have meant differently.
//!
//! Spreadsheets put quotes around some cells, tables have a title, and a path on Windows may look like an
//! escaped tab. All of these may also belong to the data, and only the user knows that. So no line is changed
//! or refused, and the user is told once of each kind.

use super::lines::Pair;

/// Titles are looked for in this many lines at the start of the input.
const TITLE_LINES_MAX: usize = 5;

/// A reason to suspect that a line does not say what the user meant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Doubt {
    Quotes,
    CellQuotes,
    Path,
    Spaces,
    Title,
    SwappedColumns,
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
            Self::SwappedColumns => "names the value before the key: the first column is written as the key",
        }
    }
}

/// Finds lines of an import that are valid, but probably not what the user means, such as a line of column
/// titles. The lines must be given in their order.
#[derive(Default, Debug)]
pub(super) struct Doubts {
    /// The kinds of remarks that the user has already got. Each comes only once.
    told: Vec<Doubt>,
    /// The number of lines so far, not counting empty ones.
    lines: usize,
    /// The number of the first line, as long as no line has had a value. It may then be a title.
    title: Option<u64>,
}

impl Doubts {
    /// Returns remarks on a line. Sometimes only a later line shows that the first one is a title. Its
    /// remarks then include one on the first line.
    pub(super) fn remarks(&mut self, number: u64, pair: &Pair) -> Vec<String> {
        let titles = self.find_titles(number, pair);
        let own = doubt(pair).map(|doubt| (number, doubt));
        let mut remarks = Vec::new();
        for (number, doubt) in titles.into_iter().flatten().chain(own) {
            if !self.told.contains(&doubt) {
                self.told.push(doubt);
                remarks.push(format!("line {number} {}", doubt.text()));
            }
        }
        remarks
    }

    /// Returns the earlier title that this line reveals, and this line if it names the columns.
    fn find_titles(&mut self, number: u64, pair: &Pair) -> [Option<(u64, Doubt)>; 2] {
        self.lines += 1;
        // If none of the first lines has a value, the file probably has only keys, and no title.
        if self.lines > TITLE_LINES_MAX {
            return [None, None];
        }
        if self.lines == 1 && pair.value.is_empty() {
            self.title = Some(number);
        }
        let title = self.title.take_if(|_| !pair.value.is_empty());
        [title.map(|title| (title, Doubt::Title)), column_heading_doubt(pair).map(|doubt| (number, doubt))]
    }
}

/// Recognises a line that names the two columns, such as "Key" and "Value", or "# keys" and "values".
fn column_heading_doubt(Pair { key, value, .. }: &Pair) -> Option<Doubt> {
    let word = |cell: &[u8]| {
        let cell = String::from_utf8_lossy(cell).to_ascii_lowercase();
        cell.trim_matches(|character: char| !character.is_alphanumeric()).trim_end_matches('s').to_owned()
    };
    match (word(key).as_str(), word(value).as_str()) {
        ("key" | "name", "value") => Some(Doubt::Title),
        ("value", "key" | "name") => Some(Doubt::SwappedColumns),
        _ => None,
    }
}

fn doubt(Pair { key, value, .. }: &Pair) -> Option<Doubt> {
    let is_quoted = |text: &[u8]| matches!(text, [b'"', .., b'"']);
    if is_quoted(key) && is_quoted(value) {
        return Some(Doubt::Quotes);
    }
    if has_spreadsheet_quotes(key) || has_spreadsheet_quotes(value) {
        return Some(Doubt::CellQuotes);
    }
    if is_escaped_path(key) || is_escaped_path(value) {
        return Some(Doubt::Path);
    }
    let key = str::from_utf8(key).ok()?;
    (key.starts_with(is_space) || key.ends_with(is_space)).then_some(Doubt::Spaces)
}

/// Whether a character is a space, also one without a break or without a width, as web pages have them.
fn is_space(character: char) -> bool {
    character.is_whitespace() && !character.is_control() || character == '\u{200B}'
}

/// Whether a text looks like a path of Windows in which a backslash was taken for an escape. Such a path
/// begins with a drive letter, or with the backslash before the name of a server.
fn is_escaped_path(text: &[u8]) -> bool {
    let is_escaped = |byte: &u8| b"\t\n\r".contains(byte);
    match text {
        [b'A'..=b'Z' | b'a'..=b'z', b':', next, ..] => is_escaped(next),
        [b'\\', rest @ ..] => rest.iter().any(is_escaped),
        _ => false,
    }
}

/// Whether a text has quotes as spreadsheets write them: around a cell with a comma, a semicolon, a quote or a
/// line end. A quote within the cell is doubled. After a line end, the cell continues on the next line, so
/// this line lacks one of the quotes.
fn has_spreadsheet_quotes(text: &[u8]) -> bool {
    let [b'"', rest @ ..] = text else { return false };
    let quotes = rest.iter().filter(|byte| **byte == b'"').count();
    match rest {
        [inner @ .., b'"'] if quotes % 2 == 1 => {
            inner.iter().any(|byte| b",;".contains(byte)) || inner.windows(2).any(|two| two == b"\"\"")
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
        let pairs = lines.iter().map(|(key, value)| Pair {
            key: (*key).into(),
            value: (*value).into(),
            attributes: Default::default(),
        });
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
            (("C:\temp", "1"), ("b", "2"), "has a tab or a line end in what looks like a path"),
            (("a", "\"one; two\""), ("b", "2"), "has quotes as a spreadsheet adds them"),
            (("a ", "1"), (" b", "2"), "has a space before or after its key"),
            (("a\u{A0}", "1"), ("b", "2"), "has a space before or after its key"),
            (("\u{200B}a", "1"), ("b", "2"), "has a space before or after its key"),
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
        assert_eq!(remarks(&[("# keys", "values:"), ("a", "1")]), title);
        assert_eq!(remarks(&[("Report", ""), ("March", ""), ("key", "value"), ("a", "1")]), title);
        let second = remarks(&[("Export", "2024-02-01"), ("key", "value"), ("a", "1")]);
        assert_eq!(second, [title[0].replace("line 1", "line 2")]);
    }

    #[test]
    fn columns_in_the_wrong_order_are_remarked_on() {
        let swapped = ["line 1 names the value before the key: the first column is written as the key"];
        assert_eq!(remarks(&[("value", "key"), ("1", "a")]), swapped);
    }

    #[test]
    fn only_the_first_lines_can_be_titles() {
        for value in ["", "1"] {
            let mut lines = vec![("a", value); TITLE_LINES_MAX];
            lines.push(("key", "value"));
            assert_eq!(remarks(&lines), [""; 0]);
        }
    }

    #[test]
    fn ordinary_lines_are_written_without_a_remark() {
        for lines in [
            [("a", ""), ("b", ""), ("c", "")],
            [("a", "1"), ("b", ""), ("key", "2")],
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
