//! Reads the parts of certificates and keys that rustls does not expose. It verifies nothing.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use der::asn1::{AnyRef, BitStringRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Tag, Tagged as _};
use rustls::pki_types::PrivateKeyDer;

/// The object identifiers of RFC 5280 and RFC 5480, in DER.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];

/// The context-specific tags of a certificate's extensions, and of a URI among its alternative
/// names.
const EXTENSIONS_TAG: u32 = 3;
const URI_TAG: u32 = 6;
/// The context-specific tags of the optional fields of an `ECPrivateKey` (RFC 5915, section 3).
const EC_CURVE_TAG: u32 = 0;
const EC_PUBLIC_KEY_TAG: u32 = 1;

/// The upper bound of RFC 5280, which issuers do not always keep.
const MAX_COMMON_NAME_BYTES: usize = 64;

/// The fields of a certificate that warnings and the X509-SVID rules concern (RFC 5280, section 4).
#[derive(Debug, Default)]
pub(crate) struct Fields<'a> {
    /// `notBefore` and `notAfter`, unless one is before 1970.
    pub(crate) validity: Option<(u64, u64)>,
    /// The start of the subject's common name. Empty if there is none in UTF-8.
    pub(crate) common_name: &'a str,
    pub(crate) is_ca: bool,
    pub(crate) key_usage: Option<KeyUsage>,
    /// There is an extended key usage, and it does not include `serverAuth`.
    pub(crate) lacks_server_auth: bool,
    /// The same for `clientAuth`.
    pub(crate) lacks_client_auth: bool,
    pub(crate) has_alternative_names: bool,
    /// The URIs among the subject's alternative names.
    pub(crate) uris: Vec<&'a str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyUsage {
    pub(crate) is_critical: bool,
    pub(crate) digital_signature: bool,
    pub(crate) key_cert_sign: bool,
    pub(crate) crl_sign: bool,
}

impl<'a> Fields<'a> {
    /// Parses a certificate in DER. Returns `None` if its structure is malformed.
    pub(crate) fn parse(certificate: &'a [u8]) -> Option<Self> {
        // The first element is the `TBSCertificate`. Without its tagged fields (such as the
        // optional version), it starts with: serial number, algorithm, issuer, validity, subject.
        let signed = elements(sequence(certificate)?.first()?)?;
        let mut untagged = signed.iter().filter(|field| !field.tag().is_context_specific());
        let [not_before, not_after] = elements(untagged.nth(3)?)?[..] else { return None };
        let mut fields = Self {
            validity: time(not_before).zip(time(not_after)),
            common_name: untagged.next().and_then(common_name).unwrap_or_default(),
            ..Self::default()
        };

        let Some(extensions) = tagged(&signed, EXTENSIONS_TAG).next() else { return Some(fields) };
        for extension in sequence(extensions)? {
            // An extension is: object identifier, optional `critical` flag, value.
            let extension = elements(&extension)?;
            let value = extension.last()?.value();
            // A malformed value counts as empty, so that it cannot hide the other extensions.
            let list = || sequence(value).unwrap_or_default();
            match extension.first()?.value() {
                BASIC_CONSTRAINTS => fields.is_ca = list().first().is_some_and(is_true),
                KEY_USAGE => {
                    // The bits are numbered as in RFC 5280, section 4.2.1.3.
                    let bits = BitStringRef::from_der(value);
                    let has = |bit| bits.is_ok_and(|bits| bits.bits().nth(bit) == Some(true));
                    fields.key_usage = Some(KeyUsage {
                        is_critical: extension.get(1).is_some_and(is_true),
                        digital_signature: has(0),
                        key_cert_sign: has(5),
                        crl_sign: has(6),
                    });
                }
                EXTENDED_KEY_USAGE => {
                    fields.lacks_server_auth =
                        list().iter().all(|usage| usage.value() != SERVER_AUTH);
                    fields.lacks_client_auth =
                        list().iter().all(|usage| usage.value() != CLIENT_AUTH);
                }
                ALTERNATIVE_NAMES => {
                    fields.has_alternative_names = true;
                    fields.uris = tagged(&list(), URI_TAG).flat_map(str::from_utf8).collect();
                }
                _ => {}
            }
        }
        Some(fields)
    }
}

/// Says why an elliptic curve key (RFC 5915) cannot be loaded, if its encoding is the cause.
pub(crate) fn ec_key_defect(key: &PrivateKeyDer<'_>) -> Option<&'static str> {
    let outer = sequence(key.secret_der())?;
    // `fields` are those of the `ECPrivateKey`, which in SEC 1 is the outer sequence itself.
    let (curve, fields) = match key {
        PrivateKeyDer::Sec1(_) => {
            let curve = AnyRef::from_der(tagged(&outer, EC_CURVE_TAG).next()?).ok()?;
            (curve, outer)
        }
        // PKCS #8 wraps it: version, algorithm with its curve, encoded `ECPrivateKey`.
        _ => match elements(outer.get(1)?)?[..] {
            [kind, curve] if kind.value() == EC_PUBLIC_KEY => {
                (curve, sequence(outer.get(2)?.value())?)
            }
            _ => return None,
        },
    };

    if curve.tag() == Tag::Sequence {
        return Some(
            "the key has explicit curve parameters instead of a curve's name; convert it with \
             `openssl ec -param_enc named_curve`, and certify the result",
        );
    }
    tagged(&fields, EC_PUBLIC_KEY_TAG).next().is_none().then_some(
        "the key lacks its public part; export it with the public key, or create a new key",
    )
}

/// A distinguished name is a sequence of sets, which in practice have one attribute each.
fn common_name<'a>(subject: &AnyRef<'a>) -> Option<&'a str> {
    let name = elements(subject)?.into_iter().find_map(|set| match sequence(set.value())?[..] {
        [kind, value] if kind.value() == COMMON_NAME => str::from_utf8(value.value()).ok(),
        _ => None,
    })?;
    name.get(..name.floor_char_boundary(MAX_COMMON_NAME_BYTES))
}

/// The elements of a `SEQUENCE` that is still encoded.
fn sequence(der: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    Vec::from_der(der).ok()
}

/// The elements of a `SEQUENCE` that is itself an element of another.
fn elements<'a>(sequence: &AnyRef<'a>) -> Option<Vec<AnyRef<'a>>> {
    sequence.decode_as().ok()
}

/// The contents of the elements with the tag `[number]`.
fn tagged<'a>(elements: &[AnyRef<'a>], number: u32) -> impl Iterator<Item = &'a [u8]> {
    let has_number = move |tag: Tag| tag.is_context_specific() && tag.number().value() == number;
    elements.iter().filter(move |element| has_number(element.tag())).map(|element| element.value())
}

fn is_true(value: &AnyRef<'_>) -> bool {
    value.decode_as() == Ok(true)
}

fn time(value: AnyRef<'_>) -> Option<u64> {
    let time = match value.tag() {
        Tag::UtcTime => value.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => value.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(time.as_secs())
}
