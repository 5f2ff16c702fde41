//! Rewrites numbers such as `27.0` and `1e3` as integers, since JSON Schema treats them as
//! integers.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

/// The number of digits of Rust's largest integer.
const MAX_DIGITS: usize = 39;

/// Rewrites all whole numbers in valid JSON as integers. Returns `None` if nothing changes.
#[cold]
pub(crate) fn as_integers(json: &str) -> Option<String> {
    let mut out = String::new();
    let mut rest = json;
    while let Some(at) = rest.find(|c: char| c == '"' || c.is_ascii_digit()) {
        let (before, tail) = rest.split_at_checked(at)?;
        let length = match tail.strip_prefix('"') {
            Some(text) => 1 + string_length(text)?,
            None => tail.find(|c| !"0123456789.eE+-".contains(c)).unwrap_or(tail.len()),
        };
        let (token, after) = tail.split_at_checked(length)?;
        out.push_str(before);
        out.push_str(integer(token).as_deref().unwrap_or(token));
        rest = after;
    }
    out.push_str(rest);
    (out != json).then_some(out)
}

/// The length of a string, up to and including its closing quote.
fn string_length(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    let is_end = |byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    };
    Some(text.bytes().position(is_end)? + 1)
}

/// The digits of an unsigned number, if it is whole. Avoids floats, so no precision is lost.
fn integer(number: &str) -> Option<String> {
    if number.starts_with('"') {
        return None;
    }
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mantissa_digits = format!("{integer_part}{fraction}");
    let significant = mantissa_digits.trim_end_matches('0');
    let digits = significant.trim_start_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }
    let point = integer_part.len().checked_add_signed(exponent.parse().ok()?)?;
    let zeros = point.checked_sub(significant.len())?;
    (zeros.saturating_add(digits.len()) <= MAX_DIGITS)
        .then(|| digits.to_owned() + &"0".repeat(zeros))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_become_integers_with_all_their_digits() {
        let json = r#"{"1.0 \" 2.0\\": [27.0, -1e3, 2.50E+1, 1200e-2, 0.0, 0.07e2, true]}"#;
        let whole = r#"{"1.0 \" 2.0\\": [27, -1000, 25, 12, 0, 7, true]}"#;
        assert_eq!(as_integers(json).unwrap(), whole);
        assert_eq!(as_integers("9007199254740993.0").unwrap(), "9007199254740993");
    }

    #[test]
    fn other_numbers_stay_as_they_are() {
        for json in ["[27, 0, 100]", "27.5", "1e-1", "1e39", "1e99999999999999999999", r#""1.0""#] {
            assert_eq!(as_integers(json), None, "{json}");
        }
    }
}
