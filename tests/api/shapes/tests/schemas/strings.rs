//! Formats, examples and gaps of validated values, and of the common types of other crates.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::codec::{Wire, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use crate::{has_gap, validator};

/// A string that passes the check with this index, and is stored verbatim.
#[derive(Serialize)]
struct Checked<const CHECK: usize>(String);

const CHECKS: [fn(&str) -> bool; 9] = [
    |text| {
        (7..=15).contains(&text.len()) && text.chars().all(|c| c.is_numeric() || "+- ".contains(c))
    },
    |text| text.split_once('/').is_some_and(|(owner, name)| !owner.is_empty() && !name.is_empty()),
    |text| text.len() == 6,
    |text| [10, 13].contains(&text.len()),
    |text| text.contains('@'),
    |text| text.len() == 36,
    |text| text.starts_with("http"),
    |text| text.matches('.').count() == 3,
    |text| text.parse::<uuid::Uuid>().is_ok(),
];

impl<'de, const CHECK: usize> Deserialize<'de> for Checked<CHECK> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        if CHECKS[CHECK](&text) { Ok(Self(text)) } else { Err(D::Error::custom("invalid")) }
    }
}

#[track_caller]
fn assert_examples_are_accepted<T: Wire>(schema: &Value) {
    for example in schema["examples"].as_array().unwrap_or_else(|| panic!("{schema}")) {
        assert!(serde_json::from_str::<T>(&example.to_string()).is_ok(), "{schema}");
    }
}

#[test]
fn check_that_passes_a_sample_of_a_format_gets_a_gap_and_examples() {
    #[track_caller]
    fn loose<T: Wire>() {
        let schema = json_schema::<T>();
        assert!(
            schema["type"] == "string" && schema.get("format").is_none() && has_gap(&schema),
            "{schema}"
        );
        assert_examples_are_accepted::<T>(&schema);
    }
    loose::<Checked<0>>();
    loose::<Checked<1>>();
    loose::<Checked<2>>();
    loose::<Checked<3>>();
    loose::<Checked<4>>();
    loose::<Checked<5>>();
    loose::<Checked<6>>();
    loose::<Checked<7>>();
}

#[test]
fn format_is_dropped_when_a_type_writes_another_spelling() {
    let verbatim = json_schema::<Checked<8>>();
    assert!(verbatim.get("format").is_none() && has_gap(&verbatim), "{verbatim}");
    fn german<S: Serializer>(day: &chrono::NaiveDate, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&day.format("%d.%m.%Y"))
    }
    #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    struct Day(#[serde(serialize_with = "german")] chrono::NaiveDate);
    let days = json_schema::<(Option<Day>, BTreeMap<Day, u8>)>();
    validator(&days)(&json!(["17.05.2030", { "17.05.2030": 1 }])).unwrap();
    assert!(validator(&days)(&json!([1, {}])).is_err(), "{days}");
}

/// Checks a type as a field before another one, also where serde buffers it.
#[track_caller]
fn known<T: Wire>(format: Option<&str>) {
    #[derive(Deserialize, Serialize)]
    struct Row<T> {
        value: T,
        next: u8,
    }
    #[derive(Deserialize, Serialize)]
    #[serde(tag = "tag")]
    enum Tagged<T> {
        Only { value: T, next: u8 },
    }
    for schema in [json_schema::<Row<T>>(), json_schema::<Tagged<T>>()] {
        let all = schema["$defs"].as_object().unwrap().values();
        let row = all.clone().find(|it| it["properties"].get("next").is_some()).unwrap();
        assert!(
            row["required"].as_array().unwrap().contains(&json!("next")) && !has_gap(&schema),
            "{schema}"
        );
        let value = &row["properties"]["value"];
        let mut variants = value["anyOf"].as_array().into_iter().flatten().chain([value]);
        let text = variants.find(|it| it["type"] == "string").unwrap_or_else(|| panic!("{schema}"));
        assert_eq!(text["format"].as_str(), format, "{schema}");
        if format.is_none() {
            assert_examples_are_accepted::<T>(text);
        }
    }
}

#[test]
fn common_types_have_a_format_or_examples() {
    #[derive(Deserialize, Serialize)]
    struct Human(#[serde(with = "humantime_serde")] Duration);
    #[derive(Deserialize, Serialize)]
    struct Rfc3339(#[serde(with = "time::serde::rfc3339")] time::OffsetDateTime);

    known::<chrono::DateTime<chrono::Utc>>(Some("date-time"));
    known::<chrono::DateTime<chrono::FixedOffset>>(Some("date-time"));
    known::<chrono::NaiveDate>(Some("date"));
    known::<chrono::NaiveDateTime>(None);
    known::<chrono::NaiveTime>(None);
    known::<jiff::Timestamp>(Some("date-time"));
    known::<jiff::ZonedDateTime>(None);
    known::<jiff::civil::Date>(None);
    known::<jiff::civil::DateTime>(None);
    known::<jiff::SignedDuration>(None);
    known::<Rfc3339>(Some("date-time"));
    known::<time::Date>(Some("date"));
    known::<time::OffsetDateTime>(None);
    known::<time::PrimitiveDateTime>(None);
    known::<time::Time>(None);
    known::<time::Duration>(None);
    known::<Human>(None);
    known::<uuid::Uuid>(Some("uuid"));
    known::<ulid::Ulid>(None);
    known::<std::net::Ipv4Addr>(Some("ipv4"));
    known::<std::net::Ipv6Addr>(Some("ipv6"));
    known::<std::net::SocketAddr>(None);
    known::<ipnet::IpNet>(None);
    known::<url::Url>(None);
    known::<rust_decimal::Decimal>(None);
}

#[test]
fn fields_that_are_only_written_are_listed() {
    let schema = json_schema::<shapes::types::Receipt>();
    let receipt = &schema["$defs"]["Receipt"];
    assert_eq!(receipt["required"], json!(["at", "grams"]));
    assert_eq!(
        receipt["properties"]["type"],
        json!({ "type": "string", "const": "Receipt", "readOnly": true })
    );
    assert!(has_gap(&receipt["properties"]["printed"]), "{receipt}");
}

#[test]
fn parts_that_serde_hides_or_rejects_are_gaps() {
    #[derive(Deserialize, Serialize)]
    struct Optional {
        id: u8,
        #[serde(flatten)]
        figure: Option<shapes::types::Figure>,
    }
    #[derive(Deserialize, Serialize)]
    #[serde(tag = "tag")]
    enum Buffered {
        Only { scores: BTreeMap<u8, u8> },
    }
    #[derive(Deserialize, Serialize)]
    #[serde(try_from = "BTreeMap<String, Value>")]
    struct Geometry;
    impl TryFrom<BTreeMap<String, Value>> for Geometry {
        type Error = &'static str;
        fn try_from(map: BTreeMap<String, Value>) -> Result<Self, Self::Error> {
            map.contains_key("type").then_some(Self).ok_or("no type")
        }
    }
    for schema in [json_schema::<Optional>(), json_schema::<Buffered>(), json_schema::<Geometry>()]
    {
        assert!(has_gap(&schema), "{schema}");
    }
    assert!(!has_gap(&json_schema::<(BTreeMap<u8, u8>, std::num::NonZeroU8)>()));
}
