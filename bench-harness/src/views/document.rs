//! A document: what people read, in a form that every format can write. All its texts are plain text.

use super::charts::Figure;
use crate::model::units::NOT_MEASURED;

/// Blocks of text, tables and charts.
#[derive(Default)]
pub struct Document(pub(super) Vec<Block>);

/// Sentences that belong together. They stay apart, as a page moves the first one into its title.
pub(super) type Paragraph = Vec<String>;

pub(super) enum Block {
    Heading(String),
    /// What a reader must know before any result.
    Warnings(Vec<String>),
    /// The most important sentence.
    Lead(String),
    Text(String),
    /// Text that is less important.
    Note(String),
    /// Explains a mark in the table before it.
    Legend(String),
    List(Vec<String>),
    Table(Table),
    /// Words with their meanings.
    Terms(Vec<(&'static str, &'static str)>),
    /// Charts with their captions. Only the HTML page shows them.
    Charts(Vec<Figure>),
    /// A part that a page shows only on request, with its title.
    Folded(String, Document),
    /// Text that keeps its lines.
    Verbatim(String),
}

/// A table. The first cell of each line names the line, and the others are figures.
pub(super) struct Table {
    pub(super) caption: String,
    pub(super) header: Vec<String>,
    /// The lines, in sections whose titles may be empty.
    pub(super) sections: Vec<(String, Vec<Vec<String>>)>,
}

impl Document {
    /// Adds a block, unless it is empty.
    pub(super) fn add(&mut self, block: Block) {
        match &block {
            Block::Warnings(items) | Block::List(items) if items.is_empty() => {}
            Block::Charts(figures) if figures.is_empty() => {}
            Block::Folded(_, inner) if inner.0.is_empty() => {}
            Block::Lead(text) if text.is_empty() => {}
            Block::Table(table) if table.lines().next().is_none() || table.header.len() < 2 => {}
            _ => self.0.push(block),
        }
    }

    pub(super) fn text(&mut self, text: impl Into<String>) {
        self.add(Block::Text(text.into()));
    }

    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.add(Block::Note(text.into()));
    }

    pub(super) fn list(&mut self, items: impl IntoIterator<Item = String>) {
        self.add(Block::List(items.into_iter().collect()));
    }

    /// Adds a folded part with what `write` adds. The title replaces the heading with which the part begins.
    pub(super) fn fold(&mut self, title: &str, write: impl FnOnce(&mut Self)) {
        let mut part = Self::default();
        write(&mut part);
        if let Some(Block::Heading(_)) = part.0.first() {
            part.0.remove(0);
        }
        self.add(Block::Folded(title.to_owned(), part));
    }

    /// Adds a table without sections.
    pub(super) fn table<const N: usize>(
        &mut self,
        caption: &str,
        header: [&str; N],
        lines: impl IntoIterator<Item = [String; N]>,
    ) {
        self.sections(caption, &header, vec![(String::new(), lines.into_iter().map(Vec::from).collect())]);
    }

    /// Adds a table. Columns in which nothing was measured are left out.
    pub(super) fn sections(
        &mut self,
        caption: &str,
        header: &[&str],
        sections: Vec<(String, Vec<Vec<String>>)>,
    ) {
        let header = header.iter().map(|title| (*title).to_owned()).collect();
        let table = Table { caption: caption.to_owned(), header, sections };
        let is_measured = |column: &usize| table.lines().any(|line| line[*column] != NOT_MEASURED);
        let columns: Vec<_> = (1..table.header.len()).filter(is_measured).collect();
        self.add(Block::Table(table.with_columns(&columns)));
    }
}

impl Table {
    pub(super) fn lines(&self) -> impl Iterator<Item = &Vec<String>> {
        self.sections.iter().flat_map(|(_, lines)| lines)
    }

    /// Returns a copy of the table with only its first column and the given `columns`.
    pub(super) fn with_columns(&self, columns: &[usize]) -> Self {
        let kept =
            |line: &Vec<String>| [0].iter().chain(columns).map(|column| line[*column].clone()).collect();
        let sections =
            self.sections.iter().map(|(title, lines)| (title.clone(), lines.iter().map(kept).collect()));
        Self { caption: self.caption.clone(), header: kept(&self.header), sections: sections.collect() }
    }
}
