//! Postcard-encoded sample values, used to determine the shape of a type.

use std::sync::LazyLock;

/// The kinds of values that a type can request. Their order is part of the keys that nodes compare,
/// so new kinds must be added at the end.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum TypeKind {
    Root,
    Bool,
    U8,
    U16,
    U32,
    U64,
    U128,
    I8,
    I16,
    I32,
    I64,
    I128,
    F32,
    F64,
    Char,
    Text,
    Bytes,
    Unit,
    Option,
    List,
    Map,
    Tuple,
    Struct,
    Enum,
}

static STRINGS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let strings = [
        "",
        "0",
        "2020-01-01T00:00:00Z",
        "2020-01-01",
        "2020-01-01T00:00:00",
        "00:00:00",
        "127.0.0.1",
        "::1",
        "127.0.0.1:1",
        "00000000-0000-4000-8000-000000000000",
        "a",
        "1.0.0",
        "a@a.aa",
        "http://a.aa/",
        "UTC",
        "Mon",
        "January",
    ];
    // The lengths of an object id, of MD5, of SHA-1 and of SHA-2, in hexadecimal.
    let digests = [24, 32, 40, 56, 64, 96].map(|length| "0".repeat(length));
    let all = strings.into_iter().chain(digests.iter().map(String::as_str));
    all.map(|text| with_length_prefix(text.as_bytes())).collect()
});

static BYTES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    [0, 16, 4, 8, 32, 12, 20, 64].map(|length| with_length_prefix(&vec![0; length])).into()
});

/// Adds a length prefix to a slice of fewer than 128 bytes.
fn with_length_prefix(bytes: &[u8]) -> Vec<u8> {
    [&[bytes.len() as u8], bytes].concat()
}

/// Returns the sample with this index, and the number of samples of this kind.
pub(crate) fn sample(kind: TypeKind, index: usize) -> (&'static [u8], usize) {
    let pick = |samples: &'static [Vec<u8>]| {
        (samples.get(index % samples.len()).map_or(&[][..], Vec::as_slice), samples.len())
    };
    let fixed: &'static [&'static [u8]] = match kind {
        TypeKind::Text => return pick(&STRINGS),
        TypeKind::Bytes => return pick(&BYTES),
        TypeKind::Bool => &[&[0], &[1]],
        TypeKind::U8 | TypeKind::I8 => &[&[0], &[1], &[10], &[100]],
        // 0, 1, 10, 100, 404 and 2000.
        TypeKind::U16 | TypeKind::U32 | TypeKind::U64 | TypeKind::U128 => {
            &[&[0], &[1], &[10], &[100], &[0x94, 0x03], &[0xd0, 0x0f]]
        }
        TypeKind::I16 | TypeKind::I32 | TypeKind::I64 | TypeKind::I128 => {
            &[&[0], &[2], &[20], &[0xc8, 0x01], &[0xa8, 0x06], &[0xa0, 0x1f]]
        }
        // 0 and 1.
        TypeKind::F32 => &[&[0; 4], &[0, 0, 0x80, 0x3f]],
        TypeKind::F64 => &[&[0; 8], &[0, 0, 0, 0, 0, 0, 0xf0, 0x3f]],
        TypeKind::Char => &[&[1, b'a'], &[1, b'0']],
        _ => &[&[]],
    };
    (fixed.get(index % fixed.len()).copied().unwrap_or_default(), fixed.len())
}

/// Encodes a number below 1024 in postcard.
pub(crate) fn encoded_varint(number: usize) -> &'static [u8] {
    static NUMBERS: LazyLock<Vec<[u8; 2]>> = LazyLock::new(|| {
        (0..1024_u16)
            .map(|n| if n < 0x80 { [n as u8, 0] } else { [n as u8 | 0x80, (n >> 7) as u8] })
            .collect()
    });
    let length = if number < 0x80 { 1 } else { 2 };
    NUMBERS.get(number).map_or(&[], |bytes| &bytes[..length])
}
