//! Strings that a type parses or validates.
//!
//! Accepting a date does not make a type a date: a phone number accepts `2020-01-31` too. A type
//! has a `format` only if it also rejects the near misses of that format, and all unrelated samples.

use serde_json::{Value, json};

use crate::definitions::{any_of, mark_incomplete};
use crate::infer::explorer::{Explorer, Inferred};
use crate::probe::position::Position;
use crate::probe::sample::{Sample, TEXT};

/// The maximum number of `examples` of a string.
const MAX_EXAMPLES: usize = 3;

/// A well-known syntax.
struct Syntax {
    /// Its `format`, if JSON Schema has one.
    format: Option<&'static str>,
    sample: &'static str,
    /// Other forms that its parsers tolerate.
    alternate_forms: &'static [&'static str],
    /// Invalid strings that pass a check of the length or of the characters.
    near_misses: &'static [&'static str],
}

const fn syntax(sample: &'static str, near_misses: &'static [&'static str]) -> Syntax {
    Syntax { format: None, sample, alternate_forms: &[], near_misses }
}

const ZONED_DATE_TIME: &str = "2020-01-31T13:45:30+00:00[UTC]";
const SPACED_DATE_TIME: &str = "2020-01-31 13:45:30.0 +00:00:00";
const HEX_32: &str = "67e5504410b1426f9247bb680e5fe0c8";

const SYNTAXES: [Syntax; 21] = [
    syntax("2020-01-31T13:45:30", &["2020-13-31T13:45:30", "2020-01-31T25:45:30"]),
    Syntax {
        format: Some("date-time"),
        sample: "2020-01-31T13:45:30Z",
        alternate_forms: &[
            "2020-01-31T13:45:30.125+02:00",
            "2020-01-31 13:45:30Z",
            ZONED_DATE_TIME,
            SPACED_DATE_TIME,
        ],
        near_misses: &["2020-13-31T13:45:30Z", "2020-02-30T13:45:30Z", "2020-01-31T25:45:30Z"],
    },
    Syntax {
        format: Some("date"),
        sample: "2020-01-31",
        alternate_forms: &["2020-1-5"],
        near_misses: &["2020-13-31", "2020-02-30", "20-20-0131"],
    },
    Syntax {
        format: Some("uuid"),
        sample: "67e55044-10b1-426f-9247-bb680e5fe0c8",
        alternate_forms: &[HEX_32],
        near_misses: &[
            "67e55044-10b1-426f-9247-bb680e5fe0cg",
            "67e55044-10b1-426f-9247-bb680e5fe0c",
            "67e5504-410b1-426f-9247-bb680e5fe0c8",
        ],
    },
    Syntax {
        format: Some("ipv4"),
        ..syntax("127.0.0.1", &["127.0.0.256", "127.0.0", "127.0.0.01"])
    },
    Syntax { format: Some("ipv6"), ..syntax("::1", &[":::", "::g", "1::1::1", "::12345"]) },
    Syntax {
        format: Some("email"),
        ..syntax(
            "ada@example.com",
            &[
                "ada.example.com",
                "@example.com",
                "ada@example",
                "a@a@example.com",
                "a a@example.com",
                "ada@example..com",
                "a..a@example.com",
                "äda@example.com",
            ],
        )
    },
    Syntax {
        format: Some("uri"),
        // The crate `url` keeps the last of these as it is, although RFC 3986 forbids it.
        ..syntax(
            "https://example.com/",
            &["example.com/a", "https://[", "https://example.com/?a|b"],
        )
    },
    syntax("https://example.com/", &["https//example.com/", "https://[example.com/"]),
    syntax("13:45:30", &["25:45:30", "13:61:30"]),
    syntax("13:45:30.0", &["25:45:30.0", "13:61:30.0"]),
    syntax("2020-01-31 13:45:30.0", &["2020-13-31 13:45:30.0"]),
    syntax(ZONED_DATE_TIME, &["2020-13-31T13:45:30+00:00[UTC]"]),
    syntax(SPACED_DATE_TIME, &["2020-13-31 13:45:30.0 +00:00:00"]),
    syntax("127.0.0.1:80", &["127.0.0.1:8x", "127.0.0.1:65536", "127.0.0.1:.8"]),
    syntax("10.0.0.0/8", &["10.0.0.0/x", "10.0.0.0/33"]),
    syntax(
        "01ARZ3NDEKTSV4RRFFQ69G5FAV",
        &["01ARZ3NDEKTSV4RRFFQ69G5FAU", "01ARZ3NDEKTSV4RRFFQ69G5FA"],
    ),
    syntax("1.2.3", &["1..23", "1.2.3.4"]),
    syntax("1.500000000", &["1.50000.000", "1.50000000x"]),
    syntax("90s", &["s90", "90q"]),
    syntax("PT90S", &["TP90S", "PT90Q"]),
];

/// Samples of no particular syntax, or of one that has no telling near misses. Without an accepted
/// sample, the fields after a string cannot be explored.
const OTHER_STRINGS: [&str; 27] = [
    TEXT,
    "a",
    "US",
    "USD",
    "123456",
    "1234567890",
    "+12025550123",
    "9780306406157",
    "abcd",
    "abcdefghijkl",
    "text/plain",
    "/a",
    "example.com",
    "en-US",
    "UTC",
    "Europe/Paris",
    "Mon",
    "January",
    "#336699",
    "http://example.com/",
    "[::1]:80",
    "fd00::/8",
    "02:00:00:00:00:01",
    "0 0 * * * *",
    "507f1f77bcf86cd799439011",
    HEX_32,
    "67e5504410b1426f9247bb680e5fe0c867e5504410b1426f9247bb680e5fe0c8",
];

/// Offers strings to a type, up to its first panic, because every panic is printed.
struct StringProber<'t, 'e, 'r> {
    explorer: &'t mut Explorer<'e, 'r>,
    position: &'t Position,
    has_panicked: bool,
}

impl StringProber<'_, '_, '_> {
    fn accepts(&mut self, text: &str) -> bool {
        if self.has_panicked {
            return false;
        }
        let observations = self.explorer.try_sample(self.position, Sample::text(text));
        self.has_panicked = observations.has_panicked;
        observations.is_accepted
    }

    fn accepted(&mut self, candidates: &[&'static str]) -> Vec<&'static str> {
        candidates.iter().copied().filter(|text| self.accepts(text)).collect()
    }
}

impl Explorer<'_, '_> {
    pub(crate) fn infer_string(&mut self, position: &Position) -> Inferred {
        let mut prober = StringProber { explorer: self, position, has_panicked: false };
        // A type that panics at the second sample is not offered more, so it stays unconstrained.
        if prober.accepts(TEXT) && (prober.accepts("a b") || prober.has_panicked) {
            // `skip_serializing_if` often omits the empty string.
            let samples = [TEXT].into_iter().chain(prober.accepted(&[""]));
            return inferred(json!({ "type": "string" }), samples);
        }
        let mut unrecognized = prober.accepted(&OTHER_STRINGS);
        let mut parsed = Vec::new();
        let mut alternate_forms = Vec::new();
        for syntax in &SYNTAXES {
            if !prober.accepts(syntax.sample) {
                continue;
            }
            if syntax.near_misses.iter().any(|text| prober.accepts(text)) || prober.has_panicked {
                unrecognized.push(syntax.sample);
            } else {
                parsed.push(syntax);
                alternate_forms.extend(prober.accepted(syntax.alternate_forms));
            }
        }
        let formats = parsed.iter().filter(|syntax| syntax.format.is_some());
        let is_formatted = |text: &str| {
            let is_url = |syntax: &Syntax| syntax.format == Some("uri") && text.starts_with("http");
            alternate_forms.contains(&text)
                || formats.clone().any(|format| format.sample == text || is_url(format))
        };
        let samples = parsed.iter().map(|syntax| syntax.sample);
        let schema = if parsed.is_empty()
            && unrecognized.is_empty()
            && !position.untagged_enums.is_empty()
        {
            // Inside an `untagged` enum, acceptance cannot always be observed.
            with_examples(&[])
        } else if parsed.is_empty() {
            mark_incomplete(with_examples(&unrecognized), "which strings the type accepts")
        } else if samples.clone().chain(unrecognized.iter().copied()).all(is_formatted) {
            let schemas =
                formats.map(|format| json!({ "type": "string", "format": format.format }));
            any_of("anyOf", schemas)
        } else {
            with_examples(&Vec::from_iter(samples.clone()))
        };
        // A type that stores a tolerated form verbatim loses its format when it writes it.
        inferred(
            schema,
            samples.chain(alternate_forms.iter().copied()).chain(unrecognized.first().copied()),
        )
    }
}

fn with_examples(examples: &[&str]) -> Value {
    match examples.get(..MAX_EXAMPLES).unwrap_or(examples) {
        [] => json!({ "type": "string" }),
        examples => json!({ "type": "string", "examples": examples }),
    }
}

fn inferred<'s>(schema: Value, accepted: impl Iterator<Item = &'s str>) -> Inferred {
    Inferred::accepting(schema, accepted.map(Sample::text).collect())
}

/// Whether a string has this `format`, as far as a serializer is likely to get it wrong. Unknown
/// formats match every string.
pub(crate) fn has_format(format: &str, text: &str) -> bool {
    match format {
        "date" => matches_template(text, "9999-99-99"),
        "date-time" => text.split_at_checked(19).is_some_and(|(start, rest)| {
            let fraction =
                rest.strip_prefix('.').filter(|digits| digits.starts_with(char::is_numeric));
            let offset =
                fraction.map_or(rest, |digits| digits.trim_start_matches(char::is_numeric));
            matches_template(start, "9999-99-99T99:99:99")
                && ["Z", "+99:99", "-99:99"]
                    .iter()
                    .any(|template| matches_template(offset, template))
        }),
        "uuid" => matches_template(text, "ffffffff-ffff-ffff-ffff-ffffffffffff"),
        "ipv4" => text.parse::<std::net::Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<std::net::Ipv6Addr>().is_ok(),
        "email" => text.split_once('@').is_some_and(|(user, host)| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_+".contains(c);
            !user.is_empty() && host.contains('.') && user.chars().chain(host.chars()).all(is_plain)
        }),
        "uri" => text.contains(':') && !text.contains(' '),
        _ => true,
    }
}

/// In `template`, `9` stands for a decimal digit and `f` for a hexadecimal one.
fn matches_template(text: &str, template: &str) -> bool {
    let byte_matches = |(actual, expected): (u8, u8)| match expected {
        b'9' => actual.is_ascii_digit(),
        b'f' => actual.is_ascii_hexdigit(),
        _ => actual == expected,
    };
    text.len() == template.len() && text.bytes().zip(template.bytes()).all(byte_matches)
}
