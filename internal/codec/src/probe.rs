//! Traces the structure of a type by driving its `Deserialize` impl with sample values.
//!
//! A [`TypeProbe`] answers each request of a `Deserialize` with a sample, encoded in postcard. One
//! pass reads one variant of each enum. Passes are repeated until no unread variant can be reached.

use std::collections::BTreeMap;

use nebula_util::fnv::FNV_OFFSET;

use crate::read::error::ReadError;
use crate::samples::{TypeKind, number, sample};
use crate::type_graph::{MAX_STEPS, MemberNames, TypeGraph, TypePosition};

/// The maximum nesting depth of types.
const MAX_LEVELS: usize = 64;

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
    key: RejectingCheck,
    /// The number of samples of this kind.
    samples: usize,
    kind: TypeKind,
    position: TypePosition,
}

pub(super) struct TypeProbe {
    graph: TypeGraph,
    /// The stack of values being read, outermost first.
    frames: Vec<ProbeFrame>,
    /// The number of samples that each check has rejected.
    refused: BTreeMap<RejectingCheck, usize>,
    last: Option<LastSample>,
    /// The reason why the shape cannot be determined.
    failure: Option<String>,
    steps: usize,
    /// The number of alternatives that were read for the first time in this pass.
    newly_read: usize,
    /// Whether every option and list is empty in this pass.
    keeps_empty: bool,
    /// Whether an enum had no variant left to choose.
    is_stuck: bool,
    /// The state of the random number generator that chooses options, lists and variants. It is set
    /// once the shape is known.
    random: Option<u64>,
    /// Whether scalars start with their second sample, which is neither zero nor empty.
    is_filled: bool,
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
    pub(super) fn new(name: &'static str, is_filled: bool) -> Self {
        Self {
            graph: TypeGraph::new(name),
            frames: Vec::new(),
            refused: BTreeMap::new(),
            last: None,
            failure: None,
            steps: 0,
            newly_read: 0,
            keeps_empty: false,
            is_stuck: false,
            random: None,
            is_filled,
        }
    }

    /// Switches to generating random values, in which only some options and lists are empty.
    pub(super) fn randomize(&mut self) {
        self.random = Some(FNV_OFFSET);
    }

    /// Returns a random number less than `below`. The sequence is the same in each run. Returns
    /// `None` while the shape is being determined.
    fn draw(&mut self, below: usize) -> Option<usize> {
        let state = self.random.as_mut()?;
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        Some((*state >> 33) as usize % below.max(1))
    }

    pub(super) fn begin_pass(&mut self) {
        self.graph.close_all();
        self.frames.clear();
        self.frames.push(ProbeFrame { next: TypePosition::default(), is_empty: false });
        self.last = None;
        self.is_stuck = false;
        self.newly_read = 0;
    }

    /// Finishes a pass. Once the outcome is known, returns the shape hash or the reason why the
    /// type has none.
    pub(super) fn end_pass(&mut self, passed: bool) -> Option<Result<u64, String>> {
        if let Some(why) = self.failure.take() {
            return Some(Err(why));
        }
        let root = TypePosition::default();
        if passed {
            self.graph.alternative(root).is_done = true;
        }
        let kept_empty = std::mem::take(&mut self.keeps_empty);
        let name = self.graph.node(root.parent).name;
        if self.is_stuck {
            if kept_empty {
                return Some(Err(format!("{name} has no finite value")));
            }
            self.keeps_empty = true;
            return None;
        }
        if passed {
            if self.graph.measure() {
                return Some(self.graph.hash());
            }
            if self.newly_read == 0 {
                return Some(Err(format!("{name} has parts that probing cannot reach")));
            }
        } else if self.newly_read == 0 || self.last.is_some() {
            let Some(LastSample { key, samples, kind, position }) = self.last else {
                return Some(Err(format!("{name} rejects a variant")));
            };
            let refused = self.refused.entry(key).or_default();
            *refused += 1;
            if *refused >= samples {
                let place = self.graph.describe(position);
                return Some(Err(format!("{place} rejects every sample of {kind:?}")));
            }
        }
        None
    }

    /// Records that the shape cannot be determined.
    #[cold]
    pub(super) fn give_up(&mut self, why: &str) -> ReadError {
        let position = self.frames.last().map(|frame| frame.next).unwrap_or_default();
        let why = format!("{}: {why}", self.graph.describe(position));
        self.failure.get_or_insert(why);
        refused()
    }

    /// Returns the position of the requested value.
    fn next_position(&mut self) -> TypePosition {
        let Some(frame) = self.frames.last_mut() else { return TypePosition::default() };
        let position = frame.next;
        frame.next.child += 1;
        position
    }

    /// Adds the requested type as a child of the current type. Returns its index and its position.
    fn add_child(
        &mut self,
        kind: TypeKind,
        types: (&'static str, &'static str),
        names: MemberNames,
        (length, alternatives): (usize, usize),
    ) -> Result<(usize, TypePosition), ReadError> {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(self.give_up("type has too many fields"));
        }
        if self.frames.len() > MAX_LEVELS {
            return Err(self.give_up("type is nested too deeply"));
        }
        let number = self.graph.number_of(kind, types, names, (length, alternatives));
        let position = self.next_position();
        let children = &mut self.graph.alternative(position).children;
        if children.len() == position.child {
            children.push(number);
        }
        let is_same = children.get(position.child) == Some(&number);
        if !is_same || self.graph.node(number).names != names {
            return Err(self.give_up("type depends on the preceding values"));
        }
        Ok((number, position))
    }

    /// Returns the sample for a scalar.
    #[cold]
    pub(super) fn leaf(
        &mut self,
        kind: TypeKind,
        visitor: &'static str,
    ) -> Result<&'static [u8], ReadError> {
        let (_, position) = self.add_child(kind, (visitor, ""), &[], (0, 0))?;
        let key = RejectingCheck::Visitor(visitor);
        let refused = |key| self.refused.get(&key).copied().unwrap_or(0);
        let number = refused(RejectingCheck::Position(position)) + refused(key);
        let (_, samples) = sample(kind, number);
        let offset = usize::from(self.is_filled && !self.is_in_map_key());
        let offset = offset + self.draw_other_sample(number > 0, samples);
        let (bytes, _) = sample(kind, number + offset);
        self.last = Some(LastSample { key, samples, kind, position });
        Ok(bytes)
    }

    /// Whether the current scalar is a map key. Keys are part of paths, so they never vary.
    fn is_in_map_key(&self) -> bool {
        self.frames.last().is_some_and(|ProbeFrame { next, .. }| {
            next.child == 1 && self.graph.node(next.parent).kind == TypeKind::Map
        })
    }

    /// The names of all fields and variants that were found, including aliases.
    pub(super) fn names(&self) -> impl Iterator<Item = MemberNames> {
        self.graph.names()
    }

    /// Records that the visitor accepted the last sample. Only a later check can still reject it.
    #[cold]
    pub(super) fn accept(&mut self) {
        if let Some(last) = &mut self.last {
            last.key = RejectingCheck::Position(last.position);
        }
    }

    /// Enters a container, and returns the bytes that precede its contents.
    #[cold]
    pub(super) fn enter(
        &mut self,
        kind: TypeKind,
        types: (&'static str, &'static str),
        names: MemberNames,
        length: usize,
    ) -> Result<&'static [u8], ReadError> {
        let alternatives = if kind == TypeKind::Enum { length } else { 1 };
        let (parent, _) = self.add_child(kind, types, names, (length, alternatives))?;
        let alternative = match kind {
            TypeKind::Enum => self
                .draw_variant(parent)
                .or_else(|| self.graph.next_variant(parent))
                .ok_or_else(|| {
                    self.is_stuck = true;
                    refused()
                })?,
            _ => 0,
        };
        let next = TypePosition { parent, alternative, child: 0 };
        let can_be_empty = matches!(kind, TypeKind::Option | TypeKind::List | TypeKind::Map);
        let is_drawn = can_be_empty && self.draw(2) == Some(0);
        let open = &mut self.graph.alternative(next).open;
        // A recursive occurrence of an option or list is empty, which terminates the recursion.
        let is_empty = can_be_empty && (self.keeps_empty || is_drawn || *open > 0);
        if !is_empty {
            *open += 1;
        }
        self.frames.push(ProbeFrame { next, is_empty });
        Ok(match kind {
            TypeKind::Enum => number(alternative),
            _ if can_be_empty => number(usize::from(!is_empty)),
            _ => &[],
        })
    }

    /// Returns a random offset from the default sample, for generating random values. Offset zero
    /// selects the default sample, so that some generated values are equal. If `is_checked`, the
    /// type has already rejected samples and may reject others, so zero is returned more often.
    fn draw_other_sample(&mut self, is_checked: bool, samples: usize) -> usize {
        match self.draw(if is_checked { 8 } else { 2 }) {
            Some(1) => self.draw(samples).unwrap_or(0),
            _ => 0,
        }
    }

    /// Chooses a random variant, unless the enum is nested in itself.
    fn draw_variant(&mut self, number: usize) -> Option<usize> {
        let drawn = self.draw(self.graph.node(number).alternatives.len())?;
        let alternatives = &self.graph.node(number).alternatives;
        let is_inside_itself = alternatives.iter().any(|one| one.open > 0);
        let is_variant = alternatives.get(drawn).is_some_and(|one| one.form != ALIAS);
        (is_variant && !is_inside_itself).then_some(drawn)
    }

    /// Leaves the innermost container.
    #[cold]
    pub(super) fn leave(&mut self) {
        if let Some(ProbeFrame { next, is_empty: false }) = self.frames.pop() {
            self.newly_read += usize::from(self.graph.finish(next));
        }
    }

    /// Records whether the type has a variant with the chosen index. The index may be out of range,
    /// because serde's list of variant names includes each `alias`.
    #[cold]
    pub(super) fn choose_variant(&mut self, exists: bool) {
        self.last = None;
        if let Some(frame) = self.frames.last()
            && !exists
        {
            let alternative = self.graph.alternative(frame.next);
            alternative.form = ALIAS;
            alternative.is_done = true;
            self.newly_read += 1;
        }
    }

    /// Records the kind of the current variant.
    #[cold]
    pub(super) fn set_form(&mut self, form: &'static str, names: MemberNames) {
        if let Some(frame) = self.frames.last() {
            let alternative = self.graph.alternative(frame.next);
            alternative.form = form;
            alternative.names = names;
        }
    }
}

/// The variant kind recorded for an `alias` of another variant.
const ALIAS: &str = "alias";

fn refused() -> ReadError {
    ReadError::new("sample rejected")
}
