//! Tests values from code whose serialization is lossy.

use std::collections::HashSet;

use serde::Serializer;

use super::*;

/// Starts a service with `code` as its defaults, and these layers.
fn started<C>(code: C, mut layers: Vec<ConfigChange>) -> Result<ConfigCell, ConfigError>
where
    C: DeserializeOwned + Serialize + Send + Sync + 'static,
{
    let sections = [(SectionId::Service, section(&SectionId::Service, code))];
    layers.insert(0, ConfigChange::Sections(sections.into()));
    ConfigCell::new(layers)
}

/// Returns the configuration merged with this file, or the key whose value would be lost.
fn merged<C>(code: C, text: &str) -> Result<C, String>
where
    C: Clone + DeserializeOwned + Serialize + Send + Sync + 'static,
{
    let cell = started(code, vec![file(text)]).map_err(lost_key)?;
    Ok(C::clone(&cell.get(&SectionId::Service).unwrap()))
}

fn lost_key(error: ConfigError) -> String {
    assert!(matches!(error, ConfigError::NotWritten { .. }), "{error}");
    error.key().unwrap().to_owned()
}

fn patch(cell: &ConfigCell, value: &impl Serialize) -> Result<(), String> {
    let layer = LayerValues::runtime(Patch::of(value).unwrap()).unwrap();
    change(cell, vec![ConfigChange::Layer(layer)]).map(drop).map_err(lost_key)
}

/// A configuration whose `port` is overridden by a file.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct With<T> {
    port: u16,
    it: T,
}

fn with<T>(it: T) -> With<T> {
    With { port: 1, it }
}

fn lost<T>(it: T) -> String
where
    T: Clone + DeserializeOwned + Serialize + Send + Sync + 'static,
{
    merged(with(it), "port = 2").err().expect("the merge should be rejected")
}

#[track_caller]
fn assert_preserved<T>(it: T)
where
    T: Clone + std::fmt::Debug + PartialEq + DeserializeOwned + Serialize + Send + Sync + 'static,
{
    assert_eq!(merged(with(it.clone()), "port = 2"), Ok(With { port: 2, it }));
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Login {
    #[serde(alias = "account", alias = "who")]
    user: String,
    #[serde(default, skip_serializing, alias = "tan")]
    pin: u32,
}

fn login() -> Login {
    Login { user: "ada".into(), pin: 4711 }
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Access {
    Basic(Login),
    Bearer {
        realm: String,
        #[serde(skip_serializing)]
        token: Option<String>,
    },
    Pair(u8, u8, #[serde(default, skip_serializing)] u8),
}

#[test]
fn unserialized_field_is_rejected_by_name_when_a_layer_changes_the_section() {
    assert_eq!(lost(login()), "it.pin");
    assert_eq!(lost(Some(Box::new(login()))), "it.pin");
    assert_eq!(lost(vec![login(), login()]), "it[0].pin");
    assert_eq!(lost(BTreeMap::from([("eu west".to_owned(), login())])), "it.\"eu west\".pin");
    assert_eq!(lost(Access::Basic(login())), "it.Basic.pin");
    let bearer = Access::Bearer { realm: "shop".into(), token: Some("t".into()) };
    assert_eq!(lost(bearer), "it.Bearer.token");
    assert_eq!(lost(Access::Pair(1, 2, 3)), "it.Pair");
}

#[test]
fn field_that_is_never_written_counts_when_no_layer_changes_the_section() {
    for text in ["", "port = 1"] {
        assert_eq!(merged(with(login()), text), Ok(with(login())));
    }
    let cell = started(with(login()), Vec::new()).unwrap();
    let error = change(&cell, vec![runtime("port = 2")]).unwrap_err().to_string();
    assert_eq!(
        error,
        "`it.pin` in the code defaults would be lost, because its type skips or masks it when \
         serialized; set it in the file or the environment, or make the type serialize it"
    );
    assert_eq!(cell.get::<With<Login>>(&SectionId::Service).unwrap().it, login());
}

#[test]
fn field_that_is_never_written_may_come_from_another_layer() {
    for text in ["it.pin = 7", "it.tan = 7"] {
        assert_eq!(merged(with(login()), text).unwrap().it.pin, 7);
    }
    let replaced = merged(with(vec![login()]), "it = [{ who = 'bob' }]").unwrap();
    assert_eq!(replaced.it, [Login { user: "bob".into(), pin: 0 }]);
    let added = merged(with(BTreeMap::<String, Login>::new()), "it.eu.user = 'bob'").unwrap();
    assert_eq!(added.it["eu"].pin, 0);
}

#[test]
fn elements_that_a_custom_merge_keeps_are_checked() {
    let append = |old: &toml::Table, new: &toml::Table| {
        let mut all = old.clone();
        all["it"].as_array_mut().unwrap().extend(new["it"].as_array().unwrap().clone());
        Ok(Some(all))
    };
    let section = section(&SectionId::Service, with(vec![login()])).with_merge(Arc::new(append));
    let sections = ConfigChange::Sections([(SectionId::Service, section)].into());
    let error = ConfigCell::new(vec![sections, file("it = [{ user = 'bob' }]")]).unwrap_err();
    assert_eq!(lost_key(error), "it[0].pin");
}

#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(default)]
struct Retry {
    #[serde(skip_serializing_if = "is_zero", alias = "attempts")]
    times: u8,
    #[serde(alias = "wait")]
    pause: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    codes: Vec<u16>,
}

impl Default for Retry {
    fn default() -> Self {
        Self { times: 3, pause: Some(100), limit: Some(9), codes: Vec::new() }
    }
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "kind")]
enum Tagged {
    Never,
    Again(Retry),
}

#[test]
fn skipped_value_is_rejected_by_name_when_it_does_not_round_trip() {
    let never = || Retry { times: 0, ..Retry::default() };
    assert_eq!(lost(never()), "it.times");
    assert_eq!(lost(vec![Retry::default(), never()]), "it[1].times");
    assert_eq!(lost(Flat { inner: never() }), "it.times");
    assert_eq!(lost(Tagged::Again(never())), "it.times");
    for text in ["it.times = 5", "it.attempts = 5"] {
        assert_eq!(merged(with(never()), text).unwrap().it.times, 5);
    }
    let other = merged(with(Tagged::Never), "it.kind = 'Again'").unwrap();
    assert_eq!(other.it, Tagged::Again(Retry::default()));
}

#[test]
fn none_is_preserved_when_the_field_default_is_some() {
    let none = || Retry { pause: None, limit: None, ..Retry::default() };
    assert_preserved(none());
    assert_preserved(vec![Retry::default(), none()]);
    assert_preserved(Flat { inner: none() });
    assert_preserved(Tagged::Again(none()));
    for text in ["it.pause = 5", "it.wait = 5"] {
        assert_eq!(merged(with(none()), text).unwrap().it, Retry { pause: Some(5), ..none() });
    }
}

/// A string that serializes with one of several kinds of mask.
#[derive(Clone, Debug, Deserialize, PartialEq)]
struct Masked<const KIND: u8>(String);

impl<const KIND: u8> Serialize for Masked<KIND> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match (KIND, self.0.split_once('@')) {
            (0, _) => to.serialize_str("(not shown)"),
            (1, _) => to.serialize_str(""),
            (2, _) => to.serialize_str(&"#".repeat(self.0.chars().count())),
            (3, _) => to.serialize_newtype_struct("Masked", "-"),
            (_, Some((_, host))) => to.serialize_str(&format!("***@{host}")),
            (_, None) => to.serialize_str(&self.0),
        }
    }
}

fn masked<const KIND: u8>() -> Masked<KIND> {
    Masked("s3cret@db".into())
}

/// Deserializes from any string, and serializes to either `loud` or `quiet`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(from = "String", into = "String")]
struct Lenient(bool);

impl From<String> for Lenient {
    fn from(text: String) -> Self {
        Self(text == "loud")
    }
}

impl From<Lenient> for String {
    fn from(Lenient(is_loud): Lenient) -> Self {
        if is_loud { "loud" } else { "quiet" }.into()
    }
}

#[test]
fn masked_string_is_rejected_by_name_when_no_layer_replaces_it() {
    let each = [lost(masked::<0>()), lost(masked::<1>()), lost(masked::<2>())];
    assert_eq!((each, lost(masked::<3>())), (["it"; 3].map(String::from), "it".into()));
    assert_eq!(lost(Some(vec![masked::<4>()])), "it[0]");
    assert_eq!(lost(Flat { inner: with(masked::<0>()) }), "it.it");
    // A mask is still detected among strings that cannot be altered.
    let ids: Vec<_> = (0..40).map(uuid::Uuid::from_u128).collect();
    let days: Vec<chrono::NaiveDate> = (1..=28).map(day_of_may).collect();
    assert_eq!(lost((ids, days, masked::<0>())), "it[2]");
    assert_eq!(merged(with(masked::<1>()), "it = 'new'").unwrap().it.0, "new");
}

fn day_of_may(day: u32) -> chrono::NaiveDate {
    chrono::NaiveDate::from_ymd_opt(2026, 5, day).unwrap()
}

#[test]
fn values_are_preserved_when_serialization_is_lossless() {
    assert_preserved(Retry::default());
    assert_preserved((Lenient(true), Lenient(false), "***".to_owned(), String::new()));
    assert_preserved((
        Masked::<4>("db".into()),
        day_of_may(1),
        std::time::Duration::from_millis(7),
    ));
    let retry =
        |times| Retry { times, codes: vec![500; usize::from(times % 2)], ..Retry::default() };
    assert_preserved((1..30).map(retry).collect::<HashSet<_>>());
}

#[test]
fn unmasked_strings_are_preserved_when_they_round_trip() {
    #[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    #[serde(transparent)]
    struct Zone(String);
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "type")]
    struct Disk {
        size: u32,
    }
    let zones = ["eu-west-1a", "eu-west-1b", "/srv/a", "/srv/b"].map(|zone| Zone(zone.into()));
    assert_preserved(std::collections::BTreeSet::from(zones));
    assert_preserved(Disk { size: 7 });
}

#[test]
fn plugin_defaults_are_rejected_with_the_section_key() {
    let sections = [(plugin("ldap"), section(&plugin("ldap"), with(login())))];
    let layers = vec![ConfigChange::Sections(sections.into()), start("plugins.ldap.port = 2")];
    assert_eq!(lost_key(ConfigCell::new(layers).unwrap_err()), "plugins.ldap.it.pin");
}

#[test]
fn patch_is_rejected_by_name_when_its_type_skips_a_value() {
    let codes = |codes: &[u16]| with(Retry { codes: codes.to_vec(), ..Retry::default() });
    let cell = started(codes(&[]), Vec::new()).unwrap();
    assert_eq!(patch(&cell, &codes(&[])), Ok(()));
    assert_eq!(patch(&cell, &codes(&[503])), Ok(()));
    assert_eq!(patch(&cell, &Box::new(codes(&[]))), Err("it.codes".into()));

    let cell = started(with(login()), vec![file("it.pin = 7")]).unwrap();
    assert_eq!(patch(&cell, &with(login())), Err("it.pin".into()));
    // The patch and the service's current value serialize to the same mask.
    let cell = started(with(masked::<0>()), Vec::new()).unwrap();
    assert_eq!(patch(&cell, &with(Masked::<0>("new".into()))), Err("it".into()));

    let sections = [(plugin("ldap"), section(&plugin("ldap"), login()))];
    let cell = ConfigCell::new(vec![ConfigChange::Sections(sections.into())]).unwrap();
    let nested = BTreeMap::from([("plugins", BTreeMap::from([("ldap", login())]))]);
    assert_eq!(patch(&cell, &nested), Err("plugins.ldap.pin".into()));
    let added = LayerValues::plugin(&"ldap".into(), Patch::of(&login()).unwrap()).unwrap();
    let error = change(&cell, vec![ConfigChange::Layer(added)]).unwrap_err();
    assert!(error.to_string().ends_with("pass the patch as a TOML string or a table"), "{error}");
}

#[test]
fn patch_ignores_none_and_fields_that_a_separate_patch_type_omits() {
    #[derive(Serialize)]
    struct RetryChange {
        #[serde(skip_serializing_if = "Option::is_none")]
        times: Option<u8>,
        codes: [u16; 1],
    }
    let cell = started(Retry::default(), Vec::new()).unwrap();
    let none = Retry { times: 5, pause: None, limit: None, codes: Vec::new() };
    assert_eq!(patch(&cell, &none), Ok(()));
    assert_eq!(patch(&cell, &RetryChange { times: None, codes: [429] }), Ok(()));
    let expected = Retry { times: 5, codes: vec![429], ..Retry::default() };
    assert_eq!(*cell.get::<Retry>(&SectionId::Service).unwrap(), expected);

    let cell = started(with(masked::<0>()), Vec::new()).unwrap();
    assert_eq!(patch(&cell, &BTreeMap::from([("it", "new")])), Ok(()));
    assert_eq!(cell.get::<With<Masked<0>>>(&SectionId::Service).unwrap().it.0, "new");
}

#[test]
fn skipped_field_is_kept_before_validation() {
    #[derive(Deserialize, Serialize)]
    struct Client {
        port: u16,
        #[serde(skip)]
        token: u8,
    }
    let schema = || {
        Schema::checked(Client { port: 1, token: 7 }, |client| match client.token {
            0 => Err(Invalid::new("token", "must be set")),
            _ => Ok(()),
        })
    };
    let start = |schema: Schema| {
        let sections = [(SectionId::Service, schema.section(&SectionId::Service)?)];
        ConfigCell::new(vec![ConfigChange::Sections(sections.into()), file("port = 2")])
    };
    start(schema()).unwrap_err();
    let cell = start(schema().keep(|code: &Client, merged| merged.token = code.token)).unwrap();
    change(&cell, vec![runtime("port = 3")]).unwrap();
    let client = cell.get::<Client>(&SectionId::Service).unwrap();
    assert_eq!((client.port, client.token), (3, 7));
    let mistyped = start(schema().keep(|_: &Store, _| ()));
    assert!(matches!(mistyped, Err(ConfigError::Unwritable { .. })));
}
