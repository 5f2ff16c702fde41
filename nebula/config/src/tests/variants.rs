//! Layers that change the variant of an enum, or that use an alias.

use std::collections::HashSet;
use std::fmt::Debug;

use serde::de;

use super::*;

trait Config: Clone + Debug + DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static {}
impl<T: Clone + Debug + DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static> Config
    for T
{
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Field<T> {
    store: T,
}

fn layered<C: Config>(
    defaults: C,
    mut layers: Vec<ConfigChange>,
) -> Result<ConfigCell, ConfigError> {
    let sections = [(SectionId::Service, section(&SectionId::Service, defaults))];
    layers.insert(0, ConfigChange::Sections(sections.into()));
    ConfigCell::new(layers)
}

fn current<C: Config>(cell: &ConfigCell) -> C {
    C::clone(&cell.get(&SectionId::Service).unwrap())
}

/// Checks each step as a runtime update, and the first two also as lower layers.
#[track_caller]
fn assert_steps<C: Config>(defaults: &C, steps: &[(&str, C)]) {
    let cell = layered(defaults.clone(), Vec::new()).unwrap();
    for (text, expected) in steps {
        change(&cell, vec![runtime(text)]).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(&current::<C>(&cell), expected, "{text}");
    }
    change(&cell, vec![ConfigChange::Reset]).unwrap();
    assert_eq!(&current::<C>(&cell), defaults);

    for (layer, (text, expected)) in [file, start].into_iter().zip(steps) {
        change(&cell, vec![layer(text)]).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(&current::<C>(&cell), expected, "{text}");
    }
}

/// Checks the steps, which are inline tables, wherever a configuration can contain a `T`.
#[track_caller]
fn assert_steps_everywhere<T: Config>(defaults: T, steps: &[(&str, T)]) {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Flat<T> {
        #[serde(flatten)]
        inner: T,
        #[serde(default)]
        workers: u8,
        hosts: HashSet<String>,
    }

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "kind")]
    enum Buffered<T> {
        Only { inner: T },
    }

    #[track_caller]
    fn check<T: Config, C: Config>(
        template: &str,
        wrap: impl Fn(T) -> C,
        defaults: &T,
        steps: &[(&str, T)],
    ) {
        let texts = Vec::from_iter(steps.iter().map(|(text, _)| template.replace('$', text)));
        let values = steps.iter().map(|(_, value)| Field { store: wrap(value.clone()) });
        let steps = Vec::from_iter(texts.iter().map(String::as_str).zip(values));
        assert_steps(&Field { store: wrap(defaults.clone()) }, &steps);
    }

    let hosts = || HashSet::from(["a", "b", "c", "d"].map(String::from));
    let map = |value: T| {
        let untouched = ("c".to_owned(), defaults.clone());
        BTreeMap::from([("a".to_owned(), value.clone()), ("b".to_owned(), value), untouched])
    };
    check("store = $", |value| value, &defaults, steps);
    check("store = $", Some, &defaults, steps);
    check("store.store = $\ntypo = 1", |store| Field { store }, &defaults, steps);
    check("store.a = $\nstore.b = $", map, &defaults, steps);
    check("store.inner = $", |inner| Buffered::Only { inner }, &defaults, steps);
    let flat_map = |value| Flat { inner: map(value), workers: 3, hosts: hosts() };
    check("store.a = $\nstore.b = $", flat_map, &defaults, steps);
    check("store = $", |inner| Flat { inner, workers: 3, hosts: hosts() }, &defaults, steps);
}

macro_rules! storage {
    ($name:ident $(, $($attribute:tt)*)?) => {
        #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
        $(#[serde($($attribute)*)])?
        enum $name {
            Disk { path: String, size: u8 },
            Cloud { bucket: String, region: u8 },
        }

        impl $name {
            fn disk(path: &str, size: u8) -> Self {
                Self::Disk { path: path.into(), size }
            }

            fn cloud(bucket: &str, region: u8) -> Self {
                Self::Cloud { bucket: bucket.into(), region }
            }

            /// The texts select `Cloud`, change one field, and do the same for `Disk`.
            fn steps(texts: [&str; 4]) -> Vec<(&str, Self)> {
                let values = [Self::cloud("b", 1), Self::cloud("b", 2), Self::disk("p", 3), Self::disk("p", 4)];
                let steps = Vec::from_iter(texts.into_iter().zip(values));
                [steps.clone(), steps].concat()
            }
        }
    };
}

storage!(External);
storage!(Internal, tag = "type");
storage!(StrictInternal, tag = "type", deny_unknown_fields);
storage!(StrictAdjacent, tag = "t", content = "c", deny_unknown_fields);
storage!(Untagged, untagged);

#[test]
fn layer_changes_an_externally_tagged_variant() {
    let steps = External::steps([
        "{ Cloud = { bucket = 'b', region = 1 } }",
        "{ Cloud.region = 2 }",
        "{ Disk = { path = 'p', size = 3 } }",
        "{ Disk.size = 4 }",
    ]);
    assert_steps_everywhere(External::disk("tmp", 9), &steps);
}

#[test]
fn layer_changes_an_internally_tagged_variant() {
    let texts = [
        "{ type = 'Cloud', bucket = 'b', region = 1 }",
        "{ region = 2 }",
        "{ type = 'Disk', path = 'p', size = 3 }",
        "{ size = 4 }",
    ];
    assert_steps_everywhere(Internal::disk("tmp", 9), &Internal::steps(texts));
    assert_steps_everywhere(StrictInternal::disk("tmp", 9), &StrictInternal::steps(texts));
}

#[test]
fn layer_changes_an_adjacently_tagged_variant() {
    let steps = StrictAdjacent::steps([
        "{ t = 'Cloud', c = { bucket = 'b', region = 1 } }",
        "{ c.region = 2 }",
        "{ t = 'Disk', c = { path = 'p', size = 3 } }",
        "{ c.size = 4 }",
    ]);
    assert_steps_everywhere(StrictAdjacent::disk("tmp", 9), &steps);

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "t", content = "c")]
    enum Cache {
        Off,
        Entries(u8),
    }
    let steps = [("{ t = 'Off' }", Cache::Off), ("{ t = 'Entries', c = 2 }", Cache::Entries(2))];
    assert_steps_everywhere(Cache::Entries(1), &steps);
}

#[test]
fn layer_changes_an_untagged_variant() {
    let steps = Untagged::steps([
        "{ bucket = 'b', region = 1 }",
        "{ region = 2 }",
        "{ path = 'p', size = 3 }",
        "{ size = 4 }",
    ]);
    assert_steps_everywhere(Untagged::disk("tmp", 9), &steps);
}

#[test]
fn new_variant_inherits_a_shared_field_unless_its_type_differs() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Shared {
        Disk { path: u8, attempts: u8 },
        Cloud { bucket: u8, attempts: Option<u8> },
    }
    let cloud = Shared::Cloud { bucket: 2, attempts: Some(5) };
    assert_steps_everywhere(Shared::Disk { path: 1, attempts: 5 }, &[("{ bucket = 2 }", cloud)]);

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "t", content = "c", deny_unknown_fields)]
    enum Strict {
        Disk { path: u8, size: u8, attempts: u8 },
        Cloud { bucket: u8, attempts: u8 },
    }
    let steps = [("{ t = 'Cloud', c.bucket = 2 }", Strict::Cloud { bucket: 2, attempts: 5 })];
    assert_steps_everywhere(Strict::Disk { path: 1, size: 1, attempts: 5 }, &steps);

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "type")]
    enum Listen {
        Tcp { at: u16, backlog: u8 },
        Unix { at: Option<String>, backlog: u8, mode: u8 },
    }
    let unix = Field { store: Listen::Unix { at: None, backlog: 5, mode: 7 } };
    let tcp = Field { store: Listen::Tcp { at: 80, backlog: 5 } };
    let steps = [
        ("store = { type = 'Unix', mode = 7 }", unix),
        ("store = { type = 'Tcp', at = 80 }", tcp.clone()),
    ];
    assert_steps(&tcp, &steps);
}

#[test]
fn environment_completes_the_variant_that_a_file_selects() {
    let region = || environment(&[("USERS__STORE__REGION", "1")]);
    let cell = layered(
        Field { store: Untagged::disk("tmp", 9) },
        vec![file("store.bucket = 'b'"), region()],
    );
    assert_eq!(current::<Field<Untagged>>(&cell.unwrap()).store, Untagged::cloud("b", 1));

    let layers = vec![file("store = { type = 'Cloud', bucket = 'b' }"), region()];
    let cell = layered(Field { store: StrictInternal::disk("tmp", 9) }, layers);
    assert_eq!(
        current::<Field<StrictInternal>>(&cell.unwrap()).store,
        StrictInternal::cloud("b", 1)
    );

    let layers = vec![
        file("store.Cloud.bucket = 'b'"),
        environment(&[("USERS__STORE", "{ Cloud.region = 1 }")]),
    ];
    let cell = layered(Field { store: External::disk("tmp", 9) }, layers);
    assert_eq!(current::<Field<External>>(&cell.unwrap()).store, External::cloud("b", 1));
}

#[test]
fn variant_changes_where_the_defaults_have_none() {
    let steps = External::steps([
        "store.Cloud = { bucket = 'b', region = 1 }",
        "store.Cloud.region = 2",
        "store.Disk = { path = 'p', size = 3 }",
        "store.Disk.size = 4",
    ]);
    let steps =
        Vec::from_iter(steps.into_iter().map(|(text, value)| (text, Field { store: Some(value) })));
    assert_steps(&Field { store: None }, &steps);
    assert_steps(&Field { store: None }, &[steps[0].clone(), steps[2].clone()]);
}

#[test]
fn invalid_variant_is_reported_by_its_own_key() {
    let error = |text| {
        layered(Field { store: External::disk("tmp", 9) }, vec![file(text)])
            .unwrap_err()
            .to_string()
    };
    assert!(error("store.Cloud.bucket = 'b'").contains("`store.Cloud.region`"));
    assert!(error("store.Cloud = { bucket = 5, region = 1 }").contains("`store.Cloud.bucket`"));
    assert!(error("store.Clod.bucket = 'b'").contains("one of `Disk`, `Cloud`"));
}

#[test]
fn incomplete_untagged_variant_is_reported_as_unused() {
    let cell = layered(Field { store: Untagged::disk("tmp", 9) }, Vec::new()).unwrap();
    let plan = cell.plan(vec![file("store.bucket = 'b'")]).unwrap();
    let unused = Vec::from_iter(plan.unused.iter().map(ToString::to_string));
    assert_eq!(unused, ["unused key `store.bucket` in the file `users.toml`, line 1"]);
}

#[test]
fn alias_overrides_and_merges_like_the_name_of_its_field() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Aliased {
        #[serde(alias = "dir", alias = "folder")]
        path: u8,
        #[serde(default)]
        depth: u8,
        #[serde(alias = "connections")]
        pool: Pool,
    }
    let value = |path, max| Aliased { path, depth: 0, pool: Pool { max, password: "mine".into() } };
    let steps = [
        ("{ dir = 2, connections.max = 3 }", value(2, 3)),
        ("{ folder = 4 }", value(4, 3)),
        ("{ path = 5, pool.max = 6 }", value(5, 6)),
        ("{ dir = 7 }", value(7, 6)),
    ];
    assert_steps_everywhere(value(1, 1), &steps);

    let cell = layered(value(1, 1), vec![file("path = 2"), environment(&[("USERS__DIR", "3")])]);
    assert_eq!(current::<Aliased>(&cell.unwrap()), value(3, 1));
    let error = |text| layered(value(1, 1), vec![file(text)]).unwrap_err().to_string();
    assert!(error("path = 2\ndir = 3").contains("`path` is set twice"));
    assert!(error("dir = 'x'").contains("expected an integer"));
}

#[test]
fn alias_of_a_variant_merges_but_a_variant_with_the_same_fields_does_not() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    enum Role {
        #[serde(alias = "master")]
        Primary(Pool),
        Replica(Pool),
    }
    let primary = |max| Field { store: Role::Primary(Pool { max, password: "mine".into() }) };
    let replica = Field { store: Role::Replica(Pool { max: 3, ..Pool::default() }) };
    assert_steps(
        &primary(1),
        &[("store.master.max = 2", primary(2)), ("store.Replica.max = 3", replica)],
    );
}

#[test]
fn variants_that_wrap_a_value_or_share_a_field_name_replace_each_other() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    enum Case {
        One { field: bool },
        Two { field: String },
    }
    let steps = [("Two.field = 'x'", Case::Two { field: "x".into() })];
    assert_steps(&Case::One { field: true }, &steps);

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Either {
        Left(Field<u8>),
        Right(Limit),
    }
    let steps = [("{ per_second = 2 }", Either::Right(Limit { per_second: 2 }))];
    assert_steps_everywhere(Either::Left(Field { store: 1 }), &steps);
}

#[test]
fn later_layer_hides_no_error_of_an_earlier_one() {
    for text in ["pool.max = 'many'", "plugins.limit.per_secnd = 1"] {
        error_of(vec![file(text), start("pool.password = 'x'\nplugins.limit.per_second = 2")]);
    }

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(try_from = "Pool")]
    struct Checked {
        max: u32,
        password: String,
    }

    impl TryFrom<Pool> for Checked {
        type Error = &'static str;

        fn try_from(Pool { max, password }: Pool) -> Result<Self, Self::Error> {
            if max > 10 && password.len() < 5 {
                Err("too weak")
            } else {
                Ok(Self { max, password })
            }
        }
    }
    let defaults = Checked { max: 1, password: "x".into() };
    assert!(
        layered(defaults, vec![file("max = 11")]).unwrap_err().to_string().contains("too weak")
    );
}

/// A `T` whose serialized numbers add up to at most 100.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Shares<T>(T);

impl<'de, T: Deserialize<'de> + Serialize> Deserialize<'de> for Shares<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let shares = T::deserialize(deserializer)?;
        let table = toml::Table::try_from(&shares).unwrap();
        let sum: i64 = table.values().filter_map(toml::Value::as_integer).sum();

        // A check may use any of these errors.
        match sum {
            ..=100 => Ok(Self(shares)),
            101..=110 => Err(de::Error::custom("over 100")),
            111..=120 => Err(de::Error::invalid_value(de::Unexpected::Map, &"at most 100")),
            _ => Err(de::Error::invalid_length(table.len(), &"fewer shares")),
        }
    }
}

#[test]
fn no_lower_value_is_dropped_to_pass_validation() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Optional {
        eu: Option<u8>,
        us: Option<u8>,
        asia: Option<u8>,
    }

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Flat {
        #[serde(flatten)]
        regions: BTreeMap<String, u8>,
    }

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(tag = "kind")]
    enum Tagged<T> {
        Only(T),
    }

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(untagged)]
    enum Either<T> {
        Name(String),
        Table(T),
    }

    #[track_caller]
    fn assert_rejected<T: Config>(store: T) {
        let defaults = Field { store };
        let cell = layered(defaults.clone(), Vec::new()).unwrap();
        for text in ["store.us = 50", "store.asia = 10", "store.asia = 20", "store.asia = 30"] {
            for layer in [file, runtime] {
                assert!(change(&cell, vec![layer(text)]).is_err(), "{text}");
                assert_eq!(current::<Field<T>>(&cell), defaults, "{text}");
            }
        }
    }

    let regions = || BTreeMap::from([("eu".to_owned(), 60_u8), ("us".to_owned(), 40)]);
    let optional = || Optional { eu: Some(60), us: Some(40), asia: None };
    assert_rejected(Shares(regions()));
    assert_rejected(Shares(optional()));
    assert_rejected(Shares(Flat { regions: regions() }));
    assert_rejected(Tagged::Only(Shares(regions())));
    assert_rejected(Either::Table(Shares(regions())));
    assert_rejected(Either::Table(Shares(optional())));
}

#[test]
fn new_variant_resets_no_other_field_to_pass_validation() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Unchecked<T> {
        store: T,
        #[serde(default)]
        fsync: bool,
    }

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(try_from = "Unchecked<T>", bound(deserialize = "T: Debug + Deserialize<'de>"))]
    struct Checked<T> {
        store: T,
        fsync: bool,
    }

    impl<T: Debug> TryFrom<Unchecked<T>> for Checked<T> {
        type Error = &'static str;

        fn try_from(Unchecked { store, fsync }: Unchecked<T>) -> Result<Self, Self::Error> {
            let is_cloud = format!("{store:?}").starts_with("Cloud");
            if fsync && is_cloud { Err("fsync needs a disk") } else { Ok(Self { store, fsync }) }
        }
    }

    #[track_caller]
    fn is_accepted<T: Config>(store: T, text: &str) -> bool {
        let defaults = Checked { store, fsync: true };
        let cell = layered(defaults.clone(), Vec::new()).unwrap();
        let result = change(&cell, vec![runtime(text)]);
        assert_eq!(current::<Checked<T>>(&cell), defaults, "{text}");
        result.is_ok()
    }

    let text = "store = { type = 'Cloud', bucket = 'b', region = 1 }";
    assert!(!is_accepted(StrictInternal::disk("tmp", 9), text));
    assert!(!is_accepted(External::disk("tmp", 9), "store.Cloud = { bucket = 'b', region = 1 }"));
    // The keys stay unused.
    assert!(is_accepted(Untagged::disk("tmp", 9), "store = { bucket = 'b', region = 1 }"));
}

#[test]
fn layer_changes_a_flattened_variant_in_a_struct_that_denies_unknown_fields() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    #[serde(deny_unknown_fields)]
    struct Strict {
        #[serde(flatten)]
        store: External,
    }

    let steps =
        [("Cloud = { bucket = 'b', region = 1 }", Strict { store: External::cloud("b", 1) })];
    assert_steps(&Strict { store: External::disk("tmp", 9) }, &steps);
}

#[test]
fn layer_changes_an_untagged_variant_that_denies_unknown_fields() {
    storage!(Strict, untagged, deny_unknown_fields);

    let steps = Strict::steps([
        "{ bucket = 'b', region = 1 }",
        "{ region = 2 }",
        "{ path = 'p', size = 3 }",
        "{ size = 4 }",
    ]);
    let texts = Vec::from_iter(steps.iter().map(|(text, _)| format!("store = {text}")));
    let values = steps.into_iter().map(|(_, store)| Field { store });
    let steps = Vec::from_iter(texts.iter().map(String::as_str).zip(values));
    assert_steps(&Field { store: Strict::disk("tmp", 9) }, &steps);
}

#[test]
fn unknown_keys_in_a_large_map_take_few_probes() {
    use std::cell::Cell;

    thread_local!(static READS: Cell<usize> = const { Cell::new(0) });

    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Route {
        #[serde(deserialize_with = "counted")]
        weight: u8,
    }

    fn counted<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
        READS.update(|reads| reads + 1);
        u8::deserialize(deserializer)
    }

    // How often each entry is read, if a file has the map and a patch follows.
    let reads_per_entry = |entries: usize, typos: usize, patch: &str| {
        let line = |index| {
            let typo = if index < typos { ", typo = 1" } else { "" };
            format!("store.r{index} = {{ weight = 1{typo} }}\n")
        };
        let layers = vec![file(&String::from_iter((0..entries).map(line))), runtime(patch)];

        READS.set(0);
        let cell = layered(Field { store: BTreeMap::<String, Route>::new() }, layers).unwrap();
        assert_eq!(current::<Field<BTreeMap<String, Route>>>(&cell).store["r0"].weight, 2);
        READS.get() / entries
    };

    for (typos, patch) in [
        (1, "store.r0.weight = 2"),
        (200, "store.r0.weight = 2"),
        (0, "store.r0 = { weight = 2, typo = 1 }"),
        (0, "store.r0.weight = 2\nstore.new = { weight = 1, typo = 1 }"),
    ] {
        let (small, large) =
            (reads_per_entry(20, typos, patch), reads_per_entry(200, typos, patch));
        assert!(
            small > 0 && large < 2 * small,
            "{typos} typos, {patch}: {small} and {large} reads"
        );
    }
}
