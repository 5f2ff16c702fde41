//! The built-in TLS, with the certificate checks of libpq's `sslmode`s.

use std::path::Path;
use std::sync::Arc;

use nebula_util::text;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::ssl_params::{Roots, TlsSettings};

pub(super) fn connector(settings: &TlsSettings) -> Result<MakeRustlsConnect, String> {
    let provider = CryptoProvider::get_default().cloned();
    let provider = provider.unwrap_or_else(macula::identity::crypto_provider);
    let chain = settings.roots.as_ref().map(|roots| chain_verifier(roots, settings, &provider));
    let verifier = Verifier {
        chain: chain.transpose()?,
        verifies_hostname: settings.verifies_hostname,
        provider: Arc::clone(&provider),
    };

    let versions = [(&TLS13, settings.allows_tls13), (&TLS12, settings.allows_tls12)];
    let versions = Vec::from_iter(
        versions.iter().filter_map(|&(version, is_allowed)| is_allowed.then_some(version)),
    );
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(|error| format!("the URL allows neither TLS 1.2 nor TLS 1.3: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let mut config = match &settings.identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let key = read::<PrivateKeyDer<'_>>("sslkey", key)?.swap_remove(0);
            builder
                .with_client_auth_cert(read("sslcert", certificate)?, key)
                .map_err(|error| format!("cannot use `sslcert` and `sslkey`: {error}"))?
        }
    };
    config.enable_sni = settings.enable_sni;
    // `sslnegotiation=direct` requires this.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

/// Reads the items of a PEM file, of which there must be at least one.
fn read<T: PemObject>(parameter: &str, path: &Path) -> Result<Vec<T>, String> {
    let read_error =
        |reason: String| format!("cannot read `{parameter}` {}: {reason}", path.display());
    let bytes = std::fs::read(path).map_err(|error| read_error(error.to_string()))?;
    let text = text::decode(&bytes).map_err(|error| read_error(error.to_string()))?;
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(items) if items.is_empty() => Err(read_error("expected an unencrypted PEM file".into())),
        items => items.map_err(|error| read_error(error.to_string())),
    }
}

fn chain_verifier(
    roots: &Roots,
    settings: &TlsSettings,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, String> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(match roots {
        Roots::System => rustls_native_certs::load_native_certs().certs,
        Roots::File(path) => read("sslrootcert", path)?,
    });

    let crl = settings.crl.as_ref().map(|path| read("sslcrl", path)).transpose()?;
    WebPkiServerVerifier::builder_with_provider(Arc::new(store), Arc::clone(provider))
        .with_crls(crl.unwrap_or_default())
        .build()
        .map_err(|error| {
            format!("cannot verify certificates: {error}; check `sslrootcert` and `sslcrl`")
        })
}

#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate, as `sslmode=require` does without a root certificate.
    chain: Option<Arc<WebPkiServerVerifier>>,
    verifies_hostname: bool,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        // rustls checks the name last, so these errors imply a valid chain.
        match chain.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.verifies_hostname => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
