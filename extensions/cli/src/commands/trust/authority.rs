//! A certificate authority in a directory: `ca.crt`, `ca.key`, and its settings in `ca.json`.
//!
//! Keys are ECDSA P-256, and certificates follow the X509-SVID profile of SPIFFE.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nebula::trust::SpiffeId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::request::RequestedKey;
use crate::cli::Validity;
use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::files::{self, invalid_file_error, read_text};

/// RFC 5280, section 4.1.2.5: a certificate without an expiry ends with the year 9999.
const NO_EXPIRY: Duration = Duration::from_secs(253_402_300_799);
/// The limit of RFC 5280 for a common name, in characters.
const MAX_COMMON_NAME_CHARS: usize = 64;

#[derive(Deserialize, Serialize)]
pub(super) struct Settings {
    pub(super) realm: String,
    pub(super) trust_domain: String,
    /// The subject, which is unique, so that a CA and its successor can be told apart.
    common_name: String,
}

pub(super) struct Authority {
    pub(super) settings: Settings,
    certificate: String,
    key: KeyPair,
}

impl Authority {
    pub(super) fn create(dir: &Path, realm: &str, trust_domain: &str) -> CommandResult {
        if ["ca.crt", "ca.key"].iter().any(|file| dir.join(file).exists()) {
            return Err(not_run(format!(
                "{} has a CA already; create its successor in another directory with `--ca`",
                dir.display()
            )));
        }
        let settings = Settings {
            realm: realm.to_owned(),
            trust_domain: trust_domain.to_owned(),
            common_name: format!("nebula CA {:08x} of {realm}", rand::random::<u32>()),
        };
        let key = KeyPair::generate().map_err(signing_error)?;
        let certificate = settings.params().self_signed(&key).map_err(signing_error)?;
        files::write(&dir.join("ca.json"), &format!("{:#}\n", json!(settings)))?;
        files::write(&dir.join("ca.key"), &key.serialize_pem())?;
        files::write(&dir.join("ca.crt"), &certificate.pem())
    }

    pub(super) fn open(dir: &Path) -> Result<Self, CommandError> {
        let path = dir.join("ca.json");
        if !path.exists() {
            return Err(not_run(format!(
                "{} has no CA; create one with `nebula ca new`, or select one with `--realm` or `--ca`",
                dir.display()
            )));
        }
        let settings = serde_json::from_str(&read_text(&path)?)
            .map_err(|error| invalid_file_error(&path, error))?;
        let path = dir.join("ca.key");
        let key = KeyPair::from_pem(&read_text(&path)?)
            .map_err(|error| invalid_file_error(&path, error))?;
        Ok(Self { settings, certificate: read_text(&dir.join("ca.crt"))?, key })
    }

    /// Writes a certificate to `dir`, for the key in `csr` or else with a new key. Also writes this
    /// CA if `dir` has no `ca.crt`.
    pub(super) fn issue(
        &self,
        id: &SpiffeId,
        validity: Validity,
        csr: Option<&Path>,
        dir: &Path,
    ) -> CommandResult {
        let requested = csr.map(RequestedKey::read).transpose()?;
        if requested.is_some() && dir.join("tls.key").exists() {
            return Err(not_run(format!(
                "{} has a `tls.key`, which the new certificate may not match; with `--csr`, use a \
                 directory without a key",
                dir.display()
            )));
        }

        self.ensure_trusted(&dir.join("ca.crt"))?;
        let mut params = params(&id.name, validity);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;

        let uri = id.to_string().try_into().map_err(signing_error)?;
        params.subject_alt_names = vec![SanType::URI(uri)];
        // The default is a hash of the key, which a request may reuse.
        params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
        let issuer = Issuer::new(self.settings.params(), &self.key);
        if let Some(key) = requested {
            let certificate = params.signed_by(&key, &issuer).map_err(signing_error)?;
            return files::write(&dir.join("tls.crt"), &certificate.pem());
        }

        let key = KeyPair::generate().map_err(signing_error)?;
        let certificate = params.signed_by(&key, &issuer).map_err(signing_error)?;
        files::write(&dir.join("tls.key"), &key.serialize_pem())?;
        files::write(&dir.join("tls.crt"), &certificate.pem())
    }

    /// Never extends a bundle, because that could make a node trust a retired CA again.
    fn ensure_trusted(&self, path: &Path) -> CommandResult {
        if !path.exists() {
            return files::write(path, &self.certificate);
        }
        let bundle = read_text(path)?;
        let compact = |pem: &str| pem.split_whitespace().collect::<String>();
        if compact(&bundle).contains(&compact(&self.certificate)) {
            return Ok(());
        }
        Err(not_run(format!(
            "{} does not have this CA; select the current CA with `--ca`, or append the `ca.crt` \
             of a new one first",
            path.display()
        )))
    }
}

impl Settings {
    fn params(&self) -> CertificateParams {
        let mut params = params(&self.common_name, Validity::Forever);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }
}

fn params(common_name: &str, validity: Validity) -> CertificateParams {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let common_name: String = common_name.chars().take(MAX_COMMON_NAME_CHARS).collect();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // Not backdated, because revocations compare it, and nodes do not enforce it.
    params.not_before = now.into();
    params.not_after = match validity {
        Validity::For(lifetime) if !never_expires(now + lifetime) => (now + lifetime).into(),
        _ => (SystemTime::UNIX_EPOCH + NO_EXPIRY).into(),
    };
    params
}

pub(super) fn never_expires(expires: SystemTime) -> bool {
    expires >= SystemTime::UNIX_EPOCH + NO_EXPIRY
}

/// The default directory of a realm's CA. Without a realm, that of the only CA.
pub(super) fn default_dir(realm: Option<&str>) -> Result<PathBuf, CommandError> {
    let config = files::config_dir();
    let config = config.ok_or_else(|| usage("cannot locate the CA; set `--ca` or HOME"))?;
    if let Some(realm) = realm {
        return Ok(config.join(format!("{realm}.ca")));
    }
    let entries = fs::read_dir(&config).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut dirs = entries.filter(|dir| dir.extension().is_some_and(|extension| extension == "ca"));
    match (dirs.next(), dirs.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(usage("there are several CAs; select one with `--realm`")),
        (None, _) => Err(usage("there is no CA; create one with `nebula ca new --realm REALM`")),
    }
}

fn signing_error(error: rcgen::Error) -> CommandError {
    not_run(format!("cannot create the certificate: {error}"))
}
