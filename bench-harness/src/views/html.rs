//! Writes a document as one HTML page without external scripts, fonts or pictures. It is readable on a phone,
//! in print, and in light and dark mode.

use std::fmt::{self, Display, Write as _};

use super::charts::Figure;
use super::document::{Block, Document, Table};

const STYLE: &str = include_str!("page.css");

/// The colours and the style of charts, which a chart needs also without a page.
const CHART_STYLE: &str = include_str!("charts/style.css");

/// A table with at least this many columns is wider than a phone.
const WIDE_COLUMNS: usize = 6;

/// A table with at most this many lines is kept on one page in print.
const SHORT_LINES: usize = 20;

/// Text that is escaped for HTML when it is written. It can be the content of an element or a quoted
/// attribute.
pub(super) struct Escaped<T>(pub(super) T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.to_string().chars() {
            match character {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&quot;")?,
                '\'' => f.write_str("&#39;")?,
                _ => f.write_char(character)?,
            }
        }
        Ok(())
    }
}

/// Keeps numbers and their units on one line by means of non-breaking spaces.
fn with_non_breaking_spaces(text: &str) -> String {
    let text = [" µs", " ms", " %", " →", " ±", "± "]
        .iter()
        .fold(text.to_owned(), |text, unit| text.replace(unit, &unit.replacen(' ', "\u{a0}", 1)));
    let mut joined = String::with_capacity(text.len());
    for (position, word) in text.split(' ').enumerate() {
        let is_seconds = word.strip_prefix('s').is_some_and(|rest| !rest.starts_with(char::is_alphanumeric));
        if position > 0 {
            joined.push(if is_seconds { '\u{a0}' } else { ' ' });
        }
        joined += word;
    }
    joined
}

/// Writes a document as a page.
pub(super) fn render(title: &str, document: &Document) -> String {
    let title = Escaped(with_non_breaking_spaces(title));
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n<title>{title}</title>\n\
         <style>\n{CHART_STYLE}{STYLE}</style>\n</head>\n<body>\n<main>\n<h1>{title}</h1>\n{}</main>\n</body>\n</html>\n",
        blocks(document)
    )
}

/// Turns a chart into a file that needs no page.
pub(super) fn svg_file(svg: &str) -> String {
    let styled = format!("<style>\n{CHART_STYLE}svg:root {{ background: var(--paper); }}\n</style>\n<title");
    svg.replacen("<svg ", "<svg xmlns=\"http://www.w3.org/2000/svg\" ", 1).replacen("<title", &styled, 1)
        + "\n"
}

fn blocks(document: &Document) -> String {
    let prose = |text: &str| Escaped(with_non_breaking_spaces(text));
    let list = |class: &str, items: &[String]| {
        let items: String = items.iter().map(|item| format!("<li>{}</li>\n", prose(item))).collect();
        format!("<ul class=\"{class}\">\n{items}</ul>\n")
    };
    let block = |block: &Block| match block {
        Block::Heading(title) => format!("<h2>{}</h2>\n", Escaped(title)),
        Block::Warnings(items) => list("warnings", items),
        Block::Lead(text) => format!("<p class=\"lead\">{}</p>\n", prose(text)),
        Block::Text(text) => format!("<p>{}</p>\n", prose(text)),
        Block::Note(text) | Block::Legend(text) => format!("<p class=\"note\">{}</p>\n", prose(text)),
        Block::List(items) => list("findings", items),
        Block::Table(contents) => table(contents),
        Block::Terms(terms) => {
            let term =
                |(word, meaning): &_| format!("<dt>{}</dt><dd>{}</dd>\n", Escaped(word), Escaped(meaning));
            format!("<dl>\n{}</dl>\n", terms.iter().map(term).collect::<String>())
        }
        Block::Charts(figures) => {
            format!("<div class=\"figures\">\n{}</div>\n", figures.iter().map(figure).collect::<String>())
        }
        Block::Folded(title, inner) => {
            format!("<details>\n<summary>{}</summary>\n{}</details>\n", Escaped(title), blocks(inner))
        }
        Block::Verbatim(text) => format!("<pre>{}</pre>\n", Escaped(text)),
    };
    document.0.iter().map(block).collect()
}

fn figure(Figure { title, svg, caption }: &Figure) -> String {
    let (title, caption) = (Escaped(title), Escaped(caption));
    format!("<figure>\n<h3>{title}</h3>\n{svg}<figcaption>{caption}</figcaption>\n</figure>\n")
}

/// If the table is wider than the page, only the table scrolls sideways.
fn table(table: &Table) -> String {
    let columns = table.header.len();
    let heads: String =
        table.header.iter().map(|name| format!("<th scope=\"col\">{}</th>", Escaped(name))).collect();
    let wide = if columns >= WIDE_COLUMNS { " wide" } else { "" };
    let short = if table.lines().count() <= SHORT_LINES { " short" } else { "" };
    let mut html = format!(
        "<div class=\"scroll{wide}{short}\" tabindex=\"0\"><table><caption><span>{}</span></caption>\n\
         <thead><tr>{heads}</tr></thead>\n",
        Escaped(&table.caption)
    );
    for (title, lines) in &table.sections {
        html += "<tbody>\n";
        if !title.is_empty() {
            html +=
                &format!("<tr><th colspan=\"{columns}\" scope=\"rowgroup\">{}</th></tr>\n", Escaped(title));
        }
        for line in lines {
            let cell = |text: &String| format!("<td>{}</td>", Escaped(with_non_breaking_spaces(text)));
            let cells: String = line[1..].iter().map(cell).collect();
            html += &format!("<tr><th scope=\"row\">{}</th>{cells}</tr>\n", Escaped(&line[0]));
        }
        html += "</tbody>\n";
    }
    html + "</table></div>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_breaks_between_words_but_not_before_a_unit() {
        let mut document = Document::default();
        document.table(
            "",
            ["", "a", "b"],
            [["n = 2", "1.20 s, then 2.10 ms", "writes stop for 3 s"].map(str::to_owned)],
        );
        let html = blocks(&document).replace('\u{a0}', "~");
        assert!(html.contains("<td>1.20~s, then 2.10~ms</td><td>writes stop for 3~s</td>"), "{html}");
    }
}
