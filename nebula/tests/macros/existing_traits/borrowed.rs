//! Borrowed arguments and replies.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use nebula::__private::Service as _;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use super::pair;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct User(String);

/// Each method returns the `Debug` text of its arguments.
#[service(global, name = "Echo")]
trait Borrows {
    #[api]
    async fn leaves(&self, a: &str, b: &[u8], c: &User, d: &Path, e: &OsStr) -> String {
        format!("{:?}", (a, b, c, d, e))
    }
    #[api]
    async fn options(&self, a: Option<&str>, b: &Option<u8>, c: Option<&[&str]>) -> String {
        format!("{:?}", (a, b, c))
    }
    #[api]
    async fn cows(&self, a: Cow<'_, str>, b: Vec<Cow<'_, [u8]>>) -> String {
        format!("{:?}", (a, b))
    }
    #[api]
    async fn nested(
        &self,
        a: &[&str],
        b: &[(&str, User)],
        c: &BTreeMap<&str, &User>,
        d: BTreeSet<&str>,
        e: [&str; 2],
    ) -> String {
        format!("{:?}", (a, b, c, d, e))
    }
    #[api]
    async fn lifetimes<'a, 'b: 'a>(&'a self, a: &'a str, b: &'b User) -> String {
        format!("{:?}", (a, b))
    }
    #[api]
    async fn converts(&self, a: impl Into<String> + Send, b: impl AsRef<Path> + Send) -> String {
        format!("{:?}", (a.into(), b.as_ref()))
    }
    #[api]
    async fn label(&self) -> &'static str {
        "echo"
    }
    #[api]
    async fn first_word<'t>(&self, text: &'t str) -> Result<Option<&'t str>, String> {
        Ok(text.split_whitespace().next())
    }
}

/// The same contract with owned types.
#[service(global, name = "Echo")]
trait Owns {
    #[api]
    async fn leaves(&self, a: String, b: Vec<u8>, c: User, d: PathBuf, e: OsString) -> String;
    #[api]
    async fn options(&self, a: Option<String>, b: Option<u8>, c: Option<Vec<String>>) -> String;
    #[api]
    async fn cows(&self, a: String, b: Vec<Vec<u8>>) -> String;
    #[api]
    async fn nested(
        &self,
        a: Vec<String>,
        b: Vec<(String, User)>,
        c: BTreeMap<String, User>,
        d: BTreeSet<String>,
        e: [String; 2],
    ) -> String;
    #[api]
    async fn lifetimes(&self, a: String, b: User) -> String;
    #[api]
    async fn converts(&self, a: String, b: PathBuf) -> String;
    #[api]
    async fn label(&self) -> String;
    #[api]
    async fn first_word(&self, text: String) -> Result<Option<String>, String>;
}

struct Echo;
impl Borrows for Echo {}

#[tokio::test(start_paused = true)]
async fn borrowed_values_arrive_as_in_a_local_call() {
    let nodes = pair(Echo).await;
    let client = BorrowsClient::new(&nodes.caller);
    let user = User("ada".to_owned());
    macro_rules! same {
        ($method:ident($($argument:expr),*)) => {
            assert_eq!(client.$method($($argument),*).await.unwrap(), Echo.$method($($argument),*).await)
        };
    }
    same!(leaves("a", &[1, 2], &user, Path::new("/b"), OsStr::new("c")));
    same!(options(Some("a"), &Some(1), Some(&["b", "c"])));
    same!(options(None, &None, None));
    same!(cows("a".into(), vec![Cow::Borrowed(&[1][..]), vec![2].into()]));
    same!(nested(&["a"], &[("b", user.clone())], &[("c", &user)].into(), ["d"].into(), ["e", "f"]));
    same!(lifetimes("a", &user));
    same!(converts("a", "/b"));
    same!(label());
    assert_eq!(client.first_word("a b").await.unwrap().as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn borrowing_an_argument_is_no_change_on_the_wire() {
    let keys = |info: &nebula::__private::ServiceInfo| -> Vec<_> {
        let methods = info.methods().iter();
        methods.map(|it| (it.signature(), it.key(), Vec::from_iter(it.shorter_keys()))).collect()
    };
    assert_eq!(keys(BorrowsClient::INFO), keys(OwnsClient::INFO));
    let nodes = pair(Echo).await;
    let old = OwnsClient::new(&nodes.caller);
    let reply = old.lifetimes("a".into(), User("b".into())).await.unwrap();
    assert_eq!(reply, r#"("a", User("b"))"#);
}

#[test]
fn static_cow_keeps_its_released_signature() {
    #[service]
    trait Labels {
        #[api]
        async fn set(&self, label: Cow<'static, str>) -> Cow<'static, str>;
    }
    assert_eq!(LabelsClient::INFO.methods()[0].signature(), "(Cow<'static,str>)->Cow<'static,str>");
}

#[tokio::test]
async fn call_does_not_borrow_its_arguments() {
    let client = BorrowsClient::local(Echo);
    let call = client.first_word(&String::from("a b"));
    assert_eq!(call.await.unwrap().as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn borrowed_argument_needs_no_clone() {
    #[derive(Deserialize, Serialize)]
    struct Ticket(u8, Option<Box<Ticket>>);

    #[service(global)]
    trait Gate {
        #[api]
        async fn sum(&self, one: &Ticket, more: &[Ticket], last: Option<&Ticket>) -> u8 {
            more.iter().chain([one]).chain(last).map(|ticket| ticket.0).sum()
        }
    }
    impl Gate for () {}
    let nodes = pair::<GateClient>(()).await;
    let (gate, ticket) = (GateClient::new(&nodes.caller), Ticket(1, None));
    assert_eq!(gate.sum(&ticket, &[Ticket(2, None)], Some(&ticket)).await, Ok(4));
    let too_deep = (0..200).fold(ticket, |inner, _| Ticket(0, Some(Box::new(inner))));
    let error = gate.sum(&too_deep, &[], None).await.unwrap_err();
    assert_eq!(error.executed(), Executed::No);
    assert!(error.to_string().contains("is nested deeper"), "{error}");
}
