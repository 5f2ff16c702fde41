//! Traces the structure of a type by driving its `Deserialize` impl with sample values.
//!
//! A [`TypeProbe`] answers each request of a `Deserialize` with a sample, encoded in postcard. One
//! pass reads one variant of each enum. Passes are repeated until no unread variant can be reached.

pub(crate) mod samples;
mod type_graph;

use std::collections::BTreeMap;

use nebula_util::fnv::FNV_OFFSET;

use crate::error::ReadError;
use crate::read::probe::samples::{TypeKind, encoded_varint, sample};
use crate::read::probe::type_graph::{
    MAX_STEPS, MemberNames, RequestedType, TypeGraph, TypePosition,
};

/// The maximum nesting depth of types.
const MAX_TYPE_DEPTH: usize = 64;

/// The check that rejected a sample, so that the next pass tries another sample: either a visitor's
/// own check, or a check that runs after the visitor at some position.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum RejectingCheck {
    Visitor(&'static str),
    Position(TypePosition),
}

/// The last sample that was supplied.
#[derive(Clone, Copy)]
struct LastSample {
    check: RejectingCheck,
    /// The number of samples of this kind.
    sample_count: usize,
    kind: TypeKind,
    position: TypePosition,
}

pub(crate) struct TypeProbe {
    graph: TypeGraph,
    /// The stack of values being read, outermost first.
    frames: Vec<ProbeFrame>,
    /// The number of samples that each check has rejected.
    rejections: BTreeMap<RejectingCheck, usize>,
    last_sample: Option<LastSample>,
    /// The reason why the shape cannot be determined.
    failure: Option<String>,
    steps: usize,
    /// The number of alternatives that were read for the first time in this pass.
    newly_read: usize,
    /// Whether every option and list is empty in this pass.
    forces_empty: bool,
    /// Whether an enum had no variant left to choose.
    ran_out_of_variants: bool,
    /// The state of the random number generator that chooses options, lists and variants. It is set
    /// once the shape is known.
    rng_state: Option<u64>,
    first_sample: FirstSample,
}

/// The sample with which scalars start.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum FirstSample {
    Zero,
    /// The second sample, which is neither zero nor empty.
    Nonzero,
}

/// A value that is being read.
struct ProbeFrame {
    /// The position of the next nested value.
    next: TypePosition,
    /// Whether the value is empty, and so reveals nothing about its inner types.
    is_empty: bool,
}

impl TypeProbe {
    /// Creates a probe for the type of this name.
    pub(crate) fn new(name: &'static str, first_sample: FirstSample) -> Self {
        Self {
            graph: TypeGraph::new(name),
            frames: Vec::new(),
            rejections: BTreeMap::new(),
            last_sample: None,
            failure: None,
            steps: 0,
            newly_read: 0,
            forces_empty: false,
            ran_out_of_variants: false,
            rng_state: None,
            first_sample,
        }
    }

    /// Switches to generating random values, in which only some options and lists are empty.
    pub(crate) fn randomize(&mut self) {
        self.rng_state = Some(FNV_OFFSET);
    }

    /// Returns a random number less than `bound`. The sequence is the same in each run. Returns
    /// `None` while the shape is being determined.
    fn random_below(&mut self, bound: usize) -> Option<usize> {
        let state = self.rng_state.as_mut()?;
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        Some((*state >> 33) as usize % bound.max(1))
    }

    pub(crate) fn begin_pass(&mut self) {
        self.graph.reset_in_progress();
        self.frames.clear();
        self.frames.push(ProbeFrame { next: TypePosition::default(), is_empty: false });
        self.last_sample = None;
        self.ran_out_of_variants = false;
        self.newly_read = 0;
    }

    /// Finishes a pass. Once the outcome is known, returns the shape hash or the reason why the
    /// type has none.
    pub(crate) fn end_pass(&mut self, is_accepted: bool) -> Option<Result<u64, String>> {
        if let Some(reason) = self.failure.take() {
            return Some(Err(reason));
        }
        let root = TypePosition::default();
        if is_accepted {
            self.graph.alternative(root).is_complete = true;
        }
        let was_forced_empty = std::mem::take(&mut self.forces_empty);
        let name = self.graph.node(root.parent).name;
        if self.ran_out_of_variants {
            if was_forced_empty {
                return Some(Err(format!("{name} has no finite value")));
            }
            self.forces_empty = true;
            return None;
        }
        if is_accepted {
            if self.graph.update_distances() {
                return Some(self.graph.hash());
            }
            if self.newly_read == 0 {
                return Some(Err(format!("{name} has parts that probing cannot reach")));
            }
        } else if self.newly_read == 0 || self.last_sample.is_some() {
            let Some(LastSample { check, sample_count, kind, position }) = self.last_sample else {
                return Some(Err(format!("{name} rejects a variant")));
            };
            let rejections = self.rejections.entry(check).or_default();
            *rejections += 1;
            if *rejections >= sample_count {
                let location = self.graph.describe(position);
                return Some(Err(format!("{location} rejects every sample of {kind:?}")));
            }
        }
        None
    }

    /// Records that the shape cannot be determined.
    #[cold]
    pub(crate) fn fail(&mut self, reason: &str) -> ReadError {
        let position = self.frames.last().map(|frame| frame.next).unwrap_or_default();
        let reason = format!("{}: {reason}", self.graph.describe(position));
        self.failure.get_or_insert(reason);
        sample_rejected()
    }

    /// Returns the position of the requested value.
    fn next_position(&mut self) -> TypePosition {
        let Some(frame) = self.frames.last_mut() else { return TypePosition::default() };
        let position = frame.next;
        frame.next.child += 1;
        position
    }

    /// Adds the requested type as a child of the current type. Returns its index and its position.
    fn add_child(&mut self, requested: &RequestedType) -> Result<(usize, TypePosition), ReadError> {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(self.fail("type has too many fields"));
        }
        if self.frames.len() > MAX_TYPE_DEPTH {
            return Err(self.fail("type is nested too deeply"));
        }
        let index = self.graph.intern(requested);
        let position = self.next_position();
        let children = &mut self.graph.alternative(position).children;
        if children.len() == position.child {
            children.push(index);
        }
        let is_same = children.get(position.child) == Some(&index);
        if !is_same || self.graph.node(index).names != requested.names {
            return Err(self.fail("type depends on the preceding values"));
        }
        Ok((index, position))
    }

    /// Returns the sample for a scalar.
    #[cold]
    pub(crate) fn scalar_sample(
        &mut self,
        kind: TypeKind,
        visitor: &'static str,
    ) -> Result<&'static [u8], ReadError> {
        let scalar =
            RequestedType { kind, visitor, name: "", names: &[], length: 0, alternatives: 0 };
        let (_, position) = self.add_child(&scalar)?;
        let check = RejectingCheck::Visitor(visitor);
        let rejections = |check| self.rejections.get(&check).copied().unwrap_or(0);
        let index = rejections(RejectingCheck::Position(position)) + rejections(check);
        let (_, sample_count) = sample(kind, index);
        let offset =
            usize::from(self.first_sample == FirstSample::Nonzero && !self.is_in_map_key());
        let offset = offset + self.random_sample_offset(index > 0, sample_count);
        let (bytes, _) = sample(kind, index + offset);
        self.last_sample = Some(LastSample { check, sample_count, kind, position });
        Ok(bytes)
    }

    /// Whether the current scalar is a map key. Keys are part of paths, so they never vary.
    fn is_in_map_key(&self) -> bool {
        self.frames.last().is_some_and(|ProbeFrame { next, .. }| {
            next.child == 1 && self.graph.node(next.parent).kind == TypeKind::Map
        })
    }

    /// The names of all fields and variants that were found, including aliases.
    pub(crate) fn names(&self) -> impl Iterator<Item = MemberNames> {
        self.graph.names()
    }

    /// Records that the visitor accepted the last sample. Only a later check can still reject it.
    #[cold]
    pub(crate) fn accept(&mut self) {
        if let Some(last_sample) = &mut self.last_sample {
            last_sample.check = RejectingCheck::Position(last_sample.position);
        }
    }

    /// Enters a container, and returns the bytes that precede its contents.
    #[cold]
    pub(crate) fn enter(
        &mut self,
        kind: TypeKind,
        visitor: &'static str,
        name: &'static str,
        names: MemberNames,
        length: usize,
    ) -> Result<&'static [u8], ReadError> {
        let alternatives = if kind == TypeKind::Enum { length } else { 1 };
        let requested = RequestedType { kind, visitor, name, names, length, alternatives };
        let (parent, _) = self.add_child(&requested)?;

        let alternative = match kind {
            TypeKind::Enum => self
                .random_variant(parent)
                .or_else(|| self.graph.next_variant(parent))
                .ok_or_else(|| {
                    self.ran_out_of_variants = true;
                    sample_rejected()
                })?,
            _ => 0,
        };
        let next = TypePosition { parent, alternative, child: 0 };
        let can_be_empty = matches!(kind, TypeKind::Option | TypeKind::List | TypeKind::Map);
        let is_randomly_empty = can_be_empty && self.random_below(2) == Some(0);
        let in_progress = &mut self.graph.alternative(next).in_progress;
        // A recursive occurrence of an option or list is empty, which terminates the recursion.
        let is_empty = can_be_empty && (self.forces_empty || is_randomly_empty || *in_progress > 0);
        if !is_empty {
            *in_progress += 1;
        }
        self.frames.push(ProbeFrame { next, is_empty });
        Ok(match kind {
            TypeKind::Enum => encoded_varint(alternative),
            _ if can_be_empty => encoded_varint(usize::from(!is_empty)),
            _ => &[],
        })
    }

    /// Returns a random offset from the default sample, for generating random values. Offset zero
    /// selects the default sample, so that some generated values are equal. If `has_rejections`, the
    /// type has already rejected samples and may reject others, so zero is returned more often.
    fn random_sample_offset(&mut self, has_rejections: bool, sample_count: usize) -> usize {
        match self.random_below(if has_rejections { 8 } else { 2 }) {
            Some(1) => self.random_below(sample_count).unwrap_or(0),
            _ => 0,
        }
    }

    /// Chooses a random variant, unless the enum is nested in itself.
    fn random_variant(&mut self, index: usize) -> Option<usize> {
        let variant = self.random_below(self.graph.node(index).alternatives.len())?;
        let alternatives = &self.graph.node(index).alternatives;
        let is_recursive = alternatives.iter().any(|alternative| alternative.in_progress > 0);
        let is_variant =
            alternatives.get(variant).is_some_and(|alternative| alternative.variant_kind != ALIAS);
        (is_variant && !is_recursive).then_some(variant)
    }

    /// Leaves the innermost container.
    #[cold]
    pub(crate) fn leave(&mut self) {
        if let Some(ProbeFrame { next, is_empty: false }) = self.frames.pop() {
            self.newly_read += usize::from(self.graph.finish(next));
        }
    }

    /// Records whether the type has a variant with the chosen index. The index may be out of range,
    /// because serde's list of variant names includes each `alias`.
    #[cold]
    pub(crate) fn record_variant_exists(&mut self, exists: bool) {
        self.last_sample = None;
        if let Some(frame) = self.frames.last()
            && !exists
        {
            let alternative = self.graph.alternative(frame.next);
            alternative.variant_kind = ALIAS;
            alternative.is_complete = true;
            self.newly_read += 1;
        }
    }

    /// Records the kind of the current variant.
    #[cold]
    pub(crate) fn set_variant_kind(&mut self, variant_kind: &'static str, names: MemberNames) {
        if let Some(frame) = self.frames.last() {
            let alternative = self.graph.alternative(frame.next);
            alternative.variant_kind = variant_kind;
            alternative.names = names;
        }
    }
}

/// The variant kind recorded for an `alias` of another variant.
const ALIAS: &str = "alias";

fn sample_rejected() -> ReadError {
    ReadError::new("sample rejected")
}
