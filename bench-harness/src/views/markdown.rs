//! Writes a document as a part of a page in GitHub's Markdown.

use std::fmt::{self, Write as _};

use super::document::{Block, Document, Table};

/// Writes a document, with a newline at the end.
pub fn render(document: &Document) -> String {
    let list = |items: &[String]| items.iter().map(|item| format!("- {}\n", Plain(item))).collect();
    let blocks = document.0.iter().filter_map(|block| {
        Some(match block {
            Block::Heading(title) => format!("### {}\n", Plain(title)),
            Block::Lead(text) | Block::Text(text) | Block::Note(text) | Block::Legend(text) => {
                format!("{}\n", Plain(text))
            }
            Block::Warnings(items) | Block::List(items) => list(items),
            Block::Table(contents) => table(contents),
            Block::Terms(terms) => {
                list(&terms.iter().map(|(word, meaning)| format!("{word}: {meaning}")).collect::<Vec<_>>())
            }
            Block::Folded(title, inner) => format!("#### {}\n\n{}", Plain(title), render(inner)),
            Block::Verbatim(text) => text.lines().map(|line| format!("    {line}\n")).collect(),
            Block::Charts(_) => return None,
        })
    });
    blocks.collect::<Vec<_>>().join("\n")
}

fn table(table: &Table) -> String {
    let cell = |cell: &String| format!("| {} ", Plain(cell));
    let line = |cells: &[String]| cells.iter().map(cell).collect::<String>() + "|\n";
    let others = table.header.len() - 1;
    let mut text =
        if table.caption.is_empty() { String::new() } else { format!("{}\n\n", Plain(&table.caption)) };
    text += &format!("{}| :-- {}|\n", line(&table.header), "| --: ".repeat(others));
    for (title, lines) in &table.sections {
        if !title.is_empty() {
            text += &format!("| **{}** {}|\n", Plain(title), "|  ".repeat(others));
        }
        text.extend(lines.iter().map(|cells| line(cells)));
    }
    text
}

/// Text whose special characters are escaped for Markdown when it is written.
struct Plain<'a>(&'a str);

impl fmt::Display for Plain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            match character {
                '\\' | '`' | '*' | '_' | '[' | ']' | '<' | '>' | '|' | '#' | '~' | '&' => {
                    write!(f, "\\{character}")?
                }
                '\n' | '\r' => f.write_char(' ')?,
                _ => f.write_char(character)?,
            }
        }
        Ok(())
    }
}
