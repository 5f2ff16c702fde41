//! The gauges of a node, as other nodes receive them.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

/// The maximum number of gauges of a node.
pub(crate) const MAX_GAUGES: usize = 16;
/// The maximum length of a gauge's name, in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 32;
/// Gauges expire when their node has not republished them for this long.
const MAX_AGE: Duration = Duration::from_secs(15);

/// The [gauges](crate::Node::gauge) of one node in a snapshot: see
/// [`NodeInfo::gauges`](crate::nodes::NodeInfo::gauges).
///
/// Build one to test a closure that chooses nodes:
///
/// ```
/// use nebula::nodes::{GaugeValues, NodeFacts, NodeInfo};
///
/// let mut facts = NodeFacts::new(nebula::nodes::NodeId::from_bytes([1; 32]), "gpu-1");
/// facts.gauges = GaugeValues::from_iter([("gpu_free_mb", 11_500.0)]);
/// assert_eq!(NodeInfo::new(facts).gauge("gpu_free_mb"), Some(11_500.0));
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct GaugeValues {
    /// Sorted by name. Each value is the bits of a finite `f64`.
    values: Vec<(Box<str>, u64)>,
    age: Option<Duration>,
}

impl GaugeValues {
    /// The value of a gauge. `None` if the node has not set it, or if it is [stale](Self::age).
    pub(crate) fn get(&self, name: &str) -> Option<f64> {
        self.iter().find(|(existing, _)| *existing == name).map(|(_, value)| value)
    }

    /// The names and values, sorted by name. Empty if they are [stale](Self::age).
    pub fn iter(&self) -> impl Iterator<Item = (&str, f64)> {
        let fresh = self.values.iter().filter(|_| self.age.is_some_and(|age| age <= MAX_AGE));
        fresh.map(|(name, bits)| (&**name, f64::from_bits(*bits)))
    }

    /// The age of the node's last gauge update at the time of the snapshot. `None` if the node has
    /// sent none. A running node republishes its gauges every few seconds; after 15 s they are
    /// stale.
    pub fn age(&self) -> Option<Duration> {
        self.age
    }

    /// Encodes the values as a postcard sequence of names and `f64`s.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&Vec::from_iter(self.iter())).unwrap_or_default()
    }

    /// Decodes a peer's gauges. Later releases may append fields.
    pub(crate) fn decode(bytes: &[u8], age: Duration) -> Self {
        let (values, _) = postcard::take_from_bytes::<Vec<(&str, f64)>>(bytes).unwrap_or_default();
        Self { age: Some(age), ..values.into_iter().collect() }
    }
}

/// Keeps the first 16 gauges that have a valid name and a finite value. Their age is zero.
impl<'a> FromIterator<(&'a str, f64)> for GaugeValues {
    fn from_iter<I: IntoIterator<Item = (&'a str, f64)>>(gauges: I) -> Self {
        let valid =
            gauges.into_iter().filter(|(name, value)| is_valid_name(name) && value.is_finite());
        let values = valid.take(MAX_GAUGES).map(|(name, value)| (name.into(), value.to_bits()));
        let mut values: Vec<(Box<str>, _)> = values.collect();
        values.sort_by(|(a, _), (b, _)| a.cmp(b));
        values.dedup_by(|(a, _), (b, _)| a == b);
        Self { values, age: Some(Duration::ZERO) }
    }
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn gauges_keep_their_format() {
        let sample = [2, 1, b'a', 0, 0, 0, 0, 0, 0, 0xf8, 0x3f, 1, b'b', 0, 0, 0, 0, 0, 0, 0, 0xc0];
        let gauges = GaugeValues::from_iter([("b", -2.0), ("a", 1.5)]);
        assert_eq!(gauges.encode(), sample);
        assert_eq!(GaugeValues::decode(&[&sample[..], b"later"].concat(), Duration::ZERO), gauges);
    }

    #[test]
    fn stale_and_invalid_gauges_are_missing() {
        let sent = [("a", 1.0), ("nan", f64::NAN), ("\x1b[2J", 1.0)];
        let bytes = postcard::to_vec(&sent[..]).unwrap();
        assert_eq!(Vec::from_iter(GaugeValues::decode(&bytes, MAX_AGE).iter()), [("a", 1.0)]);
        let stale = GaugeValues::decode(&bytes, MAX_AGE * 2);
        assert_eq!((stale.get("a"), stale.age()), (None, Some(MAX_AGE * 2)));
    }

    #[test]
    fn the_most_gauges_fit_into_a_broadcast() {
        let names = Vec::from_iter((0..99).map(|number| format!("{number:0>MAX_NAME_BYTES$}")));
        let gauges = GaugeValues::from_iter(names.iter().map(|name| (&**name, 1.0)));
        assert_eq!((gauges.iter().count(), gauges.encode().len()), (MAX_GAUGES, 657));
    }

    proptest! {
        #[test]
        fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let gauges = GaugeValues::decode(&bytes, Duration::ZERO);
            prop_assert!(gauges.iter().all(|(name, value)| is_valid_name(name) && value.is_finite()));
        }
    }
}
