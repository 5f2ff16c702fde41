//! Finds a node's cluster secrets, certificates and revocations in its settings, its environment
//! and its files, and reads those files again when they change.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use zeroize::Zeroizing;

use super::folder::{
    CA_FILE, CHAIN_FILE, CertFolder, KEY_FILE, MAX_FILE_BYTES, REVOCATIONS_FILE, invalid,
};
use super::{revocation_file, token};
use crate::identity::realm::check_name;
use crate::identity::{Cookie, CookieError, Realm, RealmNameError};
use crate::trust::access::{AccessPolicy, load};
use crate::trust::certificates::signed::CertificateRules;
use crate::trust::{Certificate, CertificateError, Token, TrustError};

const COOKIE_ENV: &str = "MACULA_COOKIE";
const ACCEPTED_COOKIE_ENV: &str = "MACULA_ACCEPTED_COOKIE";
const CERTS_ENV: &str = "MACULA_CERTS";
const REQUIRE_POLICY_ENV: &str = "MACULA_REQUIRE_POLICY";
const ALLOW_COOKIE_ENV: &str = "MACULA_ALLOW_COOKIE";

/// The [settings](crate::Settings) by which nodes authenticate each other.
#[derive(Clone, Debug, Default)]
pub struct TrustSettings {
    /// The cluster secret, which the nodes of the realm share. By default it is read from the
    /// environment variable `MACULA_COOKIE`, else from the file `<realm>.cookie` in the
    /// configuration directory. A missing file is created with a random secret.
    pub cookie: Option<Cookie>,
    /// A second cluster secret that the node accepts, for a rotation without downtime.
    ///
    /// Unless [`cookie`](Self::cookie) is set, the default is `MACULA_ACCEPTED_COOKIE`. If the
    /// secret comes from its file, the accepted one can be in `<realm>.accepted-cookie`, and both
    /// files are reloaded every two seconds.
    pub accepted_cookie: Option<Cookie>,
    /// Authenticates nodes by [certificates](crate::trust) instead of a cluster secret. The default
    /// is the directory in `MACULA_CERTS`, if that is set.
    ///
    /// The directory has these files, which are reloaded every two seconds:
    ///
    /// | file | content |
    /// |---|---|
    /// | `ca.crt` | the trusted CAs |
    /// | `tls.crt` | the node's certificate with its [`SpiffeId`](crate::trust::SpiffeId), and then any intermediates |
    /// | `tls.key` | its private key, which must not be world-readable |
    /// | `revoked.pem` | optional: [revocations](crate::Mesh::export_revocations) |
    /// | `policy.toml` | optional: what each node may do; see the page "Access policy" of the manual |
    ///
    /// Startup fails unless the certificate has the node's realm, and for a node that is not
    /// hidden, its name and tags. A certificate with the role `leaf` makes the node
    /// [hidden](crate::NodeKind::Hidden).
    pub certs: Option<PathBuf>,
    /// Authenticates by the certificates of a token, instead of any secret or directory.
    pub token: Option<Token>,
    /// Whether a node with certificates also proves and accepts its cluster secret, as it must
    /// during a migration. Names and tags are then not proved.
    ///
    /// The default is `MACULA_ALLOW_COOKIE`. If neither is set, a node that finds both certificates
    /// and a secret fails to start.
    pub allow_cookie: Option<bool>,
    /// Whether the node fails to start without a `policy.toml` in its certificate directory. The
    /// default is `MACULA_REQUIRE_POLICY`, or false.
    pub require_policy: Option<bool>,
    /// Ignores `MACULA_CERTS` and `MACULA_ALLOW_COOKIE`, as a node on an in-memory network always
    /// does. If the node has certificates, it also ignores `MACULA_COOKIE`.
    pub ignores_certs_in_env: bool,
}

/// What a node without certificates does if its realm has no cookie file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MissingCookie {
    Create,
    /// A hidden node can only join an existing cluster.
    Fail,
}

/// Where the secrets and certificates of a node come from.
#[derive(Debug, Default)]
pub(crate) struct TrustSources {
    realm: String,
    cookie: CookieSource,
    accepted_cookie: CookieSource,
    pub(crate) certs: Option<PathBuf>,
    token: Option<Token>,
    requires_policy: bool,
    /// The file in which the node stores the revocations that it learns.
    pub(crate) revocations: Option<PathBuf>,
}

/// Why the sources cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error(transparent)]
    Cookie(#[from] CookieError),
    #[error(transparent)]
    Realm(#[from] RealmNameError),
    #[error(transparent)]
    Trust(#[from] TrustError),
}

#[derive(Debug, Default)]
enum CookieSource {
    #[default]
    None,
    Fixed(Cookie),
    File(PathBuf),
}

impl TrustSources {
    /// Resolves the sources. A setting overrides its environment variable.
    pub(crate) fn resolve(
        settings: TrustSettings,
        realm: &str,
        missing_cookie: MissingCookie,
        config_dir: Option<&Path>,
        env: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Self, SourceError> {
        let non_empty = |name| env(name).filter(|value| !value.is_empty());
        let certs_env = |name| non_empty(name).filter(|_| !settings.ignores_certs_in_env);
        let in_env = certs_env(REQUIRE_POLICY_ENV).map(parse_bool).transpose().map_err(|_| {
            TrustError::PolicyRequired(format!("{REQUIRE_POLICY_ENV} must be 1 or 0"))
        })?;
        let requires_policy = settings.require_policy.or(in_env).unwrap_or(false);

        if let token @ Some(_) = settings.token {
            return Ok(Self { realm: realm.to_owned(), token, requires_policy, ..Self::default() });
        }

        let certs = settings.certs.or_else(|| certs_env(CERTS_ENV).map(PathBuf::from));
        let certs = certs.map(absolute);
        let mut sources =
            Self { realm: realm.to_owned(), certs, requires_policy, ..Self::default() };

        // A secret may contain arbitrary bytes.
        let to_cookie = |value: OsString| Cookie::new(value.into_encoded_bytes());
        let uses_env = settings.cookie.is_none()
            && !(settings.ignores_certs_in_env && sources.certs.is_some());
        let explicit_cookie = env(COOKIE_ENV).filter(|value| {
            // A template that no longer has a secret may leave the variable empty.
            uses_env && !(value.is_empty() && sources.certs.is_some())
        });
        let origin = if explicit_cookie.is_some() { COOKIE_ENV } else { "set by the program" };
        let explicit_cookie = settings.cookie.or(explicit_cookie.map(to_cookie).transpose()?);
        let file = || Cookie::path(realm, config_dir).map(absolute);
        sources.cookie = match (explicit_cookie, &sources.certs) {
            (Some(cookie), _) => CookieSource::Fixed(cookie),
            (None, Some(_)) => {
                let file = file().ok().filter(|file| file.exists());
                file.map_or(CookieSource::None, CookieSource::File)
            }
            (None, None) => {
                let file = file()?;
                if missing_cookie == MissingCookie::Create && !file.exists() {
                    Cookie::read_or_create(&file)?;
                }
                CookieSource::File(file)
            }
        };
        check_name(realm)?;

        // A forgotten secret alongside certificates would still admit its holders.
        if sources.certs.is_some() {
            let allow_cookie = certs_env(ALLOW_COOKIE_ENV).map(parse_bool).transpose()?;
            match (settings.allow_cookie.or(allow_cookie), &sources.cookie) {
                (Some(true), _) | (_, CookieSource::None) => {}
                (Some(false), _) => sources.cookie = CookieSource::None,
                (None, CookieSource::File(file)) => {
                    return Err(TrustError::UnexpectedCookie(file.display().to_string()).into());
                }
                (None, _) => return Err(TrustError::UnexpectedCookie(origin.to_owned()).into()),
            }
        }

        let accepted =
            non_empty(ACCEPTED_COOKIE_ENV).filter(|_| uses_env).map(to_cookie).transpose()?;
        sources.accepted_cookie = match (&sources.cookie, settings.accepted_cookie.or(accepted)) {
            (CookieSource::None, _) | (CookieSource::Fixed(_), None) => CookieSource::None,
            (_, Some(cookie)) => CookieSource::Fixed(cookie),
            (CookieSource::File(file), None) => {
                CookieSource::File(file.with_extension("accepted-cookie"))
            }
        };
        Ok(sources)
    }

    /// Reads the cluster secret, followed by the accepted one if there is one.
    pub(crate) fn read_cookies(&self) -> Result<Vec<Realm>, CookieError> {
        let cookie = match &self.cookie {
            CookieSource::None => return Ok(Vec::new()),
            CookieSource::Fixed(cookie) => cookie.clone(),
            CookieSource::File(path) => Cookie::read(path)?.ok_or_else(|| {
                CookieError::Missing { realm: self.realm.clone(), path: path.clone() }
            })?,
        };
        let accepted = match &self.accepted_cookie {
            CookieSource::None => None,
            CookieSource::Fixed(cookie) => Some(cookie.clone()),
            CookieSource::File(path) => match Cookie::read(path) {
                Err(CookieError::EmptyFile { .. }) => None,
                accepted => accepted?,
            },
        };
        let cookies = std::iter::once(cookie).chain(accepted);
        cookies.map(|cookie| Ok(Realm::new(&self.realm, cookie)?)).collect()
    }

    /// Like [`read_cookies`](Self::read_cookies), for a node that runs with the `current` secrets.
    /// Rejects a change that is not a step of a rotation, because it would isolate the node.
    pub(crate) fn reread_cookies(&self, current: &[Realm]) -> Result<Vec<Realm>, String> {
        let cookies = self.read_cookies().map_err(|error| error.to_string())?;
        let CookieSource::File(path) = &self.cookie else { return Ok(cookies) };
        let is_current = |new: &Realm| current.iter().any(|old| old.has_same_cookie(new));
        let reason = match &cookies[..] {
            [first, second] if first.has_same_cookie(second) => {
                "the accepted secret is the same; finish the swap, or delete the accepted one"
            }
            cookies if !cookies.iter().any(is_current) => {
                "it has a secret that this node has not accepted before; rotate the secret in \
                 three phases, or restart the node"
            }
            _ => return Ok(cookies),
        };
        Err(invalid(path, reason).to_string())
    }

    /// Reads the certificates, if the node has any, and checks that they are for its realm.
    pub(crate) fn read_certs(
        &self,
        policy: Option<&AccessPolicy>,
        now: u64,
    ) -> Result<Option<CertFolder>, TrustError> {
        if let Some(token) = &self.token {
            let realm = &token.certificate().id.realm;
            if *realm != self.realm {
                return Err(token::invalid(format!(
                    "it is for realm `{realm}`, not `{}`",
                    self.realm
                )));
            }
            return token.certs(now).map(Some);
        }
        let Some(dir) = &self.certs else { return Ok(None) };
        let certs = CertFolder::read_with(dir, CertificateRules::from_policy(policy), now)?;
        let realm = &certs.certificate.id.realm;
        if *realm != self.realm {
            let reason = format!("it is for realm `{realm}`, but the node has `{}`", self.realm);
            return Err(invalid(&dir.join(CHAIN_FILE), reason));
        }
        Ok(Some(certs))
    }

    /// Reads the policy in the certificate directory, if there is one. A foreign file never lifts
    /// the `current` policy.
    pub(crate) fn read_access_policy(
        &self,
        current: Option<&AccessPolicy>,
    ) -> Result<Option<Arc<AccessPolicy>>, TrustError> {
        let missing = |reason: &str| Err(TrustError::PolicyRequired(reason.to_owned()));
        let Some(dir) = &self.certs else {
            let reason = match self.token {
                Some(_) => "a token has none; use a certificate directory",
                None => "the node has no certificate directory; set MACULA_CERTS",
            };
            return if self.requires_policy { missing(reason) } else { Ok(None) };
        };
        let read = if current.is_some() { load::read } else { load::read_unless_foreign };
        let path = load::path_in(dir);
        let Some(policy) = read(&path)? else {
            return if self.requires_policy {
                missing(&format!("there is none at {}", path.display()))
            } else if current.is_some() {
                Err(invalid(&path, "it is missing; to lift the policy, set `mode = \"audit\"`"))
            } else {
                Ok(None)
            };
        };
        match policy.certain_flaws().first() {
            Some(flaw) => Err(invalid(&path, flaw.to_string())),
            None => Ok(Some(Arc::new(policy))),
        }
    }

    /// Wraps the reason why the node cannot use its own certificate.
    pub(crate) fn certificate_error(&self, source: CertificateError) -> TrustError {
        match self.certs.clone() {
            Some(dir) => TrustError::Certificate { dir, source },
            None => token::invalid(source),
        }
    }

    /// The error for a valid policy that this node cannot adopt.
    pub(crate) fn unusable_policy(&self, reason: &str) -> TrustError {
        invalid(&load::path_in(&self.certs.clone().unwrap_or_default()), reason)
    }

    /// The error for valid CAs that this node cannot adopt.
    pub(crate) fn unusable_authorities(&self, reason: &str) -> TrustError {
        invalid(&self.certs.clone().unwrap_or_default().join(CA_FILE), reason)
    }

    /// Reads the exported and the stored revocations, without verifying them.
    pub(crate) fn read_revocations(&self) -> Result<Vec<Bytes>, TrustError> {
        let exported = self.certs.as_ref().map(|dir| dir.join(REVOCATIONS_FILE));
        if let Some(path) = exported.as_ref()
            && path.metadata().is_ok_and(|metadata| metadata.len() == 0)
        {
            let reason = "it is empty, as after a failed export; repeat `nebula revoke --export`, \
                or delete the file if nothing is revoked";
            return Err(invalid(path, reason));
        }
        if let Some(path) = exported.filter(|path| path.is_symlink() && !path.exists()) {
            return Err(invalid(&path, "it links to a file that does not exist"));
        }
        let mut entries = self.read_exported_revocations()?;
        // A directory that this user cannot read has no stored revocations.
        if let Some(path) = self.revocations.as_ref().filter(|path| path.exists()) {
            entries.extend(revocation_file::read(path)?);
        }
        Ok(entries)
    }

    fn read_exported_revocations(&self) -> Result<Vec<Bytes>, TrustError> {
        let read = |dir: &PathBuf| revocation_file::read(&dir.join(REVOCATIONS_FILE));
        self.certs.as_ref().map_or(Ok(Vec::new()), read)
    }

    /// Makes the revocations durable, and returns whether they are.
    pub(crate) fn store_revocations(&self, entries: &[Bytes]) -> Result<bool, TrustError> {
        let merge = |path: &PathBuf| revocation_file::merge_into(path, entries).map(|()| true);
        let stored = self.revocations.as_ref().map_or(Ok(false), merge);
        let is_exported = || {
            self.read_exported_revocations()
                .is_ok_and(|exported| revocation_file::covers(&exported, entries))
        };
        if matches!(stored, Ok(true)) || is_exported() { Ok(true) } else { stored }
    }

    /// The files that are watched for changes.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let cookies =
            [&self.cookie, &self.accepted_cookie].into_iter().filter_map(|source| match source {
                CookieSource::File(path) => Some(path.clone()),
                _ => None,
            });
        let names = [CA_FILE, CHAIN_FILE, KEY_FILE, REVOCATIONS_FILE];
        let certs = self.certs.iter().flat_map(|dir| names.map(|name| dir.join(name)));
        cookies.chain(certs).chain(self.certs.as_deref().map(load::path_in)).collect()
    }

    /// A hash that changes when one of the [files](Self::files) does. It includes their content,
    /// because modification times are coarse on some file systems.
    pub(crate) fn files_hash(&self) -> blake3::Hash {
        let mut hash = blake3::Hasher::new();
        for path in self.files() {
            let metadata = fs::metadata(&path).ok().filter(fs::Metadata::is_file);
            let state = metadata
                .as_ref()
                .map(|metadata| (metadata.len(), metadata.modified().ok(), metadata.permissions()));
            let length = metadata.map_or(0, |metadata| metadata.len().min(MAX_FILE_BYTES as u64));
            let mut content = Zeroizing::new(vec![0; length as usize]);
            let is_read = length > 0
                && File::open(&path).and_then(|mut file| file.read_exact(&mut content)).is_ok();
            hash.update(format!("{state:?} {is_read}").as_bytes()).update(&content);
        }
        hash.finalize()
    }
}

/// The process may change its working directory before a file is accessed again.
pub(crate) fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

fn parse_bool(value: OsString) -> Result<bool, TrustError> {
    match &*value.to_string_lossy().trim().to_ascii_lowercase() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        other => Err(TrustError::AllowCookie(other.chars().take(32).collect())),
    }
}

/// Checks that a running node can replace its certificate by a renewed one. `member` has the name
/// and tags of a node that is not hidden.
pub(crate) fn check_renewal(
    old: &Certificate,
    new: &Certificate,
    member: Option<(&str, &BTreeSet<String>)>,
) -> Result<(), CertificateError> {
    if new.id.trust_domain != old.id.trust_domain {
        return Err(CertificateError::OtherDomain(new.id.trust_domain.clone()));
    }
    if new.id.realm != old.id.realm {
        return Err(CertificateError::OtherRealm(new.id.realm.clone()));
    }
    if new.is_leaf() != old.is_leaf() {
        let action = "replace the current role without a restart";
        return Err(CertificateError::Role { role: new.id.role, action });
    }
    member.map_or(Ok(()), |(name, tags)| new.check_member(name, tags))
}
