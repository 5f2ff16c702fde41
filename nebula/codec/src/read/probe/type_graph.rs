//! The graph of the types inside a value, as recorded by a [`TypeProbe`](crate::read::probe::TypeProbe),
//! and its hash.
//!
//! Types can be recursive, so they are numbered, and refer to each other by index.

use std::collections::BTreeMap;

use nebula_util::fnv::{FNV_OFFSET, fnv1a, fnv1a_text};

use crate::read::probe::samples::TypeKind;

/// The maximum number of values that a probe reads, and of types that the hash visits. Bounds the
/// work independently of machine speed.
pub(crate) const MAX_STEPS: usize = 100_000;

/// The names of fields or variants.
pub(crate) type MemberNames = &'static [&'static str];

/// What a `Deserialize` impl has asked for.
pub(super) struct RequestedType {
    pub(super) kind: TypeKind,
    /// The type names of the visitor and of its value.
    pub(super) visitor: &'static str,
    pub(super) name: &'static str,
    pub(super) names: MemberNames,
    pub(super) length: usize,
    /// Zero for a scalar.
    pub(super) alternatives: usize,
}

/// One alternative of a type. An enum has one per variant, a type without nested types has none,
/// and every other type has exactly one.
#[derive(Default)]
pub(crate) struct Alternative {
    pub(crate) variant_kind: &'static str,
    pub(crate) names: MemberNames,
    /// The indices of the nested types.
    pub(crate) children: Vec<usize>,
    /// The number of values of this alternative that are being read.
    pub(crate) in_progress: usize,
    /// Whether a value of this alternative was read completely.
    pub(crate) is_complete: bool,
}

pub(crate) struct TypeNode {
    pub(crate) kind: TypeKind,
    /// The name of the type in Rust.
    pub(crate) name: &'static str,
    pub(crate) names: MemberNames,
    pub(crate) alternatives: Vec<Alternative>,
    /// The first alternative that was read completely. It is finite, so it serves as the base case
    /// of a recursive type.
    pub(crate) base_case: Option<usize>,
    /// The number of levels down to the nearest unread alternative; `usize::MAX` if there is none.
    pub(crate) distance_to_unread: usize,
}

/// The position of a type inside another type.
#[derive(Clone, Copy, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct TypePosition {
    pub(crate) parent: usize,
    pub(crate) alternative: usize,
    pub(crate) child: usize,
}

/// The types, by index. The first is the root, whose only child is the probed type.
pub(crate) struct TypeGraph {
    types: Vec<TypeNode>,
    /// Maps a type's kind, visitor type and length to its index.
    indices: BTreeMap<(TypeKind, &'static str, usize), usize>,
}

impl TypeGraph {
    pub(crate) fn new(name: &'static str) -> Self {
        let mut graph = Self { types: Vec::new(), indices: BTreeMap::new() };
        graph.push(TypeKind::Root, name, &[], 1);
        graph
    }

    fn push(
        &mut self,
        kind: TypeKind,
        name: &'static str,
        names: MemberNames,
        alternatives: usize,
    ) {
        let alternatives = (0..alternatives).map(|_| Alternative::default()).collect();
        self.types.push(TypeNode {
            kind,
            name,
            names,
            alternatives,
            base_case: None,
            distance_to_unread: 0,
        });
    }

    /// Returns the index of a type, and adds the type if it is new.
    pub(super) fn intern(&mut self, requested: &RequestedType) -> usize {
        // The type of the visitor distinguishes `Page<A>` from `Page<B>`, which have the same name
        // and fields.
        let alternatives = requested.alternatives;
        let visitor = if alternatives == 0 { "" } else { requested.visitor };
        let next = self.types.len();
        let key = (requested.kind, visitor, requested.length);
        let type_index = *self.indices.entry(key).or_insert(next);
        if type_index == next {
            self.push(requested.kind, requested.name, requested.names, alternatives);
        }
        type_index
    }

    pub(crate) fn node(&self, type_index: usize) -> &TypeNode {
        &self.types[type_index]
    }

    pub(crate) fn alternative(&mut self, position: TypePosition) -> &mut Alternative {
        &mut self.types[position.parent].alternatives[position.alternative]
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = MemberNames> {
        let variant_fields = self
            .types
            .iter()
            .flat_map(|node| &node.alternatives)
            .map(|alternative| alternative.names);
        self.types.iter().map(|node| node.names).chain(variant_fields)
    }

    /// Resets the `in_progress` of every alternative.
    pub(crate) fn reset_in_progress(&mut self) {
        let alternatives = self.types.iter_mut().flat_map(|node| &mut node.alternatives);
        alternatives.for_each(|alternative| alternative.in_progress = 0);
    }

    /// Records that a value was read completely. Returns whether it is the first one of its
    /// alternative.
    pub(crate) fn finish(&mut self, position: TypePosition) -> bool {
        self.types[position.parent].base_case.get_or_insert(position.alternative);
        let alternative = self.alternative(position);
        alternative.in_progress = alternative.in_progress.saturating_sub(1);
        !std::mem::replace(&mut alternative.is_complete, true)
    }

    /// Updates all distances. Returns whether every alternative was read.
    pub(crate) fn update_distances(&mut self) -> bool {
        for node in &mut self.types {
            let all_done = node.alternatives.iter().all(|alternative| alternative.is_complete);
            node.distance_to_unread = if all_done { usize::MAX } else { 0 };
        }
        let mut changed = true;
        while std::mem::take(&mut changed) {
            for index in 0..self.types.len() {
                let nearest = self.types[index]
                    .alternatives
                    .iter()
                    .map(|alternative| self.distance_to_unread(alternative))
                    .min();
                let nearest = nearest.unwrap_or(usize::MAX);
                if nearest < self.types[index].distance_to_unread {
                    self.types[index].distance_to_unread = nearest;
                    changed = true;
                }
            }
        }
        self.types[0].distance_to_unread == usize::MAX
    }

    fn distance_to_unread(&self, alternative: &Alternative) -> usize {
        let children = alternative.children.iter();
        let distances =
            children.map(|child| self.types[*child].distance_to_unread.saturating_add(1));
        distances.min().unwrap_or(usize::MAX)
    }

    /// Chooses the variant to read next: an unread variant, else the variant closest to an unread
    /// alternative, else the variant that was completed first.
    pub(crate) fn next_variant(&self, type_index: usize) -> Option<usize> {
        let node = &self.types[type_index];
        let variants = &node.alternatives;
        let unread = variants
            .iter()
            .position(|alternative| !alternative.is_complete && alternative.in_progress == 0);
        let is_recursive = variants.iter().any(|alternative| alternative.in_progress > 0);
        let nearest =
            (0..variants.len()).min_by_key(|index| self.distance_to_unread(&variants[*index]));
        let nearest = nearest.filter(|index| {
            !is_recursive && self.distance_to_unread(&variants[*index]) < usize::MAX
        });
        unread.or(nearest).or(node.base_case)
    }

    /// Describes a position as in source code: the type, with the variant and the field if there
    /// are any.
    pub(crate) fn describe(&self, position: TypePosition) -> String {
        let node = self.node(position.parent);
        let is_enum = node.kind == TypeKind::Enum;
        let variant = node.names.get(position.alternative).filter(|_| is_enum);
        let fields = match node.alternatives.get(position.alternative) {
            Some(alternative) if is_enum => alternative.names,
            _ => node.names,
        };
        let variant = variant.map(|variant| format!("::{variant}")).unwrap_or_default();
        let field = fields.get(position.child).map(|field| format!(".{field}")).unwrap_or_default();
        format!("{}{variant}{field}", node.name)
    }

    /// Returns the hash of all types, starting at the root.
    pub(crate) fn hash(&self) -> Result<u64, String> {
        let mut hasher = TypeGraphHasher {
            graph: self,
            ancestors: Vec::new(),
            hashes: BTreeMap::new(),
            steps: 0,
        };
        let (hash, _) = hasher.hash(0);
        if hasher.steps > MAX_STEPS { Err("type has too many fields".to_owned()) } else { Ok(hash) }
    }
}

/// Computes the hash of a type and of all types inside it.
struct TypeGraphHasher<'g> {
    graph: &'g TypeGraph,
    /// The types that enclose the current one, the outermost first.
    ancestors: Vec<usize>,
    /// The hashes of types that do not refer to enclosing types.
    hashes: BTreeMap<usize, u64>,
    steps: usize,
}

impl TypeGraphHasher<'_> {
    /// Returns the hash of a type, and the index in `ancestors` of the outermost type that it
    /// refers to; `usize::MAX` for none.
    fn hash(&mut self, type_index: usize) -> (u64, usize) {
        self.steps += 1;
        if let Some(hash) = self.hashes.get(&type_index) {
            return (*hash, usize::MAX);
        }
        if let Some(index) = self.ancestors.iter().rposition(|other| *other == type_index) {
            let levels = (self.ancestors.len() - index) as u64;
            return (fnv1a(fnv1a_text(FNV_OFFSET, "back"), &levels.to_le_bytes()), index);
        }
        if self.steps > MAX_STEPS {
            return (0, 0);
        }
        let node = self.graph.node(type_index);
        let mut hash = fnv1a(FNV_OFFSET, &[node.kind as u8]);
        hash = node.names.iter().fold(hash, |hash, name| fnv1a_text(hash, name));
        let mut outermost = usize::MAX;
        self.ancestors.push(type_index);
        for Alternative { variant_kind, names, children, .. } in &node.alternatives {
            hash = fnv1a(fnv1a_text(hash, variant_kind), &(children.len() as u64).to_le_bytes());
            hash = names.iter().fold(hash, |hash, name| fnv1a_text(hash, name));
            for child in children {
                let (child_hash, back_reference) = self.hash(*child);
                hash = fnv1a(hash, &child_hash.to_le_bytes());
                outermost = outermost.min(back_reference);
            }
        }
        self.ancestors.pop();
        if outermost >= self.ancestors.len() {
            self.hashes.insert(type_index, hash);
            outermost = usize::MAX;
        }
        (hash, outermost)
    }
}
