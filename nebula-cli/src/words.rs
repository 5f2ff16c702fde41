//! Times, sizes and lists as people read them.

use std::cmp::Ordering;

/// A duration in its largest unit.
pub(crate) fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..86_400 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// A latency with two digits; `-` if there were no calls.
pub(crate) fn latency(micros: u64) -> String {
    match micros {
        0 => "-".to_owned(),
        1..1000 => format!("{micros} µs"),
        1000..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

/// A number of bytes in the largest unit of which it has at least two.
pub(crate) fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes >> shift >= 2).unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
}

/// The first names of a list, and the number of the others.
pub(crate) fn some_of(names: &[impl AsRef<str>], most: usize) -> String {
    let shown = names.iter().take(most).map(AsRef::as_ref).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(most) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// `1 node`, or `2 nodes`.
pub(crate) fn count_of(count: usize, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

/// Compares names so that `db-2` comes before `db-10`.
pub(crate) fn natural_order(a: &str, b: &str) -> Ordering {
    fn parts(name: &str) -> impl Iterator<Item = (usize, &[u8])> {
        let parts = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        // The longer number is the greater one, and numbers come before words.
        parts.map(|part| (if part[0].is_ascii_digit() { part.len() } else { usize::MAX }, part))
    }
    parts(a).cmp(parts(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_shown_in_their_largest_unit() {
        assert_eq!([0, 59, 60, 7200, 86_400].map(age), ["0 s", "59 s", "1 min", "2 h", "1 d"]);
        let shown = [0, 999, 1500, 25_000, 2_500_000].map(latency);
        assert_eq!(shown, ["-", "999 µs", "1.5 ms", "25 ms", "2.5 s"]);
        assert_eq!([0, 2047, 2048, 5 << 30].map(size), ["0 B", "2047 B", "2 KiB", "5 GiB"]);
    }

    #[test]
    fn names_are_in_the_order_of_their_numbers() {
        let mut names = ["db-10", "web", "db-2", "db", "db-2a", "1"];
        names.sort_by(|a, b| natural_order(a, b));
        assert_eq!(some_of(&names, 5), "1, db, db-2, db-2a, db-10 and 1 more");
    }
}
