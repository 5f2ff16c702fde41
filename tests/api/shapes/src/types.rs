//! The types of the service. Only [`Booking`] and its parts derive `JsonSchema`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};

#[derive(Deserialize, Serialize)]
pub struct Numbers {
    pub small: u8,
    pub signed: i32,
    pub count: u32,
    pub offset: i64,
    pub wide: u128,
    pub ratio: f64,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Ticket {
    pub title: String,
    pub due_on: Option<NaiveDate>,
    #[serde(default, alias = "label")]
    pub labels: Vec<String>,
    pub owner: Option<Owner>,
}

#[derive(Deserialize, Serialize)]
pub struct Owner {
    pub id: u64,
    pub active: bool,
}

/// Has the name of the gateway's own error type.
#[derive(Deserialize, Serialize)]
pub enum Status {
    Open,
    Closed,
}

#[derive(Deserialize, Serialize)]
pub enum Payment {
    Cash,
    Card { number: String },
    Split(u8, String),
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "kind")]
pub enum Figure {
    Dot,
    Blank,
    Circle { radius: f64 },
    Label { text: String },
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "t", content = "c")]
pub enum Command {
    Stop,
    Move(i32),
    Say(String),
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub enum Key {
    Number(u32),
    Name(String),
    Owner(Owner),
}

#[derive(Deserialize, Serialize)]
pub struct Flat {
    #[serde(flatten)]
    pub owner: Owner,
    #[serde(flatten)]
    pub rest: BTreeMap<String, String>,
}

#[derive(Deserialize, Serialize)]
pub struct Tree {
    pub name: String,
    pub children: Vec<Tree>,
}

#[derive(Deserialize, Serialize)]
pub struct Times {
    pub at: DateTime<Utc>,
    pub local: NaiveDateTime,
    pub time: NaiveTime,
}

#[derive(Deserialize, Serialize)]
pub struct Ids {
    pub ulid: ulid::Ulid,
    pub uuid: uuid::Uuid,
    pub price: rust_decimal::Decimal,
}

#[derive(Deserialize, Serialize)]
pub struct Network {
    pub net: ipnet::IpNet,
    pub ip: IpAddr,
    pub socket: SocketAddr,
    pub url: url::Url,
}

/// Its check also passes a date.
#[derive(Deserialize, Serialize)]
#[serde(try_from = "String")]
pub struct Phone(String);

impl TryFrom<String> for Phone {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_plain = text.chars().all(|c| c.is_ascii_digit() || "+- ".contains(c));
        (is_plain && (7..=15).contains(&text.len())).then_some(Self(text)).ok_or("no phone number")
    }
}

/// Writes its fields in other forms than it reads them.
#[derive(Deserialize, Serialize)]
#[serde(tag = "type")]
pub struct Receipt {
    #[serde(serialize_with = "for_people")]
    pub at: DateTime<Utc>,
    #[serde(serialize_with = "in_thousandths")]
    pub grams: u8,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    #[serde(skip_deserializing)]
    pub printed: bool,
}

fn for_people<S: Serializer>(at: &DateTime<Utc>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(at)
}

fn in_thousandths<S: Serializer>(grams: &u8, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u32(u32::from(*grams) * 1000)
}

#[derive(Deserialize, Serialize)]
pub enum Level {
    Low,
    #[serde(skip_deserializing)]
    Internal,
}

/// Occurs only in results.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Totals {
    pub count: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A stay in a room.
#[derive(Deserialize, JsonSchema, Serialize)]
pub struct Booking {
    /// The length of the stay.
    #[schemars(range(min = 1, max = 30))]
    pub nights: u8,
    /// Where to send the confirmation.
    #[schemars(email)]
    pub email: Option<String>,
    pub arrival: Option<NaiveDateTime>,
    pub room: Room,
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub enum Room {
    /// One bed.
    Single,
    Double,
}
