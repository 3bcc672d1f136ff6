//! Writes a document as text that fits the lines of a terminal.

use console::Term;
use quorate_command_line::wrap;

use super::document::{Block, Document, Table};

/// Characters per line if the width of the terminal is unknown.
pub const WIDTH: usize = 80;

/// Highest number of characters per line, even if the terminal is wider.
pub const WIDTH_MAX: usize = 120;

const NO_BREAK: &str = "\u{a0}";

/// The space between two columns.
const GAP: &str = "  ";

/// Characters per line of standard output.
pub fn width() -> usize {
    Term::stdout().size_checked().map_or(WIDTH, |(_, columns)| usize::from(columns).min(WIDTH_MAX))
}

/// Writes a document in lines of at most `width` characters. Lines are longer only if a word or a single column
/// is.
pub fn render(document: &Document, width: usize) -> String {
    let mut text = String::new();
    let mut follows_prose = false;
    for block in &document.0 {
        let lines = |items: &[String]| items.iter().map(|item| wrapped(item, width, 2)).collect();
        let written: String = match block {
            Block::Heading(title) => {
                wrapped(title, width, 0) + &"─".repeat(title.chars().count().min(width)) + "\n"
            }
            Block::Lead(prose) | Block::Text(prose) | Block::Note(prose) | Block::Legend(prose) => {
                wrapped(prose, width, 2)
            }
            Block::Warnings(items) | Block::List(items) => lines(items),
            Block::Table(table) => fit_table(table, width),
            Block::Terms(terms) => glossary(terms.iter().copied(), width),
            Block::Folded(title, inner) => wrapped(&format!("{title}:"), width, 2) + &render(inner, width),
            Block::Verbatim(lines) => lines.clone(),
            Block::Charts(_) => continue,
        };
        let is_prose = matches!(block, Block::Lead(_) | Block::Text(_) | Block::Note(_) | Block::Warnings(_));
        let continues_prose = is_prose || matches!(block, Block::Table(table) if table.caption.is_empty());
        let is_legend = matches!(block, Block::Legend(_));
        if !(text.is_empty() || is_legend || (continues_prose && follows_prose)) {
            text.push('\n');
        }
        text += &written;
        follows_prose = is_prose || is_legend;
    }
    text
}

/// The table without those of its last columns that do not fit the usual width.
pub(super) fn narrowed(table: &Table) -> Table {
    table.with_columns(&Vec::from_iter(1..fitting_columns(table, WIDTH)))
}

/// How many columns fit the width. The names and one column of figures always count.
fn fitting_columns(table: &Table, width: usize) -> usize {
    let widths = widths(table, 2);
    (2..=widths.len()).rfind(|count| line_width(&widths[..*count]) <= width).unwrap_or(2)
}

fn line_width(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + GAP.len() * (widths.len() - 1)
}

/// Draws a table. Columns that do not fit follow in another table.
fn fit_table(table: &Table, width: usize) -> String {
    let columns: Vec<_> = (1..table.header.len()).collect();
    let (left, right) = columns.split_at(fitting_columns(table, width) - 1);
    let text = draw_table(&table.with_columns(left), width);
    if right.is_empty() {
        return text;
    }
    text + "\n" + &fit_table(&Table { caption: String::new(), ..table.with_columns(right) }, width)
}

/// The width of each column: enough for its cells, and for its title in so many lines.
fn widths(table: &Table, title_lines: usize) -> Vec<usize> {
    let width = |(column, title): (usize, &String)| {
        let cells = table.lines().map(|line| line[column].as_str()).chain(title.split(' '));
        let least = cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        (least..)
            .find(|width| wrapped(title, *width, 0).lines().count() <= title_lines)
            .expect("some width is enough")
    };
    table.header.iter().enumerate().map(width).collect()
}

fn draw_table(table: &Table, width: usize) -> String {
    let widths = &widths(table, if line_width(&widths(table, 1)) <= width { 1 } else { 2 });
    let line = |cells: Vec<&str>| {
        let aligned = cells.iter().zip(widths).enumerate().map(|(column, (cell, &width))| match column {
            0 => format!("{cell:<width$}"),
            _ => format!("{cell:>width$}"),
        });
        aligned.collect::<Vec<_>>().join(GAP).trim_end().to_owned() + "\n"
    };
    let title = |title: &str| if title.is_empty() { String::new() } else { wrapped(title, width, 2) };
    let titles: Vec<_> =
        table.header.iter().zip(widths).map(|(title, width)| wrapped(title, *width, 0)).collect();
    let mut text = title(&table.caption);
    // All titles end in the line directly above the figures.
    for above in (0..titles.iter().map(|title| title.lines().count()).max().unwrap_or(0)).rev() {
        text += &line(titles.iter().map(|title| title.lines().nth_back(above).unwrap_or("")).collect());
    }
    for (section, lines) in &table.sections {
        text += &title(section);
        text.extend(lines.iter().map(|cells| line(cells.iter().map(String::as_str).collect())));
    }
    text
}

/// Like [`wrap::wrapped`], but no line ends between a number and its unit, or within "n = 2".
fn wrapped(text: &str, width: usize, indent: usize) -> String {
    let bound = [" µs", " ms", " s ", " %", " ×", " = "]
        .iter()
        .fold(text.to_owned(), |text, part| text.replace(part, &part.replace(' ', NO_BREAK)));
    let words: Vec<_> = bound.split_ascii_whitespace().collect();
    wrap::wrapped(&words.join(" "), width, indent).replace(NO_BREAK, " ")
}

/// A list of terms with their explanations beside them.
fn glossary<'a>(words: impl IntoIterator<Item = (&'a str, &'a str)>, width: usize) -> String {
    let words: Vec<_> = words.into_iter().collect();
    let indent = 2 + words.iter().map(|(word, _)| word.chars().count()).max().unwrap_or_default();
    let explained = words.iter().map(|(word, meaning)| {
        let meaning = wrapped(meaning, width.saturating_sub(indent), 0);
        format!("{word:<indent$}{}", meaning.trim_end().replace('\n', &format!("\n{:indent$}", ""))) + "\n"
    });
    explained.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_wrapped_at_words() {
        assert_eq!(wrapped("one two  three four", 9, 2), "one two\n  three\n  four\n");
        assert_eq!(wrapped("unbreakable it is", 5, 0), "unbreakable\nit is\n");
    }

    #[test]
    fn words_stand_beside_their_meaning() {
        let text = glossary([("n", "replicas that hold it"), ("lag", "time")], 16);
        assert_eq!(text, "n    replicas\n     that hold\n     it\nlag  time\n");
    }
}
