//! Escapes and decodes text that comes from other nodes or from files.
//!
//! Guarantee: the output of [`Safe`] contains no terminal control sequences, and no invisible
//! characters that could disguise it as another string. Visible homoglyphs, such as similar letters
//! from two scripts, are not changed.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt::{self, Write as _};

/// Displays a string with control and invisible characters escaped as in Rust: `\u{1b}[2J`, `a\nb`.
///
/// ```
/// # extern crate nebula_util as macula;
/// use nebula_util::text::Safe;
/// assert_eq!(Safe("db\u{1b}[2J").to_string(), "db\\u{1b}[2J");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Safe<'a>(pub &'a str);

impl fmt::Display for Safe<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.split_inclusive(is_hidden) {
            let mut chars = chunk.chars();
            match chars.next_back() {
                Some(hidden) if is_hidden(hidden) => {
                    f.write_str(chars.as_str())?;
                    hidden.escape_default().try_for_each(|c| f.write_char(c))?;
                }
                _ => f.write_str(chunk)?,
            }
        }
        Ok(())
    }
}

/// Returns whether a character is a control character, changes the text direction, or is invisible.
/// Such a character lets one name spoof another. White space counts as visible.
pub fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
                | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}'
                | '\u{ffa0}' | '\u{fff9}'..='\u{fffb}' | '\u{1d173}'..='\u{1d17a}'
                | '\u{e0000}'..='\u{e007f}' | '\u{e0100}'..='\u{e01ef}'
        )
}

/// Decodes the contents of a file as UTF-8, without the byte order mark that some editors add.
///
/// ```
/// # extern crate nebula_util as macula;
/// use nebula_util::text::decode;
/// assert_eq!(decode(b"\xef\xbb\xbfa = 1").unwrap(), "a = 1");
/// assert_eq!(decode(b"a\r\nb\xff").unwrap_err().to_string(), "line 2 is not UTF-8: save the file as UTF-8");
/// ```
///
/// # Errors
///
/// Returns the first line that is not UTF-8.
pub fn decode(bytes: &[u8]) -> Result<String, NoText> {
    let text = str::from_utf8(bytes).map_err(|error| {
        let valid = bytes.iter().take(error.valid_up_to());
        NoText { line: valid.filter(|byte| **byte == b'\n').count() + 1 }
    })?;
    Ok(text.trim_prefix('\u{feff}').to_owned())
}

/// The error for a file that is not UTF-8.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("line {line} is not UTF-8: save the file as UTF-8")]
pub struct NoText {
    /// The 1-based number of the invalid line.
    pub line: usize,
}

/// A suffix for a syntax error at this byte offset, if its line has a space that only looks like one.
pub fn space_hint(text: &str, offset: usize) -> &'static str {
    let line_start = text.get(..offset).and_then(|head| head.rfind('\n')).map_or(0, |at| at + 1);
    let line = text.get(line_start..).and_then(|rest| rest.lines().next()).unwrap_or_default();
    if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        "; the line has a no-break space or a similar character, so retype its spaces"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn decode_drops_only_the_byte_order_mark() {
        let text = "name = \"Zoë 🦀\"\r\nnext = 1\n";
        assert_eq!(decode(text.as_bytes()).as_deref(), Ok(text));
        assert_eq!(decode(["\u{feff}", text].concat().as_bytes()).as_deref(), Ok(text));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn decode_error_names_the_invalid_line() {
        let cases: [(&[u8], usize); 4] = [
            (b"a\nb\xff\n", 2),
            (b"\xe9t\xe9", 1),
            (b"\xff\xfea\0\n\0", 1),
            (b"\xfe\xff\0a\0\n", 1),
        ];
        for (bytes, line) in cases {
            assert_eq!(decode(bytes), Err(NoText { line }), "{bytes:?}");
        }
    }

    #[test]
    fn invisible_characters_are_escaped() {
        for (text, shown) in [
            ("", ""),
            ("db-1@h1 ärger 東京", "db-1@h1 ärger 東京"),
            ("\u{1b}[2Jdb", "\\u{1b}[2Jdb"),
            ("db\r\nroot\u{7}", "db\\r\\nroot\\u{7}"),
            ("\u{9b}", "\\u{9b}"),
            ("a\u{202e}b\u{200b}\u{e0101}", "a\\u{202e}b\\u{200b}\\u{e0101}"),
        ] {
            assert_eq!(Safe(text).to_string(), shown);
        }
        for c in ['\u{34f}', '\u{115f}', '\u{1160}', '\u{17b5}', '\u{180e}', '\u{3164}', '\u{fe0f}']
        {
            assert!(is_hidden(c), "{c:?}");
        }
        for c in ['a', ' ', 'é', '\u{301}', 'ᄀ', '가', '\u{1d172}', '\u{e00ff}', '👍'] {
            assert!(!is_hidden(c), "{c:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn safe_never_shows_hidden_characters(text in ".*|[\\x00-\\x1f\u{200b}-\u{2030}]*") {
            let shown = Safe(&text).to_string();
            prop_assert!(!shown.contains(is_hidden));
            prop_assert_eq!(shown == text, !text.contains(is_hidden));
        }
    }
}
