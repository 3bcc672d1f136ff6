//! Breaks text into lines. Widths count characters.

/// Wraps a text, and indents all lines but the first. Each line ends with a newline.
///
/// The first `indent` characters are a label, which stays in one piece with the next word. A line is longer than `width`
/// only if a word is, so a path or an address can still be copied.
pub fn wrapped(text: &str, width: usize, indent: usize) -> String {
    lines(text, width, indent, &[]).join(&format!("\n{:indent$}", "")) + "\n"
}

/// Returns the lines of [`wrapped`], without their indentation. If possible, a line ends at the space in the first of the
/// `preferred` gaps that it has, such as `", "`.
pub fn lines<'a>(text: &'a str, width: usize, indent: usize, preferred: &[&str]) -> Vec<&'a str> {
    let mut lines = Vec::new();
    let mut rest = text;
    let mut end = end_of_line(rest, indent, width, preferred);
    while let Some(at) = end {
        lines.push(rest[..at].trim_end_matches(' '));
        rest = rest[at..].trim_start_matches(' ');
        end = end_of_line(rest, 0, width.saturating_sub(indent), preferred);
    }
    if !rest.is_empty() || lines.is_empty() {
        lines.push(rest);
    }
    lines
}

/// The offset of the space at which the first line of a text ends; none if it takes the whole text.
fn end_of_line(text: &str, label: usize, width: usize, preferred: &[&str]) -> Option<usize> {
    let offset = |column| text.char_indices().nth(column).map(|(offset, _)| offset);
    let start = offset(label)?;
    let limit = offset(width)?.max(start);
    // The space after the last word may be beyond the width.
    let fitting = text.get(start..offset(width + 1).unwrap_or(text.len())).unwrap_or_default();
    let last_gap = |gap: &&str| Some(start + fitting.rfind(gap)? + gap.find(' ')?);
    let after_long_word = || Some(limit + text[limit..].find(' ')?);
    preferred.iter().chain(&[" "]).find_map(last_gap).or_else(after_long_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_end_at_words_and_keep_labels_and_long_words_whole() {
        assert_eq!(wrapped("one two three four", 7, 2), "one two\n  three\n  four\n");
        assert_eq!(wrapped("unbreakable it is ", 5, 0), "unbreakable\nit is\n");
        assert_eq!(wrapped("path:  /a/long/one here", 9, 7), "path:  /a/long/one\n       here\n");
        assert_eq!(wrapped("µµ µµ µµ", 5, 0), "µµ µµ\nµµ\n");
        assert_eq!(wrapped("", 0, 3), "\n");
    }

    #[test]
    fn a_preferred_gap_wins_over_a_later_space() {
        assert_eq!(lines("n = 2, lag 50 µs", 14, 0, &[", "]), ["n = 2,", "lag 50 µs"]);
    }
}
