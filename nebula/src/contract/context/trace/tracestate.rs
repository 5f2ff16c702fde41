//! Validates the W3C Trace Context header `tracestate`, which is either forwarded unchanged or
//! dropped.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

const MAX_MEMBERS: usize = 32;
const MAX_KEY_LEN: usize = 256;
const MAX_VALUE_LEN: usize = 256;

/// Whether the header is valid and may be forwarded.
pub(super) fn is_valid(text: &str) -> bool {
    let mut keys = BTreeSet::new();
    let mut members = 0;
    for member in text.split(',') {
        members += 1;
        let member = member.trim_matches([' ', '\t']);
        // Empty members are allowed: some programs join lists that may be empty.
        if member.is_empty() {
            continue;
        }
        let Some((key, value)) = member.split_once('=') else { return false };
        if !is_key(key) || !is_value(value) || !keys.insert(key) {
            return false;
        }
    }
    members <= MAX_MEMBERS && !keys.is_empty()
}

fn is_key(key: &str) -> bool {
    let is_valid_start = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (1..=MAX_KEY_LEN).contains(&key.len())
        && key.as_bytes().first().is_some_and(is_valid_start)
        && key.bytes().all(|byte| is_valid_start(&byte) || b"_-*/@".contains(&byte))
}

fn is_value(value: &str) -> bool {
    (1..=MAX_VALUE_LEN).contains(&value.len())
        && value.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracestate_accepts_lists_of_the_specification() {
        let many: Vec<_> = (0..MAX_MEMBERS).map(|at| format!("k{at}=v")).collect();
        let long = format!("{}={}", "k".repeat(MAX_KEY_LEN), "v".repeat(MAX_VALUE_LEN));
        let valid =
            ["congo=t61rcWkgMzE", "rojo=00f067aa0ba902b7,congo=t61rcWkgMzE", "a=1 ,\tb=2,,c=3"];
        let valid = valid.into_iter().map(str::to_owned);
        for list in valid.chain([many.join(","), long, "t@v=a b".into(), "0k=!~".into()]) {
            assert!(is_valid(&list), "{list}");
        }
    }

    #[test]
    fn tracestate_rejects_invalid_lists() {
        let many: Vec<_> = (0..=MAX_MEMBERS).map(|at| format!("k{at}=v")).collect();
        let invalid = ["", ",", "k", "k=", "=v", "K=v", "k=v=w", "k=ä", "k=v,k=w", "_k=v", "k =v"];
        let long = [
            format!("{}=v", "k".repeat(MAX_KEY_LEN + 1)),
            format!("k={}", "v".repeat(MAX_VALUE_LEN + 1)),
        ];
        let invalid = invalid.into_iter().map(str::to_owned);
        for list in invalid.chain(long).chain([many.join(",")]) {
            assert!(!is_valid(&list), "{list}");
        }
    }
}
