//! Stable hashes of names and signatures, which are identical on all nodes.

/// The wire id of a method: the 64-bit FNV-1a hash of `Service/method`.
pub const fn method_id(service: &str, method: &str) -> u64 {
    let hash = fnv1a(FNV_OFFSET, service.as_bytes());
    fnv1a(fnv1a(hash, b"/"), method.as_bytes())
}

/// The FNV offset basis: the hash of empty input.
pub const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// Feeds bytes into a 64-bit FNV-1a hash.
pub const fn fnv1a(mut hash: u64, bytes: &[u8]) -> u64 {
    let mut index = 0;
    while index < bytes.len() {
        hash = (hash ^ bytes[index] as u64).wrapping_mul(FNV_PRIME);
        index += 1;
    }
    hash
}

/// Feeds a string into the hash, followed by a terminator byte that is invalid in UTF-8, so that
/// `("ab", "c")` and `("a", "bc")` hash differently.
pub const fn fnv1a_text(hash: u64, text: &str) -> u64 {
    fnv1a(fnv1a(hash, text.as_bytes()), &[0xff])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv1a_matches_the_published_test_vectors() {
        // Test vectors of the FNV reference code.
        assert_eq!(fnv1a(FNV_OFFSET, b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(FNV_OFFSET, b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(FNV_OFFSET, b"foobar"), 0x8594_4171_f739_67e8);
        assert_eq!(method_id("foo", "bar"), fnv1a(FNV_OFFSET, b"foo/bar"));
    }
}
