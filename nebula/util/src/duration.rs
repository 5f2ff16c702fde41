//! The parser for durations in files, variables and arguments.

use std::time::Duration;

/// Parses one or more numbers with a unit: `500ms`, `1.5 s`, `15min`, `1h 30m`, `7d`. Only `0`
/// needs no unit. The grammar is that of [`humantime::parse_duration`].
///
/// # Errors
///
/// Fails for any other string, and for a duration that overflows.
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    // humantime requires a digit before the point.
    let zero = if text.starts_with('.') { "0" } else { "" };
    humantime::parse_duration(&[zero, text].concat()).map_err(InvalidDuration)
}

/// The error of [`parse`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("invalid duration: {0}; write a number and a unit, such as `500ms`, `2s`, `5m` or `1h`")]
pub struct InvalidDuration(humantime::DurationError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_fractions_and_spaces_are_accepted() {
        for (text, millis) in [
            ("0", 0),
            ("0s", 0),
            ("250ms", 250),
            ("007s", 7000),
            ("1.5m", 90_000),
            (".5s", 500),
            ("90 s", 90_000),
            (" 2min", 120_000),
            ("0.25h", 900_000),
            ("1h 30m", 5_400_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn error_shows_valid_examples() {
        for text in ["", "s", ".s", "2", "-1s", "1e3s", "inf", "2 sek", "18446744073709551615h"] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with("invalid duration: ") && error.contains("`2s`"), "{error}");
        }
    }
}
