//! Serde's attributes: no value is dropped or reset silently.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use super::*;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct With<T> {
    port: u16,
    inner: T,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

/// Applies runtime updates to a configuration whose key `inner` has this default.
fn updated<T: Config>(inner: T, updates: &[&str]) -> Result<T, String> {
    merged(With { port: 1, inner }, updates.iter().map(|text| update(text))).map(|with| with.inner)
}

#[track_caller]
fn assert_preserved<T: Config + Debug + PartialEq>(inner: T) {
    assert_eq!(updated(inner.clone(), &["port = 2"]), Ok(inner));
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum External {
    Off,
    Fixed(u8),
    Range { from: u8, to: u8 },
    Pair(u8, u8),
}

#[test]
fn latest_layer_selects_an_externally_tagged_variant() {
    let range = || External::Range { from: 1, to: 2 };
    for (updates, expected) in [
        (&["inner.Range.to = 5"][..], External::Range { from: 1, to: 5 }),
        (&["inner = 'Off'"], External::Off),
        (&["inner = 'Off'", "inner.Pair = [3, 4]"], External::Pair(3, 4)),
        (&["inner.Fixed = 3"], External::Fixed(3)),
        (&["inner.Fixed = 3", "inner.Range.to = 2"], range()),
        (&["inner.Fixed = 3", "inner.Range.to = 2", "inner.Fixed = 3"], External::Fixed(3)),
    ] {
        assert_eq!(updated(range(), updates), Ok(expected), "{updates:?}");
    }

    for (text, expected) in [
        ("inner = 'On'", "expected one of `Off`, `Fixed`, `Range`, `Pair`, found \"On\""),
        ("inner = { Fixed = 1, Pair = [1, 2] }", "expected one of `Off`"),
        ("inner.Fixed = 'x'", "`inner.Fixed` in a runtime update, line 1: expected u8"),
        ("inner.Pair = [1, 2, 3]", "found an array of length 3"),
        ("inner.Range.ot = 1", "unknown key `inner.Range.ot`"),
    ] {
        assert_error(updated(range(), &[text]), expected);
    }
    let incomplete = updated(External::Off, &["inner.Range.to = 1"]);
    assert_error(incomplete, "missing value for `inner.Range.from`");
}

#[test]
fn changed_tag_leaves_the_keys_of_the_earlier_variant_behind() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "kind")]
    enum Backend {
        Memory { size: u32 },
        Disk { path: String },
    }
    let memory = || Backend::Memory { size: 1 };
    let disk = "inner = { kind = 'Disk', path = '/a' }";
    assert_eq!(updated(memory(), &[disk]), Ok(Backend::Disk { path: "/a".into() }));
    assert_eq!(updated(memory(), &[disk, "inner.kind = 'Memory'"]), Ok(memory()));
    assert_error(updated(memory(), &[disk, "inner.size = 2"]), "unknown key `inner.size`");

    // A layer that only repeats the tag hides no typo.
    let layers = [sources("siez = 2", &[("U__KIND", "Memory")])];
    assert_error(merged(memory(), layers), "line 1, did you mean `size`?");
}

#[test]
fn untagged_variant_never_changes_silently() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Shadowed {
        Plain { port: u16 },
        Tls { port: u16, cert: String },
    }
    let tls = || Shadowed::Tls { port: 443, cert: "a.pem".into() };
    assert_eq!(merged(tls(), []), Ok(tls()));
    assert_eq!(
        merged(tls(), [update("port = 8443")]).unwrap_err(),
        "cannot apply the values in a runtime update, line 1: they would select an enum variant \
         that drops `cert` in the code defaults; give the enum a `#[serde(tag = \"..\")]`"
    );

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Listener {
        Tls { port: u16, cert: String },
        Plain { port: u32 },
    }
    let tls = |port| Listener::Tls { port, cert: "a.pem".into() };
    assert_eq!(merged(tls(443), [update("port = 8443")]), Ok(tls(8443)));
    assert_error(merged(tls(443), [update("port = 70000")]), "drops `cert`");
    assert_eq!(merged(Listener::Plain { port: 1 }, [update("cert = 'a.pem'")]), Ok(tls(1)));
    assert_error(merged(Listener::Plain { port: 1 }, [update("crt = 'a'")]), "unknown key `crt`");
}

#[test]
fn unknown_key_is_found_in_flattened_structs_and_in_arrays() {
    let flat = || Flat { inner: Pool::default() };
    assert_eq!(updated(flat(), &["inner.max = 2"]).unwrap().inner.max, 2);
    assert_error(
        updated(flat(), &["inner.maxx = 2"]),
        "`inner.maxx` in a runtime update, line 1, did",
    );
    assert_error(updated(vec![Pool::default()], &["inner = [{ mx = 2 }]"]), "`inner[0].mx`");
    assert_error(updated(vec![flat()], &["inner = [{ max = 1 }, { mx = 2 }]"]), "`inner[1].mx`");
}

#[test]
fn reordered_set_has_no_unknown_keys() {
    #[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    #[serde(tag = "kind")]
    enum Sink {
        File { path: String },
        Port { number: u16 },
    }
    let text = "inner = [{ kind = 'Port', number = 1 }, { kind = 'File', path = 'a' }]";
    let expected = BTreeSet::from([Sink::File { path: "a".into() }, Sink::Port { number: 1 }]);
    assert_eq!(updated(BTreeSet::new(), &[text]), Ok(expected));
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Retry {
    #[serde(skip_serializing_if = "is_zero", alias = "attempts")]
    times: u8,
    pause: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    codes: Vec<u16>,
}

impl Default for Retry {
    fn default() -> Self {
        Self { times: 3, pause: Some(100), codes: Vec::new() }
    }
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

#[test]
fn none_is_preserved_when_the_field_default_is_some() {
    let none = || Retry { pause: None, ..Retry::default() };
    assert_preserved(none());
    assert_preserved(vec![Retry::default(), none()]);
    assert_preserved(Flat { inner: none() });
    assert_eq!(updated(none(), &["inner.pause = 5"]).unwrap().pause, Some(5));
    assert_error(updated(none(), &["inner.paus = 5"]), "did you mean `pause`?");
}

const WOULD_RESET: &str = "which would be reset; copy that field with `Schema::keep`";

#[test]
fn omitted_value_is_rejected_when_it_does_not_round_trip() {
    let never = || Retry { times: 0, ..Retry::default() };
    assert_error(updated(never(), &["port = 2"]), WOULD_RESET);
    assert_error(updated(vec![never()], &["port = 2"]), WOULD_RESET);
    assert_eq!(updated(Retry::default(), &["inner.times = 0"]), Ok(never()));
}

#[test]
fn skipped_field_is_found_wherever_it_is() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Padded {
        size: u64,
        level: u8,
        #[serde(skip)]
        is_verified: bool,
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    enum Variant {
        Tuple(u8, u8, #[serde(skip)] bool),
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Flattened {
        #[serde(flatten)]
        padded: Padded,
    }
    let padded = |is_verified| Padded { size: 1, level: 2, is_verified };

    assert_error(updated(padded(true), &["port = 2"]), WOULD_RESET);
    assert_error(updated(Variant::Tuple(1, 2, true), &["port = 2"]), WOULD_RESET);
    assert_error(updated(Flattened { padded: padded(true) }, &["port = 2"]), WOULD_RESET);
    assert_eq!(updated(padded(false), &["port = 2"]), Ok(padded(false)));
}

#[test]
fn alias_conflicts_only_with_a_lower_layer() {
    assert_error(updated(Retry::default(), &["inner.attempts = 5"]), "write `times` instead");
    assert_eq!(updated(Vec::<Retry>::new(), &["inner = [{ attempts = 5 }]"]).unwrap()[0].times, 5);
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Client {
    retries: u8,
    proxy: Option<String>,
    #[serde(skip)]
    token: String,
}

fn client() -> Client {
    Client { retries: 1, proxy: None, token: "secret".into() }
}

#[test]
fn skipped_field_is_not_reset() {
    let expected = WOULD_RESET;
    assert_eq!(merged(client(), [file("retries = 1")]), Ok(client()));
    assert_error(merged(client(), [file("retries = 2")]), expected);
    assert_error(updated(Some(Box::new(client())), &["port = 2"]), expected);
    assert_error(updated(vec![client()], &["port = 2"]), expected);

    // A struct that only a layer creates has nothing to lose.
    assert_eq!(updated(None::<Client>, &["inner.retries = 2"]).unwrap().unwrap().token, "");
}

#[test]
fn skipped_field_is_kept_before_validation() {
    let schema = || {
        Schema::checked(client(), |client| match &*client.token {
            "" => Err(Invalid::new("token", "must be set")),
            _ => Ok(()),
        })
    };
    let kept = schema().keep(|code: &Client, merged| merged.token.clone_from(&code.token));
    let layers = [service(kept), update("retries = 3")];
    assert_eq!(merged(client(), layers), Ok(Client { retries: 3, ..client() }));
    let layers = [service(schema().keep(|_: &Client, _| ())), update("retries = 3")];
    assert_error(merged(client(), layers), WOULD_RESET);
    let layers = [service(schema().keep(|_: &Store, _| ())), update("retries = 3")];
    assert_error(merged(client(), layers), "`keep` expects the type");
}

#[test]
fn unserialized_or_masked_secret_is_not_reset() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Login {
        #[serde(default, skip_serializing)]
        pin: u32,
    }
    assert_error(updated(Login { pin: 4711 }, &["port = 2"]), WOULD_RESET);
    assert_eq!(updated(Login { pin: 0 }, &["inner.pin = 7"]), Ok(Login { pin: 7 }));

    #[derive(Clone, Debug, Deserialize, PartialEq)]
    struct Masked(String);
    impl Serialize for Masked {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_str("xxx")
        }
    }
    let masked = || Masked("secret".into());
    assert_error(updated(masked(), &["port = 2"]), WOULD_RESET);
}

#[test]
fn ordinary_types_are_preserved() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "kind", content = "value")]
    enum Adjacent {
        Off,
        Named(String),
    }
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "type")]
    struct Disk {
        size: u32,
    }
    assert_preserved(Disk { size: 7 });
    assert_preserved((Adjacent::Off, Adjacent::Named("a".into())));
    assert_preserved((Retry::default(), Store::default(), External::Pair(1, 2)));
    assert_preserved((Duration::from_millis(7), std::time::UNIX_EPOCH, 1..=5_u32, 'é', 0.1_f32));
    assert_preserved("[::1]:80".parse::<std::net::SocketAddr>().unwrap());
    assert_preserved(BTreeMap::from([("eu west".to_owned(), Some(1)), ("us".to_owned(), None)]));

    let day = |text: &str| text.parse::<toml::value::Datetime>().unwrap();
    assert_preserved(day("2026-11-21"));
    assert_eq!(updated(day("2026-11-21"), &["inner = 2027-01-02"]), Ok(day("2027-01-02")));
}
