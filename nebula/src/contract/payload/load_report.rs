//! The load of a method on a node, as a reply header: the number of running and queued calls,
//! followed by `!` if the method is congested, as in `120!`. Callers use it for load balancing.

pub(crate) fn write(calls: usize, is_congested: bool) -> String {
    format!("{calls}{}", if is_congested { "!" } else { "" })
}

/// Returns the number of calls, and whether the instance is congested.
pub(crate) fn read(value: &str) -> Option<(u32, bool)> {
    let calls = value.strip_suffix('!');
    Some((calls.unwrap_or(value).parse().ok()?, calls.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_header_keeps_its_format() {
        assert_eq!([write(7, false), write(120, true)], ["7", "120!"]);
        assert_eq!([read("7"), read("120!")], [Some((7, false)), Some((120, true))]);
        assert_eq!([read(""), read("!"), read("-1"), read("99999999999")], [None; 4]);
    }
}
