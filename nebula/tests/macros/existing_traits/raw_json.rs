//! Types that use a private name to get special treatment from one serde format.

use nebula::codec::{Format, decode, encode};
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::pair;

/// This JSON would not survive a round trip through `Value`.
const JSON: &str = r#"{"b": 1, "a": 340282366920938463463374607431768211456}"#;

#[derive(Debug, Deserialize, Serialize)]
struct Rejection {
    data: Option<Box<RawValue>>,
    at: toml::value::Datetime,
}

#[service(global)]
trait Notary {
    #[api]
    async fn by_position(&self, documents: Vec<Box<RawValue>>) -> Option<Box<RawValue>> {
        documents.into_iter().next()
    }
    /// A `Datetime` can be read only with names, so the `RawValue` has them too.
    #[api]
    async fn with_names(&self, document: &RawValue) -> Result<(), Rejection> {
        Err(Rejection { data: Some(document.to_owned()), at: "2020-01-01".parse().unwrap() })
    }
}

impl Notary for () {}

#[tokio::test(start_paused = true)]
async fn raw_json_arrives_unchanged() {
    let nodes = pair::<NotaryClient>(()).await;
    let notary = NotaryClient::new(&nodes.caller);
    let json = RawValue::from_string(JSON.to_owned()).unwrap();
    assert_eq!(notary.by_position(vec![json.clone()]).await.unwrap().unwrap().get(), JSON);
    let rejection = notary.with_names(&json).await.unwrap_err().split().unwrap();
    assert_eq!(rejection.data.unwrap().get(), JSON);
    assert_eq!(rejection.at.to_string(), "2020-01-01");
}

#[test]
fn raw_json_from_a_peer_must_be_valid() {
    let bytes = encode(&r#"1, "admin": true"#.to_owned(), Format::Postcard).unwrap();
    assert!(decode::<Box<RawValue>>(&bytes, Format::Postcard).is_err());
}
