//! Reads text files in UTF-8 or UTF-16, and with any line ends.
//!
//! Editors, spreadsheets and shells save the same text in different ways: as UTF-8 with or without a byte-order
//! mark, as UTF-16 with one, and with line ends of Unix, Windows or old Macs. Only the mark decides the encoding.
//! Text in other encodings is refused, because its letters could only be guessed.
//!
//! [`read`] is for whole files, and [`Decoder`] for text that arrives in pieces.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{DecoderResult, Encoding, UTF_8};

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
    /// The text is UTF-16 with an invalid character.
    #[error("the text is saved as UTF-16, and damaged at line {line}: save it as UTF-8")]
    Utf16 {
        /// The number of the line, counted from 1.
        line: u64,
    },
    /// The text has zero bytes between its letters.
    #[error(
        "line {line}: there are zero bytes, as in UTF-32 or in UTF-16 without a byte-order mark: save all of the text as UTF-8"
    )]
    ZeroBytes {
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

/// Decodes the bytes of a whole file, and changes its line ends to `\n`.
///
/// # Errors
///
/// Fails if the bytes are neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let mut decoder = Decoder::default();
    let mut text = Vec::with_capacity(bytes.len());
    decoder.decode(bytes, &mut text)?;
    decoder.finish(&mut text)?;
    unify_line_ends(&mut text);
    let line_at = |text: &[u8], at: usize| 1 + newlines(&text[..at]);
    if let Some(at) = text.windows(3).position(|three| matches!(three, [0, 1..=0x7F, 0])) {
        return Err(TextError::ZeroBytes { line: line_at(&text, at) });
    }
    String::from_utf8(text).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let (valid, rest) = error.as_bytes().split_at(at);
        let line_start = valid.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let line = line_at(valid, at);
        TextError::NotUtf8 { line, error: NotUtf8 { column: at - line_start + 1, byte: rest[0] } }
    })
}

/// Changes `\r\n` and `\r` to `\n`.
fn unify_line_ends(text: &mut Vec<u8>) {
    let mut was_return = false;
    text.retain_mut(|byte| {
        let is_second_half = was_return && *byte == b'\n';
        was_return = *byte == b'\r';
        if was_return {
            *byte = b'\n';
        }
        !is_second_half
    });
}

fn newlines(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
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
/// A byte-order mark is removed, and UTF-16 after its mark is converted. All other bytes stay as they are, so
/// that a caller can skip a line that is not UTF-8: check each line with [`utf8`].
#[derive(Default)]
pub struct Decoder {
    /// The first bytes of the file, while they may still become a byte-order mark.
    start: Vec<u8>,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    BeforeMark,
    Unchanged,
    Utf16 {
        decoder: encoding_rs::Decoder,
        lines: u64,
    },
}

/// The length of the longest byte-order mark.
const MARK_BYTES_MAX: usize = 3;

impl Decoder {
    /// Decodes the next bytes of a file, and appends the text to `text`.
    ///
    /// # Errors
    ///
    /// Fails if the file is invalid UTF-16. The decoder cannot be used after that.
    pub fn decode(&mut self, bytes: &[u8], text: &mut Vec<u8>) -> Result<(), TextError> {
        self.decode_piece(bytes, text, false)
    }

    /// Must be called once, at the end of a file. Decodes the last bytes, which [`decode`](Self::decode) has kept
    /// because it expected more.
    ///
    /// # Errors
    ///
    /// Fails if the file ends within a UTF-16 character.
    pub fn finish(&mut self, text: &mut Vec<u8>) -> Result<(), TextError> {
        self.decode_piece(&[], text, true)
    }

    fn decode_piece(&mut self, bytes: &[u8], text: &mut Vec<u8>, is_last: bool) -> Result<(), TextError> {
        match &mut self.state {
            State::BeforeMark => {
                self.start.extend_from_slice(bytes);
                // No mark has an ASCII byte, so a short line that a user types need not wait for more.
                if !is_last && self.start.len() < MARK_BYTES_MAX && !self.start.iter().any(u8::is_ascii) {
                    return Ok(());
                }
                let start = std::mem::take(&mut self.start);
                let (encoding, mark_bytes) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
                self.state = match encoding == UTF_8 {
                    true => State::Unchanged,
                    false => State::Utf16 { decoder: encoding.new_decoder_without_bom_handling(), lines: 0 },
                };
                self.decode_piece(&start[mark_bytes..], text, is_last)
            }
            State::Unchanged => {
                text.extend_from_slice(bytes);
                Ok(())
            }
            State::Utf16 { decoder, lines } => {
                let had = text.len();
                let room = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
                text.resize(had + room.expect("a slice has at most half of the address space"), 0);
                let (result, _, written) =
                    decoder.decode_to_utf8_without_replacement(bytes, &mut text[had..], is_last);
                text.truncate(had + written);
                *lines += newlines(&text[had..]);
                match result {
                    DecoderResult::InputEmpty => Ok(()),
                    DecoderResult::Malformed(..) => Err(TextError::Utf16 { line: *lines + 1 }),
                    DecoderResult::OutputFull => unreachable!("there is room for the longest text"),
                }
            }
        }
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
        ]
    }

    fn in_pieces(file: &[u8], size: usize) -> Vec<u8> {
        let mut decoder = Decoder::default();
        let mut text = Vec::new();
        for piece in file.chunks(size) {
            decoder.decode(piece, &mut text).unwrap();
        }
        decoder.finish(&mut text).unwrap();
        text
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
    fn damaged_utf16_is_refused_with_its_line() {
        for half in [0xD83D, 0xDEB2] {
            let file = [0xFEFF, 0x61, 0x0A, half, 0x62, 0x0A].map(u16::to_be_bytes).concat();
            assert!(matches!(decode(&file), Err(TextError::Utf16 { line: 2 })));
        }
        let mut cut = utf16("\u{FEFF}a\nb🚲", u16::to_le_bytes);
        cut.pop();
        assert!(matches!(decode(&cut), Err(TextError::Utf16 { line: 2 })));
        cut.pop();
        assert!(matches!(decode(&cut), Err(TextError::Utf16 { line: 2 })));
    }

    #[test]
    fn utf32_and_utf16_without_a_mark_are_refused_with_their_line() {
        for (file, expected) in [
            (utf16(TEXT, u16::to_le_bytes), 1),
            (utf16(TEXT, u16::to_be_bytes), 1),
            (b"\xFF\xFE\0\0a\0\0\0".to_vec(), 1),
            (b"\0\0\xFE\xFF\0\0\0a\0\0\0b".to_vec(), 1),
            (b"a\0\0\0b\0\0\0".to_vec(), 1),
            ([b"a = 1\r\n".to_vec(), utf16("b = 2\r\n", u16::to_le_bytes)].concat(), 2),
        ] {
            let error = decode(&file).unwrap_err();
            assert!(matches!(error, TextError::ZeroBytes { line } if line == expected), "{error}");
        }
    }

    #[test]
    fn utf16_may_end_with_a_letter_whose_bytes_look_like_a_line_end() {
        for text in ["a\tਪੰਜਾਬੀ", "a\t上ਅ", "a\t中ਅ", "a\t上"] {
            assert_eq!(decode(&utf16(&format!("\u{FEFF}{text}"), u16::to_le_bytes)).unwrap(), text);
        }
    }

    #[test]
    fn bytes_without_a_mark_stay_as_they_are() {
        for file in [&b"a\0b\0"[..], b"Z\xFCrich\r\n", b"\xFF", b"\xEF\xBB", b"\xEF\xBBa", b"a\xFF\xFE"] {
            for size in 1..5 {
                assert_eq!(in_pieces(file, size), file);
            }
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
        fn pieces_make_no_difference(text in "[a\r\nü上🚲]{0,12}", which in 0..4_usize, size in 1..9_usize) {
            prop_assert_eq!(in_pieces(&saved(&text)[which], size), text.as_bytes());
        }
    }
}
