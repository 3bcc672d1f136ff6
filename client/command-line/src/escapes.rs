//! Writes keys and values as text, and reads them, without changing a byte.

use std::io::{self, Write};

/// The byte-order mark. At the start of a file, it shows the encoding. Anywhere else, it is an invisible
/// character of the text.
pub const MARK: char = '\u{FEFF}';

/// Writes the line of an export.
pub fn write_line(
    out: &mut impl Write,
    key: &[u8],
    value: &[u8],
    expires_at_ms: Option<u64>,
    kind: u8,
) -> io::Result<()> {
    write!(out, "{}\t{}", escaped(key), escaped(value))?;
    if let Some(time) = expires_at_ms {
        write!(out, "\texpires_at_ms={time}")?;
    }
    if kind == 0 { writeln!(out) } else { writeln!(out, "\tkind={kind}") }
}

/// Escapes control characters, backslashes, byte-order marks and bytes that are not UTF-8 as `\t`, `\n`, `\\`
/// or `\xNN`. All other text stays as it is.
#[inline]
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\t' | '\n' | '\r' | '\\' => text.extend(c.escape_default()),
                c if c.is_control() || c == MARK => {
                    let mut buffer = [0; 4];
                    c.encode_utf8(&mut buffer).bytes().for_each(|byte| text += &format!("\\x{byte:02x}"));
                }
                c => text.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| text += &format!("\\x{byte:02x}"));
    }
    text
}

/// Whether a character is an accent or vowel sign that is drawn on the letter before it, as in Hindi and Thai.
fn is_combining_mark(character: char) -> bool {
    let is_joiner = matches!(character, '\u{200c}' | '\u{200d}');
    character.escape_debug().len() > 1 && unicode_ident::is_xid_continue(character) && !is_joiner
}

/// Like [`str::escape_debug`], but words with combining marks stay readable.
pub fn with_invisible_escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match is_combining_mark(character) && !shown.is_empty() {
            true => shown.push(character),
            false => shown.extend(character.escape_debug()),
        }
    }
    shown
}

/// Decodes a text with a function like [`escape`].
pub fn unescaped(
    mut text: &[u8],
    escape: impl Fn(&[u8], &mut Vec<u8>) -> Option<usize>,
) -> Result<Vec<u8>, String> {
    let wrong = r"a backslash is not followed by t, n, r, \ or xNN: write a backslash itself as \\";
    let mut bytes = Vec::with_capacity(text.len());
    while let Some(backslash) = text.iter().position(|byte| *byte == b'\\') {
        bytes.extend_from_slice(&text[..backslash]);
        let length = escape(&text[backslash + 1..], &mut bytes).ok_or(wrong)?;
        text = &text[backslash + 1 + length..];
    }
    bytes.extend_from_slice(text);
    Ok(bytes)
}

/// Decodes an escape of [`escaped`], given without its backslash, into `bytes`. Returns the length of the escape.
pub fn escape(after: &[u8], bytes: &mut Vec<u8>) -> Option<usize> {
    let (byte, length) = match after {
        [b't', ..] => (b'\t', 1),
        [b'n', ..] => (b'\n', 1),
        [b'r', ..] => (b'\r', 1),
        [b'\\', ..] => (b'\\', 1),
        [b'x', high, low, ..] => (byte_from_hex(&[*high, *low])?, 3),
        _ => return None,
    };
    bytes.push(byte);
    Some(length)
}

/// Reads two hexadecimal digits.
#[inline]
pub fn byte_from_hex(digits: &[u8]) -> Option<u8> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    match digits {
        [high, low] => u8::try_from(digit(*high)? << 4 | digit(*low)?).ok(),
        _ => None,
    }
}

/// Decodes an argument. This also takes the escapes of Rust, with which `quorate-server dump` and the errors of tables show keys.
pub fn decoded(text: &[u8]) -> Result<Vec<u8>, String> {
    unescaped(text, |after, bytes| {
        let (character, length) = match after {
            [b'0', ..] => ('\0', 1),
            [quote @ (b'"' | b'\''), ..] => (char::from(*quote), 1),
            [b'u', b'{', rest @ ..] => {
                let digits = rest.iter().position(|byte| *byte == b'}')?;
                let number = u32::from_str_radix(str::from_utf8(&rest[..digits]).ok()?, 16).ok()?;
                (char::from_u32(number)?, digits + 3)
            }
            _ => return escape(after, bytes),
        };
        bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
        Some(length)
    })
}
