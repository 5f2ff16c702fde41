//! Zero-copy decoding of large byte strings.
//!
//! The decoder sees only a slice, not the `Bytes` that owns the memory, so a large body is stored
//! in a thread-local during decoding. A byte string that makes up at least half of the body shares
//! the body's memory. Other byte strings are copied, so that a small value does not keep a large
//! body alive. Small bodies are copied too, because they share a receive buffer with other
//! messages.

use std::cell::RefCell;
use std::mem::DropGuard;

use bytes::Bytes;

/// The minimum length of a shared byte string. A body of more than 32 KiB is received into a buffer
/// of its own.
const MIN_SHARED_BYTES: usize = 33 << 10;

thread_local! {
    static CURRENT_BODY: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `read` with the bytes of `body`, so that long parts of it can be shared.
pub fn read<T>(body: &Bytes, read: impl FnOnce(&[u8]) -> T) -> T {
    if body.len() < MIN_SHARED_BYTES {
        return read(body);
    }

    // Decoding is reentrant: a `Deserialize` impl may decode another body.
    let _restore =
        DropGuard::new(replace_body(Some(body.clone())), |previous| drop(replace_body(previous)));
    read(body)
}

/// Returns `bytes` as a zero-copy slice of the current body if they make up at least half of that
/// body, and as a copy otherwise.
pub(crate) fn share_or_copy(bytes: &[u8]) -> Bytes {
    let shared = |body: &Bytes| {
        let body_range = body.as_ptr_range();
        let part_range = bytes.as_ptr_range();
        let is_inside = body_range.start <= part_range.start && part_range.end <= body_range.end;
        (is_inside && bytes.len() >= body.len() / 2).then(|| body.slice_ref(bytes))
    };
    let is_long = bytes.len() >= MIN_SHARED_BYTES;
    let shared =
        is_long.then(|| CURRENT_BODY.try_with(|body| body.borrow().as_ref().and_then(shared)));
    shared.and_then(Result::ok).flatten().unwrap_or_else(|| Bytes::copy_from_slice(bytes))
}

fn replace_body(body: Option<Bytes>) -> Option<Bytes> {
    CURRENT_BODY.try_with(|current| current.replace(body)).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(body: &Bytes, part: &Bytes) -> bool {
        body.as_ptr_range().contains(&part.as_ptr())
    }

    #[test]
    fn share_or_copy_shares_only_long_parts_of_the_current_body() {
        let body = Bytes::from(vec![7; 3 * MIN_SHARED_BYTES]);
        let long = read(&body, |bytes| share_or_copy(&bytes[3..]));
        assert!(shares(&body, &long) && long == body[3..]);
        assert!(
            !shares(&body, &read(&body, |bytes| share_or_copy(&bytes[..MIN_SHARED_BYTES]))),
            "a third of the body must be copied"
        );
        assert!(!shares(&body, &share_or_copy(&body)), "the body is no longer being decoded");
        let other = Bytes::from(vec![9; MIN_SHARED_BYTES]);
        assert!(
            !shares(&other, &read(&body, |_| share_or_copy(&other))),
            "bytes of another body must be copied"
        );
        let short = Bytes::from(vec![1; MIN_SHARED_BYTES - 1]);
        assert!(!shares(&short, &read(&short, share_or_copy)));
    }

    #[test]
    fn read_restores_the_previous_body_after_nesting_and_panics() {
        let (outer, inner) =
            (Bytes::from(vec![1; MIN_SHARED_BYTES]), Bytes::from(vec![2; MIN_SHARED_BYTES]));
        let (nested, after) =
            read(&outer, |bytes| (read(&inner, share_or_copy), share_or_copy(bytes)));
        assert!(shares(&inner, &nested) && shares(&outer, &after));
        let panics = std::panic::catch_unwind(|| read(&outer, |_| panic!("no")));
        assert!(panics.is_err() && !shares(&outer, &share_or_copy(&outer)));
    }
}
