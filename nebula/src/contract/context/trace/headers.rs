//! The header `traceparent` of W3C Trace Context: <https://www.w3.org/TR/trace-context/>.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::str::FromStr;

/// The length of a version 00 header, in characters.
const HEADER_LEN: usize = 55;
const SAMPLED_FLAG: u8 = 1;
/// The flag that marks the trace id as random.
const RANDOM_TRACE_ID_FLAG: u8 = 2;
/// Unknown flags are not propagated.
const KNOWN_FLAGS: u8 = SAMPLED_FLAG | RANDOM_TRACE_ID_FLAG;

/// The start of the id of a recorded trace, which is one whose work every node keeps. Unlike a
/// flag, the id survives every hop, and W3C Trace Context needs only its last seven bytes to be
/// random.
const RECORDED_PREFIX: [u8; 4] = [0x7e, 0xc0, 0x7d, 0xed];

/// The position of a span in a trace: the trace id, the span id, and whether it is sampled.
///
/// It is read from and written to the header `traceparent` of W3C Trace Context, in version 00. For
/// later versions, only the known fields are parsed.
///
/// # Propagation
///
/// A handler's calls continue its trace, and forward `tracestate`. A header set on a call or client
/// overrides the inherited one, and an invalid header stops the propagation. The trace headers are
/// omitted if they do not fit with the call's own. Trace ids do not authenticate the caller.
///
/// A call without the header starts a trace only if spans are enabled.
///
/// With [OpenTelemetry](crate::guide::monitoring#opentelemetry), a call continues the trace of the
/// current span. A `traceparent` that is set on the call then names the parent of its span.
///
/// A queue group's worker continues the publisher's trace, and a subscriber reads it with
/// `Received::trace`.
///
/// # Spans
///
/// - A handler's log events are inside its span, but those of tasks that it spawns are not.
/// - A call's `node` is the one that answered, or else the last that it tried. `failed_nodes` are
///   those that it gave up on. Each field has up to 16 names, separated by spaces.
/// - A multicast call has a single span. Its `node` lists the successes, and `failed_nodes` the
///   errors and the missing members.
/// - The span of a cast stays open until the call completes.
/// - For a returned stream, the caller's span closes when the stream starts, and the server's after
///   the last item.
/// - Events are delivered as calls to services named `event:…`, which also have spans and metrics.
///
/// | `outcome` of | values |
/// |---|---|
/// | a call to one node | `ok`, `error` (the method's own `Err`), `no_provider`, `deadline`, `cancelled`, `disconnected`, `overloaded`, `incompatible`, `denied`, `too_large`, `panicked`, `protocol` |
/// | `.first()`, `.quorum(..)` | `ok`, `failed` |
/// | `.all()` | `ok` if all members succeeded, `failed` if none did, otherwise `partial` |
/// | any call that the caller dropped | `dropped` |
/// | `nebula.serve` | `replied`, `refused`, `panicked`, `cancelled` |
/// | `nebula.publish` | `ok`, `not_received`, `no_room`, `no_subscribers`, `stopped`, `invalid` |
/// | `nebula.work` | as in `nebula_work_total`, or `cancelled` |
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct TraceContext {
    trace: [u8; 16],
    span: [u8; 8],
    flags: u8,
}

impl TraceContext {
    /// The root span of a new trace, which is sampled. `random` must return random bits.
    pub(crate) fn root(mut random: impl FnMut() -> u64) -> Self {
        // An id of zero is invalid.
        let trace = (u128::from(random()) << 64 | u128::from(random())).max(1);
        let span = random().max(1);
        Self { trace: trace.to_be_bytes(), span: span.to_be_bytes(), flags: KNOWN_FLAGS }
    }

    /// A child span with a new span id in the same trace, sampled if this span is.
    pub(crate) fn child(&self, mut random: impl FnMut() -> u64) -> Self {
        let parent = u64::from_be_bytes(self.span);
        let mut span = random();
        // Zero is invalid, and the id must differ from that of the parent.
        while span == 0 || span == parent {
            span = span.wrapping_add(1);
        }
        Self { span: span.to_be_bytes(), ..*self }
    }

    /// The span with these ids; none if one of them is all zeros.
    pub(crate) fn from_ids(trace: [u8; 16], span: [u8; 8], sampled: bool) -> Option<Self> {
        let valid = trace != [0; 16] && span != [0; 8];
        valid.then_some(Self { trace, span, flags: if sampled { SAMPLED_FLAG } else { 0 } })
    }

    /// The id of the trace, which is never all zeros.
    pub fn trace_id(&self) -> [u8; 16] {
        self.trace
    }

    /// The id of the span, which is never all zeros.
    pub fn span_id(&self) -> [u8; 8] {
        self.span
    }

    /// Whether the trace may have been recorded by the service that began it.
    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED_FLAG != 0
    }

    /// Whether this trace is [recorded](Self::recorded).
    pub fn is_recorded(&self) -> bool {
        self.trace.starts_with(&RECORDED_PREFIX)
    }

    /// Overwrites the start of the trace id with `RECORDED_PREFIX`, which yields a different trace.
    pub(super) fn into_recorded(mut self) -> Self {
        self.trace.iter_mut().zip(RECORDED_PREFIX).for_each(|(byte, prefix)| *byte = prefix);
        self
    }

    pub(crate) fn trace_number(&self) -> u128 {
        u128::from_be_bytes(self.trace)
    }

    pub(crate) fn span_number(&self) -> u64 {
        u64::from_be_bytes(self.span)
    }

    /// The id of the trace as 32 hexadecimal digits.
    pub fn trace_hex(&self) -> impl fmt::Display {
        display_hex(&self.trace)
    }

    /// The id of the span as 16 hexadecimal digits.
    pub fn span_hex(&self) -> impl fmt::Display {
        display_hex(&self.span)
    }
}

/// The format of the header: `00-`, the trace, the span and the flags.
impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{}-{:02x}", self.trace_hex(), self.span_hex(), self.flags)
    }
}

impl FromStr for TraceContext {
    type Err = BadTraceContext;

    fn from_str(text: &str) -> Result<Self, BadTraceContext> {
        parse_traceparent(text.as_bytes()).ok_or(BadTraceContext)
    }
}

/// The string is not a valid `traceparent`. The trace is not continued.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "invalid `traceparent`: expected `00-<trace id>-<span id>-<flags>` with 32, 16 and 2 \
     lower-case hexadecimal digits, and neither id all zeros"
)]
pub struct BadTraceContext;

/// Parses a header whose fields are at these offsets:
///
/// ```text
/// 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01
/// 0  3                                36               53
/// ```
///
/// They are the version, the trace id, the span id and the flags.
fn parse_traceparent(text: &[u8]) -> Option<TraceContext> {
    let (fields, rest) = text.split_at_checked(HEADER_LEN)?;
    let [version] = decode_hex(fields.get(..2)?)?;
    let is_valid_length = match version {
        // The specification forbids this version.
        0xff => false,
        0 => rest.is_empty(),
        // Later versions append their extra fields after another dash.
        _ => rest.first().is_none_or(|byte| *byte == b'-'),
    };
    let has_dashes = [2, 35, 52].into_iter().all(|at| fields.get(at) == Some(&b'-'));
    if !is_valid_length || !has_dashes {
        return None;
    }

    let [flags] = decode_hex(fields.get(53..55)?)?;
    let trace = decode_hex(fields.get(3..35)?)?;
    let span = decode_hex(fields.get(36..52)?)?;
    let context = TraceContext::from_ids(trace, span, false)?;
    Some(TraceContext { flags: flags & KNOWN_FLAGS, ..context })
}

/// Shows bytes as hexadecimal digits.
fn display_hex(bytes: &[u8]) -> impl fmt::Display {
    fmt::from_fn(move |f| bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}")))
}

/// Decodes `2 * N` hexadecimal digits in lower case.
fn decode_hex<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let (pairs, []) = text.as_chunks::<2>() else { return None };
    let mut bytes = [0; N];
    if pairs.len() != N {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        *byte = digit(*high)? << 4 | digit(*low)?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn read(text: &str) -> Option<TraceContext> {
        text.parse().ok()
    }

    #[test]
    fn traceparent_reads_back_as_written() {
        let read = read(TEXT).unwrap();
        assert_eq!((read.to_string(), read.is_sampled()), (TEXT.into(), true));
        assert_eq!(read.trace_id()[..2], [0x0a, 0xf7]);
        assert_eq!(read.span_id()[..2], [0xb7, 0xad]);
        assert_eq!((size_of::<TraceContext>(), align_of::<TraceContext>()), (25, 1));
    }

    #[test]
    fn traceparent_rejects_what_the_specification_forbids() {
        let zero_trace = TEXT.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32));
        let zero_span = TEXT.replace("b7ad6b7169203331", &"0".repeat(16));
        let wrong = [
            zero_trace,
            zero_span,
            TEXT.to_uppercase(),
            TEXT.replacen("00-", "ff-", 1),
            TEXT.replacen("00-", "0x-", 1),
            TEXT.replacen('-', "_", 1),
            format!("{TEXT}-"),
            format!("{TEXT}-00"),
            format!(" {TEXT}"),
            TEXT[..54].to_owned(),
            String::new(),
            "ä".repeat(40),
        ];
        for text in wrong {
            assert_eq!(read(&text), None, "{text}");
        }
    }

    #[test]
    fn traceparent_of_later_versions_is_read_by_its_known_part() {
        let known = read(TEXT);
        let later = TEXT.replacen("00-", "01-", 1);
        assert_eq!(read(&later), known);
        assert_eq!(read(&format!("{later}-what comes then")), known);
        assert_eq!(read(&format!("{later}x")), None);
        assert_eq!(read(&later[..54]), None);
        // Neither unknown flags nor the version are propagated.
        let flags = later.replace("-01", "-ff");
        assert_eq!(read(&flags.replacen("ff-", "01-", 1)).unwrap().to_string()[53..], *"03");
        assert!(!read(&TEXT.replace("-01", "-00")).unwrap().is_sampled());
    }

    proptest! {
        #[test]
        fn root_and_child_trace_contexts_are_valid_for_any_random_bits(bits in prop::array::uniform4(any::<u64>())) {
            for bits in [bits, [0; 4]] {
                let mut drawn = bits.into_iter();
                let mut random = || drawn.next().unwrap();
                let root = TraceContext::root(&mut random);
                let child = root.child(&mut random);
                prop_assert_eq!(root.to_string().parse(), Ok(root));
                prop_assert_eq!(child.to_string().parse(), Ok(child));
                prop_assert_eq!(root.trace_id(), child.trace_id());
                prop_assert_ne!(root.span_id(), child.span_id());
                prop_assert!(root.is_sampled() && child.is_sampled());
            }
        }

        #[test]
        fn trace_context_keeps_the_ids_it_is_made_from(trace in any::<[u8; 16]>(), span in any::<[u8; 8]>(), sampled: bool) {
            let Some(known) = TraceContext::from_ids(trace, span, sampled) else { return Ok(()) };
            prop_assert_eq!(known.to_string().parse(), Ok(known));
            let child = known.child(|| u64::from_be_bytes(span));
            prop_assert_eq!((child.trace_id(), child.is_sampled()), (trace, sampled));
            prop_assert_ne!(child.span_id(), span);
        }

        #[test]
        fn traceparent_accepts_only_the_canonical_form(text in "[0-9a-f-]{50,60}|.{0,70}") {
            if let Some(read) = read(&text) {
                prop_assert_eq!(&read.to_string()[3..53], &text[3..53]);
            }
        }
    }
}
