//! Reads text files in common encodings, and with any line ends.
//!
//! Editors, spreadsheets and shells save the same text in different ways: with or without a byte-order mark,
//! as UTF-8 or UTF-16, and with line ends of Unix, Windows or old Macs. All of these are converted to UTF-8
//! with `\n` after each line. Text in other encodings is refused, because its letters could only be guessed.
//!
//! [`read`] is for whole files, and [`Decoder`] for text that arrives in pieces.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Why a text cannot be read. The message is one line, and says what to change.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file cannot be opened or read.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file is longer than the caller allows.
    #[error("the file is too long: it may have at most {bytes_max} bytes")]
    TooLong {
        /// The allowed length.
        bytes_max: u64,
    },
    /// The text is UTF-32.
    #[error("the text is saved as UTF-32: save it as UTF-8")]
    Utf32,
    /// The text is UTF-16 with an invalid character.
    #[error("the text is saved as UTF-16, and damaged at line {line}: save it as UTF-8")]
    Utf16 {
        /// The number of the line, counted from 1.
        line: u64,
    },
    /// A part of the text is UTF-16, and another part is not. Shells make such files when they append text.
    #[error("line {line}: the text changes between UTF-16 and another encoding: save all of it as UTF-8")]
    Mixed {
        /// The number of the line, counted from 1.
        line: u64,
    },
    /// The text is neither UTF-8 nor UTF-16.
    #[error("line {line}: {error}")]
    NotUtf8 {
        /// The number of the line, counted from 1.
        line: u64,
        /// The invalid byte.
        error: NotUtf8,
    },
}

/// A byte that is invalid in UTF-8. Files in old encodings, such as the code pages of Windows, contain such
/// bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("byte {column} is 0x{byte:02X}, which is not UTF-8: save the text as UTF-8")]
pub struct NotUtf8 {
    /// The position of the byte in its line, counted from 1.
    pub column: usize,
    /// The byte.
    pub byte: u8,
}

/// Reads a whole text file of at most `bytes_max` bytes.
///
/// # Errors
///
/// Fails if the file cannot be read, is too long, or is neither UTF-8 nor UTF-16.
pub fn read(path: &Path, bytes_max: u64) -> Result<String, TextError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(TextError::TooLong { bytes_max });
    }
    decode(&bytes)
}

/// Decodes the bytes of a whole file.
///
/// # Errors
///
/// Fails if the bytes are neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let mut decoder = Decoder::default();
    let mut text = Vec::with_capacity(bytes.len());
    decoder.decode(bytes, &mut text)?;
    decoder.finish(&mut text)?;
    let line_at =
        |text: &[u8], at: usize| 1 + text[..at].iter().filter(|byte| **byte == b'\n').count() as u64;
    // In UTF-16, a zero byte follows each ASCII character. Other text has no zero bytes.
    if let Some(at) = text.windows(3).position(|three| matches!(three, [0, 1..=0x7F, 0])) {
        return Err(TextError::Mixed { line: line_at(&text, at) });
    }
    String::from_utf8(text).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let (valid, rest) = error.as_bytes().split_at(at);
        let line_start = valid.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let line = line_at(valid, at);
        TextError::NotUtf8 { line, error: NotUtf8 { column: at - line_start + 1, byte: rest[0] } }
    })
}

/// Returns the bytes of a line as text.
///
/// # Errors
///
/// Fails with the first byte that is not UTF-8.
pub fn utf8(line: &[u8]) -> Result<&str, NotUtf8> {
    std::str::from_utf8(line).map_err(|error| {
        let at = error.valid_up_to();
        NotUtf8 { column: at + 1, byte: line[at] }
    })
}

/// Searches a line of TOML or JSON for a character that is allowed only within quotes, but stands outside
/// them. Describes the first such character; `None` if there is none.
///
/// Editors and web pages put in such characters: no-break spaces, curly quotes, or marks without a width. A
/// parser refuses the line, but most screens do not show the cause. Letters and digits are ignored, because
/// users can see them.
pub fn stray(line: &str) -> Option<String> {
    let mut characters = (1_usize..).zip(line.chars());
    let mut quote = None;
    while let Some((column, character)) = characters.next() {
        match quote {
            // The next character is escaped, and ends no quote.
            Some('"') if character == '\\' => _ = characters.next(),
            Some(open) if character == open => quote = None,
            Some(_) => {}
            None if matches!(character, '"' | '\'') => quote = Some(character),
            // A comment begins here, and may contain any character.
            None if character == '#' => return None,
            None if character.is_alphanumeric() || matches!(character, ' '..='~' | '\t') => {}
            None => {
                return Some(format!(
                    "character {column} is {character:?}, which is not allowed outside quotes"
                ));
            }
        }
    }
    None
}

/// Converts the bytes of a file to UTF-8, piece by piece.
///
/// UTF-16 is converted. All other bytes stay as they are, except that line ends become `\n`, and a byte-order
/// mark is removed. So the result may not be valid UTF-8: check its lines with [`utf8`].
#[derive(Debug, Default)]
pub struct Decoder {
    encoding: Option<Encoding>,
    /// Bytes that cannot be decoded yet: the first part of a byte-order mark or of a character.
    waiting: Vec<u8>,
    /// The first half of a UTF-16 character that has two halves (a surrogate pair).
    high_surrogate: Option<u16>,
    /// The last two units of a UTF-16 text so far.
    last_units: [u16; 2],
    was_return: bool,
    keeps_line_ends: bool,
    lines: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Encoding {
    Utf8,
    Utf16LittleEndian,
    Utf16BigEndian,
}

/// The number of bytes that are needed to recognise the encoding.
const MARK_BYTES: usize = 4;

/// The bytes of `\r\n`, read as UTF-16. Unicode has no such character.
const NARROW_LINE_END: char = '\u{0A0D}';

/// The full stops of Indian scripts. In UTF-16, their bytes look like a letter and a tab.
const DANDAS: [u16; 2] = [0x0964, 0x0965];

impl Decoder {
    /// Creates a decoder that does not change line ends. Its caller decides what ends a line.
    pub fn keeping_line_ends() -> Self {
        Self { keeps_line_ends: true, ..Self::default() }
    }

    /// Decodes the next bytes of a file, and appends the text to `text`.
    ///
    /// # Errors
    ///
    /// Fails if the file is UTF-32, invalid UTF-16, or a mix of encodings. The decoder cannot be used after that.
    pub fn decode(&mut self, bytes: &[u8], text: &mut Vec<u8>) -> Result<(), TextError> {
        if self.encoding == Some(Encoding::Utf8) {
            self.utf8(bytes, text);
            return Ok(());
        }
        self.waiting.extend_from_slice(bytes);
        if self.encoding.is_none() && self.waiting.len() < MARK_BYTES && !self.is_plain() {
            return Ok(());
        }
        self.decode_waiting(text)
    }

    /// Must be called at the end of a file. Decodes the last bytes, which [`decode`](Self::decode) has kept
    /// because it expected more.
    ///
    /// # Errors
    ///
    /// Fails if the file ends within a UTF-16 character, or if lines in another encoding follow UTF-16.
    pub fn finish(&mut self, text: &mut Vec<u8>) -> Result<(), TextError> {
        self.decode_waiting(text)?;
        if self.ends_with_appended_line() {
            return Err(TextError::Mixed { line: self.lines + 1 });
        }
        match self.waiting.is_empty() && self.high_surrogate.is_none() {
            true => Ok(()),
            false => Err(self.damaged()),
        }
    }

    /// Whether a UTF-16 text ends with a newline of one byte. Read as UTF-16, that is either half a character,
    /// or the upper half of a Gurmukhi or Gujarati letter. Such a letter counts as real, unless the two bytes
    /// before it are ASCII text.
    fn ends_with_appended_line(&self) -> bool {
        let [before, last] = self.last_units;
        let is_ascii = before.to_le_bytes().iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t'));
        let ends_in_unit = last.to_le_bytes()[1] == b'\n' && is_ascii && !DANDAS.contains(&before);
        self.encoding == Some(Encoding::Utf16LittleEndian) && (self.waiting == b"\n" || ends_in_unit)
    }

    /// Whether the first bytes show that the file has no byte-order mark, and is not UTF-16. They are then
    /// decoded at once, so that a short line typed by a user does not have to wait for more bytes.
    fn is_plain(&self) -> bool {
        match *self.waiting.as_slice() {
            [0xEF | 0xFF | 0xFE | 0, ..] | [] | [_] | [_, 0, ..] => false,
            [..] => true,
        }
    }

    fn decode_waiting(&mut self, text: &mut Vec<u8>) -> Result<(), TextError> {
        let mut bytes = std::mem::take(&mut self.waiting);
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => {
                let (encoding, mark_bytes) = encoding(&bytes)?;
                bytes.drain(..mark_bytes);
                *self.encoding.insert(encoding)
            }
        };
        let unit = match encoding {
            Encoding::Utf8 => {
                self.utf8(&bytes, text);
                return Ok(());
            }
            Encoding::Utf16LittleEndian => u16::from_le_bytes,
            Encoding::Utf16BigEndian => u16::from_be_bytes,
        };
        let (pairs, rest) = bytes.as_chunks::<2>();
        self.waiting = rest.to_vec();
        let units = self.high_surrogate.take().into_iter().chain(pairs.iter().map(|pair| unit(*pair)));
        let mut units: Vec<u16> = units.collect();
        for unit in &units[units.len().saturating_sub(2)..] {
            self.last_units = [self.last_units[1], *unit];
        }
        if let Some(0xD800..=0xDBFF) = units.last() {
            self.high_surrogate = units.pop();
        }
        for character in char::decode_utf16(units) {
            let character = character.map_err(|_| self.damaged())?;
            if character == NARROW_LINE_END {
                return Err(TextError::Mixed { line: self.lines + 1 });
            }
            self.utf8(character.encode_utf8(&mut [0; 4]).as_bytes(), text);
        }
        Ok(())
    }

    /// Appends UTF-8 text. Changes its line ends to `\n`, unless `keeps_line_ends` is set.
    fn utf8(&mut self, bytes: &[u8], text: &mut Vec<u8>) {
        let had = text.len();
        let mut rest = bytes;
        if self.keeps_line_ends {
            text.extend_from_slice(std::mem::take(&mut rest));
        }
        while !rest.is_empty() {
            if std::mem::take(&mut self.was_return) && rest[0] == b'\n' {
                rest = &rest[1..];
                continue;
            }
            match rest.iter().position(|byte| *byte == b'\r') {
                Some(at) => {
                    text.extend_from_slice(&rest[..at]);
                    text.push(b'\n');
                    self.was_return = true;
                    rest = &rest[at + 1..];
                }
                None => {
                    text.extend_from_slice(rest);
                    rest = &[];
                }
            }
        }
        // The number of lines is needed only for errors in UTF-16.
        if self.encoding != Some(Encoding::Utf8) {
            self.lines += text[had..].iter().filter(|byte| **byte == b'\n').count() as u64;
        }
    }

    fn damaged(&self) -> TextError {
        TextError::Utf16 { line: self.lines + 1 }
    }
}

/// Recognises the encoding from the first bytes of a file. Also returns the length of its byte-order mark.
fn encoding(bytes: &[u8]) -> Result<(Encoding, usize), TextError> {
    match *bytes {
        [0xEF, 0xBB, 0xBF, ..] => Ok((Encoding::Utf8, 3)),
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(TextError::Utf32),
        [1..=0x7F, 0, 0, 0, ..] | [0, 0, 0, 1..=0x7F, ..] => Err(TextError::Utf32),
        [0xFF, 0xFE, ..] => Ok((Encoding::Utf16LittleEndian, 2)),
        [0xFE, 0xFF, ..] => Ok((Encoding::Utf16BigEndian, 2)),
        // UTF-16 without a byte-order mark is recognised if it begins with two ASCII letters. Each of them
        // has one zero byte, and UTF-8 text has no zero bytes.
        [1..=0xFF, 0, 1..=0xFF, 0, ..] => Ok((Encoding::Utf16LittleEndian, 0)),
        [0, 1..=0xFF, 0, 1..=0xFF, ..] => Ok((Encoding::Utf16BigEndian, 0)),
        _ => Ok((Encoding::Utf8, 0)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "key\tZürich 🚲\nnext\t1\n\nlast";

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    /// Returns the same text in all forms in which editors save it.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("\u{FEFF}{text}");
        vec![
            text.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ]
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        for line_end in ["\n", "\r\n", "\r"] {
            for file in saved(&TEXT.replace('\n', line_end)) {
                assert_eq!(decode(&file).unwrap(), TEXT, "{file:x?}");
            }
        }
    }

    #[test]
    fn an_empty_file_and_a_single_letter_are_texts() {
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"a").unwrap(), "a");
        assert_eq!(decode(b"\xEF\xBB\xBF").unwrap(), "");
    }

    #[test]
    fn a_code_page_is_refused_with_line_and_byte() {
        let error = decode(b"a\t1\r\nb\tZ\xFCrich\r\n").unwrap_err();
        assert_eq!(error.to_string(), "line 2: byte 4 is 0xFC, which is not UTF-8: save the text as UTF-8");
    }

    #[test]
    fn utf32_and_damaged_utf16_are_refused_by_name() {
        assert!(matches!(decode(b"\xFF\xFE\0\0a\0\0\0"), Err(TextError::Utf32)));
        assert!(matches!(decode(b"a\0\0\0b\0\0\0"), Err(TextError::Utf32)));
        let mut cut = utf16("\u{FEFF}a\nb🚲", u16::to_le_bytes);
        cut.pop();
        assert!(matches!(decode(&cut), Err(TextError::Utf16 { line: 2 })));
        cut.pop();
        assert!(matches!(decode(&cut), Err(TextError::Utf16 { line: 2 })));
    }

    #[test]
    fn lines_that_were_appended_in_another_encoding_are_refused_with_their_line() {
        let marked = |text| utf16(&format!("\u{FEFF}{text}"), u16::to_le_bytes);
        for (first, appended, expected) in [
            (marked("a\t1\r\n"), b"b\t22\r\n".to_vec(), 2),
            (marked("a\t1\r\n"), b"b\t2\r\n".to_vec(), 2),
            (marked("a\t1\r\n"), [b"b\t22\r\n", &marked("c\t3\r\n")[2..]].concat(), 2),
            (marked("a\t1\r\n"), b"b\t2\n".to_vec(), 2),
            (marked("a\t1"), b"\r\nb\t2\n".to_vec(), 1),
            (marked("id = 1\n# end"), b"\nmemory-mib = 512\n".to_vec(), 2),
            (b"a = 1\r\n".to_vec(), utf16("b = 2\r\nc = 3\r\n", u16::to_le_bytes), 2),
        ] {
            let error = decode(&[first, appended].concat()).unwrap_err();
            assert!(matches!(error, TextError::Mixed { line } if line == expected), "{error}");
        }
        for text in ["a\tਪੰਜਾਬੀ", "a\tગુજરાતી", "a\tਅ", "a\t₹૫", "a\t।ਅ", "a\t\u{200D}ਅ", "a\t上"]
        {
            assert_eq!(decode(&marked(text)).unwrap(), text);
        }
    }

    #[test]
    fn a_character_that_no_screen_shows_is_named_with_its_place() {
        for (line, expected) in [
            ("id =\u{a0}1", r"character 5 is '\u{a0}'"),
            ("\u{200b}id = 1", r"character 1 is '\u{200b}'"),
            ("durability = ”os”", "character 14 is '”'"),
            ("\u{1a}", r"character 1 is '\u{1a}'"),
            (r#"{"a": "say \"“ja”\"",”b”: 1}"#, "character 22 is '”'"),
        ] {
            let named = stray(line).unwrap();
            assert!(named.starts_with(expected), "{line}: {named}");
        }
        for line in
            ["name = \"“Köln”\" # für\u{a0}alle", "data = 'C:\\' \t# \u{a0}", "Grüße = 1", "{\"a\": [1]}"]
        {
            assert_eq!(stray(line), None, "{line}");
        }
    }

    #[test]
    fn a_line_that_is_typed_is_there_at_once() {
        let mut text = Vec::new();
        Decoder::default().decode(b"a\n", &mut text).unwrap();
        assert_eq!(text, b"a\n");
    }

    #[test]
    fn line_ends_are_kept_for_a_reader_that_wants_them() {
        for file in saved("a\r\nb\rc\n") {
            let (mut decoder, mut text) = (Decoder::keeping_line_ends(), Vec::new());
            decoder.decode(&file, &mut text).unwrap();
            decoder.finish(&mut text).unwrap();
            assert_eq!(text, b"a\r\nb\rc\n");
        }
    }

    #[test]
    fn a_file_that_is_too_long_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "12345").unwrap();
        assert!(matches!(read(&path, 4), Err(TextError::TooLong { bytes_max: 4 })));
        assert_eq!(read(&path, 5).unwrap(), "12345");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn pieces_make_no_difference(text in "[a\r\nü🚲]{0,12}", which in 0..6_usize, size in 1..5_usize) {
            let file = &saved(&format!("ab{text}"))[which];
            let (mut decoder, mut pieces) = (Decoder::default(), Vec::new());
            for piece in file.chunks(size) {
                decoder.decode(piece, &mut pieces).unwrap();
            }
            decoder.finish(&mut pieces).unwrap();
            prop_assert_eq!(String::from_utf8(pieces).unwrap(), decode(file).unwrap());
        }
    }
}
