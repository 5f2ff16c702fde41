//! [`Pattern`]: wildcard matching on string keys of events.
//!
//! Guarantee: matching does not allocate, and takes O(pattern segments × key segments) steps.
//!
//! Limits: a pattern has at most 1024 bytes and 64 segments. Keys have no limit here.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The maximum length of a pattern, in bytes.
const MAX_BYTES: usize = 1024;

/// The maximum number of segments of a pattern.
const MAX_SEGMENTS: usize = 64;

/// The maximum length of the input quoted in an error, in characters.
const MAX_QUOTED_CHARS: usize = 100;

/// A wildcard pattern for string keys of events: `eu.*.orders`, `sensors.#`.
///
/// Keys and patterns consist of dot-separated segments. In a pattern, `*` matches exactly one
/// segment and `#` matches zero or more. Both can appear at any position and more than once. All
/// other segments match literally and are case-sensitive.
///
/// ```
/// use nebula::pubsub::Pattern;
///
/// let orders: Pattern = "eu.*.orders".parse()?;
/// assert!(orders.matches("eu.berlin.orders"));
/// assert!(!orders.matches("eu.orders"));
///
/// let sensors: Pattern = "sensors.#".parse()?;
/// assert!(sensors.matches("sensors"));
/// assert!(sensors.matches("sensors.kitchen.oven"));
/// # Ok::<(), nebula::pubsub::BadPattern>(())
/// ```
///
/// A key can be any string. Its segments can be empty: `a..b` has three segments, and the empty key
/// has one. A segment that is empty or contains whitespace, invisible characters, `*` or `#` cannot
/// be written literally in a pattern, so only a wildcard matches it.
///
/// Cloning increments a reference count. Equality compares the pattern strings, not the sets of
/// keys that they match.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Pattern(Arc<str>);

impl Pattern {
    /// Whether the pattern has wildcards. Without them, it matches only the identical key.
    pub fn has_wildcards(&self) -> bool {
        self.0.contains(['*', '#'])
    }

    /// Whether the whole key matches.
    pub fn matches(&self, key: &str) -> bool {
        let is_dot = |byte: &u8| *byte == b'.';
        let mut pattern = self.0.as_bytes().split(is_dot);
        let mut key = key.as_bytes().split(is_dot);

        // The backtracking point: the pattern segments after the last `#`, and the key segments to
        // retry them against.
        let mut backtrack_point = None;
        loop {
            let expected = pattern.next();
            if expected == Some(b"#") {
                backtrack_point = Some((pattern.clone(), key.clone()));
                continue;
            }

            match (expected, key.next()) {
                (None, None) => return true,
                // The key is too short. Backtracking cannot help, because a `#` would only consume
                // more.
                (Some(_), None) => return false,
                (Some(expected), Some(segment)) if expected == b"*" || expected == segment => {}
                // Backtrack: the last `#` consumes one more segment. Backtracking to an earlier `#`
                // cannot help, because it would only leave less of the key for the rest of the
                // pattern.
                _ => {
                    let Some((rest, start)) = &mut backtrack_point else { return false };
                    start.next();
                    pattern = rest.clone();
                    key = start.clone();
                }
            }
        }
    }

    /// The pattern as written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for Pattern {
    type Err = BadPattern;

    fn from_str(text: &str) -> Result<Self, BadPattern> {
        match check(text) {
            Ok(()) => Ok(Self(text.into())),
            Err(fault) => Err(BadPattern { pattern: truncate(text), fault }),
        }
    }
}

/// The string is not a valid [`Pattern`]. The message says why, and how to fix it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid pattern {pattern:?}: {fault}")]
pub struct BadPattern {
    /// The input, possibly truncated.
    pattern: String,
    fault: PatternErrorKind,
}

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
enum PatternErrorKind {
    #[error("must not be empty; use `#` to match every key")]
    Empty,
    #[error("has {0} bytes, but the limit is {MAX_BYTES}; replace some segments with `#`")]
    TooManyBytes(usize),
    #[error("has {0} segments, but the limit is {MAX_SEGMENTS}; replace some with `#`")]
    TooManySegments(usize),
    #[error("contains '{}'; remove it, or use `*` for the whole segment", .0.escape_default())]
    Character(char),
    #[error("has an empty segment; remove a dot, or use `*` for the segment")]
    EmptySegment,
    #[error("contains `**`; use `#` for any number of segments")]
    DoubleStar,
    #[error("has a wildcard inside {0:?}; use `*` or `#` for the whole segment")]
    WildcardInSegment(String),
}

fn check(text: &str) -> Result<(), PatternErrorKind> {
    if text.is_empty() {
        return Err(PatternErrorKind::Empty);
    }
    if text.len() > MAX_BYTES {
        return Err(PatternErrorKind::TooManyBytes(text.len()));
    }
    let segments = text.split('.').count();
    if segments > MAX_SEGMENTS {
        return Err(PatternErrorKind::TooManySegments(segments));
    }
    if let Some(c) = text.chars().find(|c| c.is_whitespace() || nebula_util::text::is_hidden(*c)) {
        return Err(PatternErrorKind::Character(c));
    }

    text.split('.').try_for_each(|segment| match segment {
        "*" | "#" => Ok(()),
        "" => Err(PatternErrorKind::EmptySegment),
        "**" => Err(PatternErrorKind::DoubleStar),
        _ if segment.contains(['*', '#']) => {
            Err(PatternErrorKind::WildcardInSegment(truncate(segment)))
        }
        _ => Ok(()),
    })
}

/// Truncates `text` with `…` if it is too long for an error message.
fn truncate(text: &str) -> String {
    let mut short: String = text.chars().take(MAX_QUOTED_CHARS).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn pattern(text: &str) -> Pattern {
        text.parse().unwrap()
    }

    /// The expected result for a pattern.
    #[derive(Debug)]
    enum Expected {
        Valid,
        Rejected(PatternErrorKind),
        Matches(&'static str),
        Differs(&'static str),
    }

    /// The cases of Macula's tests for names and topics. Its `**` is `#` here.
    #[test]
    fn pattern_passes_the_conformance_cases_of_macula() {
        use Expected::{Differs, Matches, Rejected, Valid};
        use PatternErrorKind::{Character, DoubleStar, Empty, EmptySegment, WildcardInSegment};

        let cases = [
            // Names without wildcards.
            ("a", Valid),
            ("a.b.c.d.e.f.g", Valid),
            ("123.456.789", Valid),
            ("org.service-test_123.method", Valid),
            ("", Rejected(Empty)),
            (".org.service", Rejected(EmptySegment)),
            ("org.service.", Rejected(EmptySegment)),
            ("org..service", Rejected(EmptySegment)),
            ("org service", Rejected(Character(' '))),
            // Different: Macula rejects these characters. Here, a key is any user string.
            ("org/@$%&=+[]{}|:;\"',?!.service", Valid),
            // Names with wildcards.
            ("*", Valid),
            ("#", Valid),
            ("org.*.service", Valid),
            ("org.#", Valid),
            ("org.*.#", Valid),
            ("*.*.service", Valid),
            (".org.*", Rejected(EmptySegment)),
            ("org.*.", Rejected(EmptySegment)),
            ("org..#", Rejected(EmptySegment)),
            // Different: Macula accepts a wildcard inside a segment, which never matches there.
            ("org.service*", Rejected(WildcardInSegment("service*".into()))),
            ("org.service#abc", Rejected(WildcardInSegment("service#abc".into()))),
            // Different: Macula has a function that normalizes these names. Here, they are
            // rejected.
            (" org.example ", Rejected(Character(' '))),
            ("Org....Example", Rejected(EmptySegment)),
            // Topics.
            ("example.topic", Valid),
            ("example.*.topic", Valid),
            ("example.#", Valid),
            ("example topic", Rejected(Character(' '))),
            // Without wildcards, only the identical key matches.
            ("example.topic", Matches("example.topic")),
            ("example.topic", Differs("example.other")),
            ("example.topic", Differs("Example.topic")),
            ("example.topic", Differs("example")),
            ("example.topic", Differs("example.topic.message")),
            // `*` is exactly one segment.
            ("*", Matches("test")),
            ("*.topic", Matches("example.topic")),
            ("example.*.message", Matches("example.test.message")),
            ("*.*.three", Matches("one.two.three")),
            ("*.two.*", Matches("one.two.three")),
            ("*.*.*", Matches("one.two.three")),
            ("example.*", Differs("example")),
            ("*", Differs("example.test.message")),
            ("*.three", Differs("one.two.three.four")),
            // `#` matches zero or more segments, at any position.
            ("example.#", Matches("example")),
            ("example.#", Matches("example.topic")),
            ("example.#", Matches("example.topic.message.data")),
            ("#", Matches("example")),
            ("#", Matches("example.topic.message")),
            ("example.#.message", Matches("example.message")),
            ("example.#.message", Matches("example.test.message")),
            ("example.#.message", Matches("example.one.two.three.message")),
            ("example.#.other", Differs("example.topic")),
            // The cases of the dialect with `**`.
            ("energy.*.measured", Matches("energy.home.measured")),
            ("energy.*.measured", Differs("energy.measured")),
            ("energy.*.measured", Differs("energy.home.device.measured")),
            ("energy.#", Matches("energy")),
            ("energy.#", Matches("energy.home")),
            ("energy.#", Matches("energy.home.measured")),
            ("energy.#", Matches("energy.home.device.power")),
            ("energy.#", Differs("building.home.measured")),
            ("energy.#.measured", Matches("energy.home.measured")),
            ("energy.#.measured", Matches("energy.home.device.measured")),
            ("energy.#.measured", Matches("energy.home.floor.device.measured")),
            ("energy.*.#.measured", Matches("energy.home.measured")),
            ("energy.*.#.measured", Matches("energy.home.device.measured")),
            ("energy.*.#.measured", Matches("energy.home.floor.device.measured")),
            ("energy.*.#.measured", Differs("energy.measured")),
            // Different: there is one dialect, and no setting for the separator or the wildcards.
            ("energy.**", Rejected(DoubleStar)),
            ("energy/#", Rejected(WildcardInSegment("energy/#".into()))),
            ("energy/+", Differs("energy/home")),
        ];
        for (text, expected) in cases {
            let parsed = text.parse::<Pattern>();
            let passed = match &expected {
                Valid => parsed.is_ok(),
                Rejected(fault) => parsed.is_err_and(|error| error.fault == *fault),
                Matches(key) => parsed.unwrap().matches(key),
                Differs(key) => !parsed.unwrap().matches(key),
            };
            assert!(passed, "{text:?}: {expected:?}");
        }
    }

    #[test]
    fn wildcards_match_empty_segments_when_a_key_has_some() {
        for (text, key, matches) in [
            ("*", "", true),
            ("#", "", true),
            ("*.*", "", false),
            ("a", "", false),
            ("a.*.b", "a..b", true),
            ("a.b", "a..b", false),
            ("*.a", ".a", true),
            ("a", ".a", false),
            ("a.*", "a.", true),
            ("a", "a.", false),
            ("*.*.*", "..", true),
            ("#.a.#", "..a..", true),
        ] {
            assert_eq!(pattern(text).matches(key), matches, "{text:?} {key:?}");
        }
    }

    #[test]
    fn wildcards_match_any_text_when_a_pattern_cannot_contain_it() {
        for key in ["a.new york.b", "a.*.b", "a.#.b", "a.**.b", "a.\u{202e}\n.b", "a.❤\u{fe0f}.b"]
        {
            assert!(pattern("a.*.b").matches(key), "{key:?}");
            assert!(pattern("a.#").matches(key), "{key:?}");
            assert!(!pattern("a.c.b").matches(key), "{key:?}");
        }
    }

    #[test]
    fn invalid_pattern_error_names_the_remedy() {
        for (text, message) in [
            ("", "must not be empty; use `#` to match every key"),
            ("a..b", "has an empty segment; remove a dot, or use `*` for the segment"),
            ("new york", "contains ' '; remove it, or use `*` for the whole segment"),
            ("a\u{1b}[2J", "contains '\\u{1b}'; remove it, or use `*` for the whole segment"),
            ("a\u{200b}", "contains '\\u{200b}'; remove it, or use `*` for the whole segment"),
            (
                "a.service*",
                "has a wildcard inside \"service*\"; use `*` or `#` for the whole segment",
            ),
            ("a.**", "contains `**`; use `#` for any number of segments"),
        ] {
            let error = text.parse::<Pattern>().unwrap_err();
            assert_eq!(error.to_string(), format!("invalid pattern {text:?}: {message}"));
        }
    }

    #[test]
    fn pattern_is_rejected_when_it_exceeds_a_limit() {
        let fault = |text: &str| text.parse::<Pattern>().map_err(|error| error.fault);
        assert!(fault(&"a".repeat(1024)).is_ok());
        assert_eq!(fault(&"a".repeat(1025)), Err(PatternErrorKind::TooManyBytes(1025)));
        assert!(fault(&["*"; 64].join(".")).is_ok());
        assert_eq!(fault(&["*"; 65].join(".")), Err(PatternErrorKind::TooManySegments(65)));
    }

    #[test]
    fn error_truncates_a_long_pattern() {
        let error = "é".repeat(1_000_000).parse::<Pattern>().unwrap_err();
        let start = format!("invalid pattern \"{}…\": has 2000000 bytes", "é".repeat(100));
        assert!(error.to_string().starts_with(&start), "{error}");
    }

    #[test]
    fn pattern_shows_its_text_as_written() {
        let text = "eu.*.Orders.#.#";
        assert_eq!(pattern(text).as_str(), text);
        assert_eq!(pattern(text).to_string(), text);
    }

    /// A naive backtracking matcher would take years on this input.
    #[test]
    fn matches_terminates_when_a_long_key_almost_matches_many_wildcards() {
        let text = format!("{}#.b", "#.a.".repeat(31));
        let key = ["a"; 512].join(".");
        assert!(!pattern(&text).matches(&key));
        assert!(pattern(&text).matches(&format!("{key}.b")));
    }

    /// Reference implementation that follows the wildcard definitions. Takes exponential time.
    fn matches_by_definition(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            ([], _) => key.is_empty(),
            (["#", rest @ ..], _) => {
                (0..=key.len()).any(|taken| matches_by_definition(rest, &key[taken..]))
            }
            ([expected, rest @ ..], [segment, others @ ..]) => {
                (*expected == "*" || expected == segment) && matches_by_definition(rest, others)
            }
            _ => false,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 10_000,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn matches_follows_the_definition_when_segments_are_random(
            segments in prop::collection::vec(select(vec!["a", "b", "*", "#"]), 1..8),
            key in prop::collection::vec(select(vec!["a", "b", ""]), 1..8),
        ) {
            let expected = matches_by_definition(&segments, &key);
            prop_assert_eq!(pattern(&segments.join(".")).matches(&key.join(".")), expected);
        }
    }
}
