//! Makes the control characters in a report visible. A report may come from anywhere, and its texts go to terminals.

/// Rewrites JSON so that its strings have escapes such as `\u001b` as text. Newlines and tabs stay as they are.
pub(super) fn printable(json: &str) -> String {
    let is_hidden = |letter: char| letter.is_control() && !matches!(letter, '\n' | '\t');
    let mut rewritten = String::with_capacity(json.len());
    let mut letters = json.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => {
                if escaped_letter(letters.as_str()).is_some_and(is_hidden) {
                    rewritten.push('\\');
                }
                rewritten.push('\\');
                rewritten.extend(letters.next());
            }
            // JSON allows these control characters without an escape.
            '\u{7f}'..='\u{9f}' => rewritten += &format!(r"\\u{:04x}", u32::from(letter)),
            _ => rewritten.push(letter),
        }
    }
    rewritten
}

/// The letter for which an escape stands, if that may be a control character. `rest` follows the backslash.
fn escaped_letter(rest: &str) -> Option<char> {
    match rest.chars().next()? {
        'b' => Some('\u{8}'),
        'f' => Some('\u{c}'),
        'r' => Some('\r'),
        'u' => char::from_u32(u32::from_str_radix(rest.get(1..5)?, 16).ok()?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text_and_all_else_stays() {
        let read = |text: &str| -> String {
            serde_json::from_str(&printable(&(serde_json::to_string(text).unwrap() + "\r\n"))).unwrap()
        };
        assert_eq!(read("\u{1b}[2J\u{9b}\u{7f}\r\u{8}"), r"\u001b[2J\u009b\u007f\r\b");
        let harmless = "a\n\t\"µs\" C:\\run\\u001b";
        assert_eq!(read(harmless), harmless);
    }
}
