//! Traverses a type position by position, and names the types it encounters.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::definitions::{any_of, gap, reference, with_gap};
use crate::notes::{Note, Observations};
use crate::place::{Place, ReadValue, Step};
use crate::sample::Sample;
use crate::wanted::{ADJACENT, ExpectedType, Kind, pascal_case, schema_of};

/// The maximum number of values read in one traversal of a type.
const MAX_STEPS: usize = 1_000_000;
/// The maximum nesting depth that is described.
const MAX_LEVELS: usize = 48;
/// The number of fields whose types are compared to distinguish two structs with the same name.
const MAX_COMPARED: i64 = 64;
/// The maximum number of samples kept per type.
pub(super) const MAX_SAMPLES: usize = 256;

/// The inferred schema and sample values of the type at one position.
#[derive(Clone, Default)]
pub(super) struct Inferred {
    pub(super) schema: Value,
    /// A minimal value that the type accepted.
    pub(super) least: Option<Sample>,
    /// Values that the type may accept, which together cover all its fields and variants.
    pub(super) samples: Vec<Sample>,
}

impl Inferred {
    pub(super) fn new(schema: Value, least: Option<Sample>) -> Self {
        Self { schema, samples: least.iter().cloned().collect(), least }
    }

    /// A type that has accepted these samples, of which the first is minimal.
    pub(super) fn accepting(schema: Value, samples: Vec<Sample>) -> Self {
        Self { schema, least: samples.first().cloned(), samples }
    }

    pub(super) fn gap(why: &str) -> Self {
        Self::new(gap(why), None)
    }

    /// The union of these types. `keyword` is `anyOf`, or `oneOf` if the types are disjoint.
    pub(super) fn union(keyword: &str, all: Vec<Self>) -> Self {
        let least = all.iter().find_map(|one| one.least.clone());
        // Round-robin, so that each type is represented before the limit is reached.
        let turn = |at| all.iter().filter_map(move |one| one.samples.get(at).cloned());
        let turns = all.iter().map(|one| one.samples.len()).max().unwrap_or(0);
        let samples = (0..turns).flat_map(turn).take(MAX_SAMPLES).collect();
        Self { schema: any_of(keyword, all.into_iter().map(|one| one.schema)), least, samples }
    }

    pub(super) fn or_null(self) -> Self {
        let null = Self::new(json!({ "type": "null" }), Some(Sample::Null));
        Self { least: Some(Sample::Null), ..Self::union("anyOf", vec![self, null]) }
    }
}

/// State carried over from one traversal to the next.
#[derive(Default)]
pub(super) struct Learned {
    /// A minimal value for each type identity, used as the base case where a type recurses.
    pub(super) least: BTreeMap<String, Sample>,
    /// The keys of each object that the type has serialized.
    pub(super) written: BTreeSet<BTreeSet<String>>,
    /// Fields that the type reported as missing from samples that were assumed complete.
    pub(super) missed: BTreeSet<&'static str>,
}

/// A type whose parts are being explored.
struct OpenType {
    identity: String,
    /// The key of its definition.
    key: String,
    has_name: bool,
    contains_itself: bool,
}

pub(super) struct Explorer<'e, 'r> {
    read: &'e mut ReadValue<'r>,
    pub(super) learned: &'e mut Learned,
    /// Keyed like `Order#3`, because two types may share a name.
    pub(super) definitions: BTreeMap<String, Value>,
    /// The recursive types that were re-entered before a valid value was known for them.
    pub(super) lacking: BTreeSet<String>,
    /// Whether any object type did not report its field names to the deserializer.
    pub(super) has_unlisted: bool,
    open: Vec<OpenType>,
    done: BTreeMap<String, Inferred>,
    keys: usize,
    cycles: usize,
    steps: usize,
}

impl<'e, 'r> Explorer<'e, 'r> {
    pub(super) fn new(read: &'e mut ReadValue<'r>, learned: &'e mut Learned) -> Self {
        let (definitions, lacking, open, done) = Default::default();
        let (has_unlisted, keys, cycles, steps) = Default::default();
        Self { read, learned, definitions, lacking, has_unlisted, open, done, keys, cycles, steps }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.steps >= MAX_STEPS
    }

    /// Offers a sample to the type at `place`. Once the step budget is exhausted, no sample is
    /// accepted.
    pub(super) fn offer(&mut self, place: &Place, sample: Sample) -> Observations {
        if self.is_exhausted() {
            return Observations::default();
        }
        let watch = place.offer(sample, self.read, None);
        self.steps += watch.steps + place.depth() + 1;
        watch
    }

    pub(super) fn accepts(&mut self, place: &Place, sample: &Sample) -> bool {
        self.offer(place, sample.clone()).is_accepted
    }

    /// Returns the first accepted sample. Stops at a panic, because unwinding is slow.
    pub(super) fn first_accepted(
        &mut self,
        place: &Place,
        samples: &mut dyn Iterator<Item = Sample>,
    ) -> Option<Sample> {
        let answers = samples.map(|sample| (self.offer(place, sample.clone()), sample));
        let mut answers = answers.take_while(|(watch, _)| !watch.has_panicked);
        answers.find(|(watch, _)| watch.is_accepted).map(|(_, sample)| sample)
    }

    /// Returns the accepted samples, up to the first panic.
    pub(super) fn all_accepted(
        &mut self,
        place: &Place,
        samples: &mut dyn Iterator<Item = Sample>,
    ) -> Vec<Sample> {
        std::iter::from_fn(|| self.first_accepted(place, samples)).collect()
    }

    /// Offers [`Sample::Probe`], to discover what the type expects. Returns `place`, adjusted to
    /// point at the value to observe.
    pub(super) fn probe(&mut self, place: Place) -> (Place, Observations) {
        if let Some(watched) = place.watched() {
            let watch = self.offer(&watched, Sample::Probe);
            let is_buffer = matches!(watch.notes[..], [Note::AskedAny { is_buffer: true }]);
            if !(is_buffer && watch.is_accepted) {
                return (watched, watch);
            }
        }
        let watch = self.offer(&place, Sample::Probe);
        (place, watch)
    }

    /// Explores a child of the value at `place`.
    pub(super) fn part(&mut self, place: &Place, step: Step, name: &str) -> Inferred {
        let (place, probed) = self.probe(place.child(step, name));
        self.explore(place, &probed)
    }

    pub(super) fn explore(&mut self, mut place: Place, probed: &Observations) -> Inferred {
        if place.depth() > MAX_LEVELS {
            return Inferred::gap("the type is nested too deeply");
        }
        let found = match probed.notes.first() {
            Some(Note::DeclaredSchema(schema)) => self.stated(&place, schema),
            Some(Note::Asked(wanted)) if probed.has_panicked => {
                // Offer no samples to a scalar type that panicked, because it would panic again.
                let scalar = schema_of(wanted.kind);
                scalar.map_or_else(|| self.wanted(&place, wanted), |it| Inferred::new(it, None))
            }
            Some(Note::Asked(wanted)) => self.wanted(&place, wanted),
            _ => self.explore_unhinted(&mut place, probed),
        };
        // If the budget is exhausted, the result may be partly wrong.
        if self.is_exhausted() { Inferred::gap("the type is too large") } else { found }
    }

    fn wanted(&mut self, place: &Place, wanted: &ExpectedType) -> Inferred {
        let mut wanted = wanted.clone();
        // Inside an `untagged` enum, the fields of the other variants would also respond to the
        // probe.
        if wanted.identity.starts_with("struct ") && place.untagged.is_empty() {
            wanted.identity += &self.field_types(place).join(", ");
        }
        self.once(place, &wanted, &mut |explorer, place| match wanted.kind {
            Kind::Option => explorer.part(place, Step::Some, "").or_null(),
            Kind::List => explorer.list(place),
            Kind::Tuple(length) => explorer.tuple(place, length),
            Kind::Map => explorer.map(place),
            Kind::Object(fields) => explorer.object(place, fields, 1),
            Kind::Enum(variants) => explorer.enumeration(place, variants),
            scalar => explorer.scalar(place, scalar),
        })
    }

    /// The expected types of a buffered struct's fields, and of their items. When serde buffers the
    /// input, nothing else distinguishes `Page<A>` from `Page<B>`.
    fn field_types(&mut self, place: &Place) -> Vec<String> {
        let mut types = Vec::new();
        for index in 0..MAX_COMPARED {
            let field = place.child(Step::Field(Vec::new(), Sample::Integer(index)), "");
            let before = types.len();
            for sample in [Sample::Probe, Sample::list([Sample::Probe])] {
                for note in self.offer(&field, sample).notes {
                    if let Note::Expected(text) = note {
                        types.push(text);
                    }
                }
            }
            if types.len() == before {
                break;
            }
        }
        types
    }

    /// Explores a type that gave no type hint: it deserializes any value, or reads from a buffer.
    fn explore_unhinted(&mut self, place: &mut Place, probed: &Observations) -> Inferred {
        let mut all = Vec::new();
        let mut stated = Vec::new();
        let mut untagged = Vec::new();
        for note in &probed.notes {
            match note {
                Note::Expected(text) => all.push(ExpectedType::expected(text)),
                Note::DeclaredSchema(schema) => stated.push(*schema),
                Note::NoVariant(name) => untagged.push(name.clone()),
                _ => {}
            }
        }
        let mut own = untagged.clone();
        for outer in std::mem::replace(&mut place.untagged, untagged) {
            own.iter().rposition(|name| *name == outer).map(|at| own.remove(at));
        }
        let takes_null = self.accepts(place, &Sample::Null);
        let has_null = all.iter().any(|wanted| wanted.kind == Kind::Null);
        let mut union = ExpectedType::plain(Kind::Unknown);
        if let Some(name) = own.last() {
            union.name = pascal_case(name);
            union.identity = format!("untagged enum {name}");
        }
        let found = self.once(place, &union, &mut |explorer, place| {
            let mut found = explorer.alternatives(place, &all);
            found.extend(stated.iter().map(|schema| explorer.stated(place, schema)));
            let is_unknown = all.iter().any(|wanted| wanted.kind == Kind::Unknown);
            if found.is_empty() || is_unknown || !own.is_empty() || probed.is_accepted {
                explorer.by_trial(place, &all, found)
            } else {
                Inferred::union("anyOf", found)
            }
        });
        if takes_null && !has_null { found.or_null() } else { found }
    }

    /// Explores each type expected at one position. Multiple types are the variants of an
    /// `untagged` enum.
    fn alternatives(&mut self, place: &Place, all: &[ExpectedType]) -> Vec<Inferred> {
        let mut distinct: Vec<&ExpectedType> = Vec::new();
        for wanted in all.iter().filter(|wanted| wanted.kind != Kind::Unknown) {
            if !distinct.contains(&wanted) {
                distinct.push(wanted);
            }
        }
        let is_object = |wanted: &ExpectedType| matches!(wanted.kind, Kind::Object(_) | Kind::Map);
        let objects = distinct.iter().filter(|wanted| is_object(wanted)).count();
        if objects > 1 {
            distinct.retain(|wanted| !is_object(wanted));
        }
        let mut found: Vec<_> = distinct.iter().map(|wanted| self.wanted(place, wanted)).collect();
        // When several types deserialize from a list, errors do not reveal which type an item
        // belongs to.
        let reads_list =
            |it: &&ExpectedType| matches!(it.kind, Kind::Tuple(_) | Kind::List | Kind::Object(_));
        if all.iter().filter(reads_list).count() > 1 {
            let tuples = found.iter_mut().zip(&distinct);
            for (tuple, _) in tuples.filter(|(_, it)| matches!(it.kind, Kind::Tuple(_))) {
                tuple.schema =
                    with_gap(json!({ "type": "array" }), "a tuple in an `untagged` enum");
            }
        }
        if objects > 1 {
            found.push(self.object(place, None, objects));
        }
        // A struct also deserializes from a list. Do not mistake its first field for an item of a
        // sibling list.
        if place.is_item() && found.iter().any(|one| one.least.is_some()) {
            found.retain(|one| one.least.is_some());
        }
        found
    }

    /// Explores a type with `find`, unless it was already visited. A named or recursive type
    /// becomes a definition.
    pub(super) fn once(
        &mut self,
        place: &Place,
        wanted: &ExpectedType,
        find: &mut dyn FnMut(&mut Self, &Place) -> Inferred,
    ) -> Inferred {
        let is_variant = wanted.name.is_empty() && matches!(wanted.kind, Kind::Object(_));
        let has_name = !wanted.name.is_empty() || is_variant;
        if wanted.identity.is_empty() && !has_name {
            return find(self, place);
        }
        if let Some(known) = self.known(place, wanted, has_name) {
            return known;
        }
        let place = place.named(if wanted.name.is_empty() { &place.name } else { &wanted.name });
        let identity = wanted.identity.clone();
        let key = self.new_key(&place.name);
        self.open.push(OpenType { identity, key, has_name, contains_itself: false });
        let cycles = self.cycles;
        let mut found = find(self, &place);
        let Some(OpenType { identity, key, contains_itself, .. }) = self.open.pop() else {
            return found;
        };
        if has_name || contains_itself {
            let schema = std::mem::replace(&mut found.schema, reference(&key));
            self.definitions.insert(key, schema);
            if let Some(least) = &found.least {
                self.learned.least.insert(identity.clone(), least.clone());
            }
            // Mutually recursive types are too expensive to explore again at each position.
            if wanted.is_unique || self.cycles > cycles {
                self.done.insert(identity, found.clone());
            }
        }
        found
    }

    fn known(&mut self, place: &Place, wanted: &ExpectedType, has_name: bool) -> Option<Inferred> {
        let identity = Some(&wanted.identity).filter(|identity| !identity.is_empty())?;
        // If a cycle contains a named type, break the cycle at that type.
        let inner = self.open.iter().enumerate().rev();
        let mut inner = inner.take_while(|(_, open)| has_name || !open.has_name);
        let open = inner.find(|(_, open)| open.identity == *identity).map(|(at, _)| at);
        let mut found = match open.and_then(|at| self.open.get(at)) {
            Some(open) => {
                Inferred::new(reference(&open.key), self.learned.least.get(identity).cloned())
            }
            None => self.done.get(identity)?.clone(),
        };
        // Recheck the cached sample: the enclosing type may validate it, or this may be a different
        // type with the same name.
        if let Some(least) = found.least.take() {
            let others = found.samples.iter().cloned().chain(least.variations());
            found.least = self.first_accepted(place, &mut [least].into_iter().chain(others));
            if found.least.is_none() && !wanted.is_unique {
                return None;
            }
        } else if open.is_some() {
            self.lacking.insert(identity.clone());
        }
        if let Some(open) = open.and_then(|at| self.open.get_mut(at)) {
            open.contains_itself = true;
        }
        self.cycles += usize::from(open.is_some() || !wanted.is_unique);
        Some(found)
    }

    /// Whether the innermost type is an enum with `tag` and `content`.
    pub(super) fn is_in_adjacent_enum(&self) -> bool {
        self.open.last().is_some_and(|open| open.identity.starts_with(ADJACENT))
    }

    fn new_key(&mut self, name: &str) -> String {
        self.keys += 1;
        let starts_well = name.starts_with(|c: char| c.is_ascii_alphabetic());
        format!("{}{name}#{}", if starts_well { "" } else { "Value" }, self.keys)
    }

    /// Registers a schema as a definition, and returns a reference to it.
    pub(super) fn define(&mut self, name: &str, schema: Value) -> Value {
        let key = self.new_key(name);
        let reference = reference(&key);
        self.definitions.insert(key, schema);
        reference
    }

    /// Handles a type that declares its own schema. The schema's `examples` are the samples.
    fn stated(&mut self, place: &Place, schema: &str) -> Inferred {
        let schema =
            serde_json::from_str(schema).ok().filter(crate::definitions::is_self_contained);
        let Some(mut schema) = schema else {
            return Inferred::gap("the declared schema is not a JSON object, or contains a `$ref`");
        };
        let examples = schema.get("examples").and_then(Value::as_array).into_iter().flatten();
        let least = self.first_accepted(place, &mut examples.map(Sample::of));
        if let Some(name) = schema.get("title").and_then(Value::as_str).map(pascal_case) {
            schema = self.define(&name, schema);
        }
        Inferred::new(schema, least)
    }
}
