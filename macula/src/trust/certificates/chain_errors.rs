//! Explains why a certificate chain or its signature is invalid, and what to do about it.

use super::time::system_time;
use crate::trust::CertificateError;

/// The algorithm identifier `ecdsa-with-SHA512` of RFC 5758, in DER.
const ECDSA_WITH_SHA512: &[u8] = &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4];

pub(crate) fn malformed() -> CertificateError {
    CertificateError::Invalid("malformed encoding".to_owned())
}

pub(crate) fn unsupported_algorithm() -> CertificateError {
    let reason = "unsupported algorithm; use Ed25519, ECDSA with P-256 or P-384, or RSA with at \
        least 2048 bits, and no SHA-1";
    CertificateError::Invalid(reason.to_owned())
}

pub(crate) fn invalid(error: webpki::Error) -> CertificateError {
    use webpki::Error;
    CertificateError::Invalid(match error {
        // The latter is an issuer with the same name, but another key.
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => {
            return CertificateError::UnknownIssuer;
        }
        Error::UnsupportedSignatureAlgorithmContext(context)
            if context.signature_algorithm_id == ECDSA_WITH_SHA512 =>
        {
            "its chain is signed with ECDSA and SHA-512, which is not supported; make the CA sign \
             with SHA-256 or SHA-384"
                .to_owned()
        }
        Error::UnsupportedCriticalExtension => {
            "its chain has an unsupported critical extension, such as `certificatePolicies`; issue \
             it without `critical`"
                .to_owned()
        }
        Error::UnsupportedSignatureAlgorithmContext(_)
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            return unsupported_algorithm();
        }
        Error::CertExpired { not_after, .. } => {
            let expired = nebula_util::utc::Utc(system_time(not_after.as_secs()));
            format!("its intermediate CA expired at {expired}; renew both")
        }
        Error::CertNotValidYet { .. } => {
            "it expired before its intermediate CA became valid; renew it".to_owned()
        }
        Error::CaUsedAsEndEntity => {
            "it is a CA certificate; issue one with `basicConstraints=CA:FALSE`".to_owned()
        }
        Error::EndEntityUsedAsCa => "its issuer is not a CA".to_owned(),
        Error::RequiredEkuNotFoundContext(_) => {
            "its extended key usage must include `clientAuth`, or be absent".to_owned()
        }
        Error::NameConstraintViolation => {
            "its CA has a name constraint that it violates; URI constraints are not supported"
                .to_owned()
        }
        Error::UnsupportedCertVersion => "it must be X.509 version 3".to_owned(),
        error => error.to_string().chars().take(80).collect(),
    })
}
