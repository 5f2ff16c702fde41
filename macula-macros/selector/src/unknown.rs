//! Errors for selectors that do not fit the topology, with suggestions for misspelled names.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

/// A selector contains an unknown name or tag, or matches no configured node.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum UnknownInSelector {
    /// No configured node has the tag.
    #[error("no configured node has the tag `{tag}`{}", hint(close, "tags", known))]
    Tag {
        /// The tag.
        tag: String,
        /// A configured tag within edit distance 2.
        close: Option<String>,
        /// All configured tags, sorted.
        known: Vec<String>,
    },
    /// No configured node has the name.
    #[error("no configured node is named `{name}`{}", hint(close, "nodes", known))]
    Node {
        /// The name.
        name: String,
        /// A configured name, short or full, within edit distance 2.
        close: Option<String>,
        /// The full names of all configured nodes, sorted.
        known: Vec<String>,
    },
    /// Each name and tag is known, but no configured node matches the whole selector.
    #[error("no configured node matches `{selector}`")]
    NoMatch {
        /// The selector in its short form.
        selector: String,
    },
}

/// Returns the closest known word whose edit distance is at most 2 and less than the length of
/// `word`. Ties are broken alphabetically.
pub fn closest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    let length = word.chars().count();
    let candidates = known.filter_map(|other| {
        let distance = edit_distance(word, other)?;
        (distance < length).then_some((distance, other))
    });
    candidates.min().map(|(_, other)| other.to_owned())
}

/// Returns the suffix of an error message about an unknown word: the closest match, and the list of
/// known words, labelled `kind`.
pub fn suggestion(word: &str, kind: &str, known: &[String]) -> String {
    hint(&closest(word, known.iter().map(String::as_str)), kind, known)
}

/// The maximum number of names in an error message.
const MAX_LISTED_NAMES: usize = 20;

fn hint(closest: &Option<String>, kind: &str, known: &[String]) -> String {
    let did_you_mean = closest.as_ref().map(|word| format!(", did you mean `{word}`?"));
    let mut list: Vec<String> =
        known.iter().take(MAX_LISTED_NAMES).map(|word| format!("`{word}`")).collect();
    if known.len() > MAX_LISTED_NAMES {
        list.push(format!("{} more", known.len() - MAX_LISTED_NAMES));
    }
    let list = if list.is_empty() { "none are configured".to_owned() } else { list.join(", ") };
    format!("{} ({kind}: {list})", did_you_mean.unwrap_or_default())
}

/// The Levenshtein distance of two words, if it is at most two.
fn edit_distance(a: &str, b: &str) -> Option<usize> {
    const MAX_DISTANCE: usize = 2;
    // Spares the quadratic comparison of a long word.
    let is_near = a.chars().count().abs_diff(b.chars().count()) <= MAX_DISTANCE;
    is_near.then(|| strsim::levenshtein(a, b)).filter(|distance| *distance <= MAX_DISTANCE)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Naive reference implementation of the edit distance, in exponential time.
    fn naive_distance(a: &[char], b: &[char]) -> usize {
        match (a, b) {
            ([], rest) | (rest, []) => rest.len(),
            ([x, a @ ..], [y, b @ ..]) if x == y => naive_distance(a, b),
            ([_, short_a @ ..], [_, short_b @ ..]) => {
                1 + naive_distance(short_a, b)
                    .min(naive_distance(a, short_b))
                    .min(naive_distance(short_a, short_b))
            }
        }
    }

    proptest! {
        #[test]
        fn edit_distance_agrees_with_its_recursive_definition(a in "[abé]{0,6}", b in "[abé]{0,6}") {
            let chars = |s: &str| s.chars().collect::<Vec<_>>();
            let expected = naive_distance(&chars(&a), &chars(&b));
            prop_assert_eq!(edit_distance(&a, &b), Some(expected).filter(|distance| *distance <= 2));
        }
    }

    #[test]
    fn closest_returns_the_most_similar_word() {
        let known = ["cache", "cached", "db", "web"];
        let offered = |word| closest(word, known.into_iter());
        assert_eq!(offered("cahce").as_deref(), Some("cache"));
        assert_eq!(offered("caches").as_deref(), Some("cache"));
        assert_eq!(offered("dc").as_deref(), Some("db"));
        assert_eq!(offered("xy"), None);
        assert_eq!(offered("storage"), None);
    }

    #[test]
    fn unknown_tag_error_lists_at_most_twenty_names() {
        let known = (10..40).map(|i| i.to_string()).collect();
        let error = UnknownInSelector::Tag { tag: "x".into(), close: None, known };
        let text = error.to_string();
        assert!(text.starts_with("no configured node has the tag `x` (tags: `10`, `11`, "));
        assert!(text.ends_with("`29`, 10 more)"), "{text}");
    }
}
