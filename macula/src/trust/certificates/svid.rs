//! The rules of the [X509-SVID specification] that rustls-webpki does not check.
//!
//! Two deviations are no violation: percent-encoded names, which `nebula cert new` issues, and a
//! trusted CA without a key usage, which is OpenSSL's default and need not itself be an SVID.
//!
//! [X509-SVID specification]: https://github.com/spiffe/spiffe/blob/main/standards/X509-SVID.md

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use super::x509::Fields;
use crate::trust::SpiffeId;

/// Whether the certificate was issued to a node, so that it must never act as an issuer. Any
/// alternative name counts, because a rule may map it.
pub(crate) fn belongs_to_node(fields: &Fields<'_>) -> bool {
    (!fields.is_ca && fields.has_alternative_names)
        || fields.uris.iter().any(|uri| uri.parse::<SpiffeId>().is_ok())
}

/// Checks the certificate of a node (sections 4.3, 4.4 and 5.2).
pub(crate) fn holder_violation(fields: &Fields<'_>) -> Option<&'static str> {
    match fields.key_usage {
        Some(usage) if usage.key_cert_sign || usage.crl_sign => {
            Some("must not have the key usage `keyCertSign` or `cRLSign`")
        }
        Some(usage) if usage.digital_signature && usage.is_critical => fields
            .lacks_server_auth
            .then_some("must have the extended key usage `serverAuth` besides `clientAuth`"),
        _ => Some("must have a critical key usage with `digitalSignature`"),
    }
}

/// Checks an intermediate CA in `tls.crt` (section 4.3).
pub(crate) fn intermediate_violation(fields: &Fields<'_>) -> Option<&'static str> {
    if !fields.key_usage.is_some_and(|usage| usage.key_cert_sign && usage.is_critical) {
        return Some("must have a critical key usage with `keyCertSign`");
    }
    authority_violation(fields)
}

/// Checks a CA in `ca.crt` (sections 3.2, 4.1 and 4.3).
pub(crate) fn authority_violation(fields: &Fields<'_>) -> Option<&'static str> {
    let has_path =
        |uri: &&str| uri.strip_prefix("spiffe://").is_some_and(|rest| rest.contains('/'));
    if !fields.is_ca {
        Some("must have `basicConstraints=CA:TRUE`")
    } else if fields.key_usage.is_some_and(|usage| !usage.key_cert_sign) {
        Some("must have the key usage `keyCertSign`")
    } else {
        fields.uris.iter().any(has_path).then_some("must not have a SPIFFE id with a path")
    }
}
