//! Loads a node's secrets, certificates and revocations at startup, and again when files change.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use nebula_util::text::Safe;
use nebula_util::utc::Utc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::TrustEnforcer;
use super::access::log_policy;
use super::adoption::Candidates;
use crate::error::StartError;
use crate::identity::cookie::default_config_dir;
use crate::identity::{NodeId, Realm};
use crate::incidents::IncidentKind;
use crate::mesh::base::local::NodeKind;
use crate::mesh::settings::{KeySource, Settings};
use crate::rpc::Service;
use crate::trust::access::AccessPolicy;
use crate::trust::files::folder::CertFolder;
use crate::trust::files::sources::{MissingCookie, TrustSources, absolute};
use crate::trust::policy::TrustPolicy;
use crate::trust::revocation::{Entry, RevocationSet};
use crate::trust::store::TrustStore;
use crate::trust::{CertificateError, RevokeError, Role, TrustError, unix_seconds};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Reading the files is most of what an idle leaf does. One with a policy must not lag behind.
const LEAF_POLL_INTERVAL: Duration = Duration::from_secs(20);
/// How long changed files must stay unchanged before they are used, because a swap or a renewal
/// replaces them one by one.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// The interval at which invalid files are read and logged again although they have not changed.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// What a node has read at startup, before it has its key.
pub(crate) struct LoadedTrust {
    files: WatchedFiles,
    cookies: Vec<Realm>,
    certs: Option<CertFolder>,
    access: Option<Arc<AccessPolicy>>,
    revocations: RevocationSet,
}

/// The sources of a running node, and the hash of their files before they were last read.
pub(crate) struct WatchedFiles {
    sources: Arc<TrustSources>,
    hash: blake3::Hash,
}

impl LoadedTrust {
    /// Reads the files, and hides the node if it is a leaf.
    pub(crate) fn read(
        settings: &mut Settings,
        services: &mut Vec<Service>,
    ) -> Result<Self, StartError> {
        let sources = resolve_sources(settings)?;
        let hash = sources.files_hash();
        let mut cookies = sources.read_cookies()?;
        cookies.dedup_by(|a, b| a.has_same_cookie(b));
        warn_of_suspect_cookies(&cookies);
        let access = sources.read_access_policy(None)?;
        access.iter().for_each(|policy| log_policy(&policy.status));
        let certs = sources.read_certs(access.as_deref(), unix_seconds(SystemTime::now()))?;
        let mut revocations = RevocationSet::default();
        if let Some(CertFolder { certificate, verifier, .. }) = &certs {
            for bytes in sources.read_revocations()? {
                if settings.is_hidden() || certificate.is_leaf() {
                    let entry = Entry::verify(&bytes, verifier);
                    log_ignored(entry.and_then(|entry| revocations.insert_private(entry)).err());
                } else if verifier.authorities.len() > 1 || revocations.wants(&bytes) {
                    // With several CAs, a superseded entry may outlast its successor.
                    let entry = Entry::verify(&bytes, verifier);
                    log_ignored(entry.and_then(|entry| revocations.insert(entry)).err());
                }
            }
            let mut usable = revocations.check(certificate);
            if settings.kind == NodeKind::Leaf {
                // A leaf need not repeat the tags of its certificate.
                settings.tags.extend(certificate.id.tags.iter().cloned());
                let tags = settings.tags.iter().cloned().collect();
                usable = usable.and_then(|()| certificate.check_holder(&settings.name, &tags));
            } else if certificate.is_leaf() {
                settings.kind = NodeKind::Hidden;
                services.retain(|service| !service.handler.is_internal());
                if !services.is_empty() {
                    let action = "serve; remove the services, or use the role `member`";
                    usable = Err(CertificateError::Role { role: Role::Leaf, action });
                }
            } else if !settings.is_hidden() {
                let tags = settings.tags.iter().cloned().collect();
                usable = usable.and_then(|()| certificate.check_member(&settings.name, &tags));
            }
            usable.map_err(|error| sources.certificate_error(error))?;
        }
        Ok(Self {
            files: WatchedFiles { sources: Arc::new(sources), hash },
            cookies,
            certs,
            access,
            revocations,
        })
    }

    pub(crate) fn into_store(
        self,
        node: NodeId,
        settings: &Settings,
    ) -> Result<(TrustStore, WatchedFiles), TrustError> {
        let mut policy = TrustPolicy {
            cookies: self.cookies,
            access: self.access,
            ..TrustPolicy::new(&settings.realm)
        };
        if let Some(certs) = self.certs {
            policy
                .set_certs(certs, node)
                .map_err(|error| self.files.sources.certificate_error(error))?;
        }
        let mut store = TrustStore::new(policy, settings.memory.is_some());
        store.method_access = settings.method_access;
        *store.revocations.lock() = self.revocations;
        Ok((store, self.files))
    }
}

fn resolve_sources(settings: &mut Settings) -> Result<TrustSources, StartError> {
    let is_real_network = settings.memory.is_none();
    let mut trust = std::mem::take(&mut settings.trust);
    let has_explicit_certs = trust.certs.is_some() || trust.token.is_some();
    // A test on an in-memory network must not find the certificates of the developer's shell.
    trust.ignores_certs_in_env |= !is_real_network;
    let default_dir = || default_config_dir().filter(|_| is_real_network || !has_explicit_certs);
    let config_dir = settings.config_dir.clone().or_else(default_dir);
    let missing = if settings.is_hidden() { MissingCookie::Fail } else { MissingCookie::Create };
    let env = |name: &str| std::env::var_os(name);
    let mut sources =
        TrustSources::resolve(trust, &settings.realm, missing, config_dir.as_deref(), env)?;
    let stem = match &settings.identity {
        KeySource::File(key_file) => Some(key_file.clone()),
        _ => config_dir.map(|dir| dir.join(&settings.realm)),
    };
    sources.revocations = stem.map(|stem| {
        let mut path = OsString::from(absolute(stem));
        path.push(".revoked");
        path.into()
    });
    Ok(sources)
}

fn warn_of_suspect_cookies(cookies: &[Realm]) {
    if let Some(short) = cookies.iter().find(|realm| realm.has_short_cookie()) {
        tracing::warn!(
            target: "macula::mesh::start",
            realm = %Safe(short.name()),
            "cluster secret is shorter than 16 bytes, so a peer that this node dials can \
             guess it; use a random secret, or omit it to generate one"
        );
    }
    // Removing the mark would change the secret of an existing cluster.
    if let Some(with_bom) = cookies.iter().find(|realm| realm.cookie_has_bom()) {
        tracing::warn!(
            target: "macula::mesh::start",
            realm = %Safe(with_bom.name()),
            "cluster secret starts with a byte order mark, which is part of the secret; if peers \
             reject this node, save the file as UTF-8 without one"
        );
    }
}

/// A file keeps the revocations of CAs that are no longer trusted.
fn log_ignored(error: Option<impl std::fmt::Display>) {
    if let Some(error) = error {
        tracing::info!(target: "macula::trust", %error, "revocation in a file ignored");
    }
}

/// The content of the files after a change.
struct Reloaded {
    cookies: Result<Vec<Realm>, String>,
    candidates: Candidates,
    revocations: Result<Vec<Bytes>, TrustError>,
}

impl TrustEnforcer {
    /// Spawns the tasks that follow the files, and that enforce their changes.
    pub(crate) fn start_trust_tasks(self: &Arc<Self>, files: WatchedFiles) {
        let has_files = !files.sources.files().is_empty();
        let has_certs = self.local.trust.policy.load().certs.is_some();
        if has_certs {
            self.local.tasks.spawn(Arc::clone(self).store_revocations(Arc::clone(&files.sources)));
            if !self.local.is_via_hub() {
                self.local.tasks.spawn(Arc::clone(self).compare_revocations());
            }
        }
        if has_files || has_certs {
            self.local.tasks.spawn(Arc::clone(self).enforce_trust());
        }
        if has_files {
            self.local.tasks.spawn(Arc::clone(self).watch_files(files));
        }
    }

    async fn watch_files(self: Arc<Self>, mut files: WatchedFiles) {
        let mut errors = Vec::new();
        let mut read_at = Instant::now();
        loop {
            sleep(if self.local.saves_power() { LEAF_POLL_INTERVAL } else { POLL_INTERVAL }).await;
            let sources = Arc::clone(&files.sources);
            // This fails only while the runtime shuts down.
            let Ok(hash) = spawn_blocking(move || sources.files_hash()).await else { return };
            let is_retry_due = !errors.is_empty() && read_at.elapsed() >= RETRY_INTERVAL;
            if (hash != files.hash || is_retry_due)
                && let Some(reloaded) = self.read_settled(&files.sources, hash).await
            {
                files.hash = hash;
                read_at = Instant::now();
                errors = self.apply(&files.sources, reloaded).await;
                for (_, error) in &errors {
                    let error = Safe(error);
                    tracing::warn!(target: "macula::trust", %error, "cannot reload; keeping the previous values");
                }
            }
            for (subject, error) in &errors {
                self.reporter.note_incident(IncidentKind::ReloadFailed, subject, error);
            }
        }
    }

    /// Reads the files, unless they are still changing.
    async fn read_settled(
        &self,
        sources: &Arc<TrustSources>,
        hash: blake3::Hash,
    ) -> Option<Reloaded> {
        sleep(DEBOUNCE).await;
        let sources = Arc::clone(sources);
        let policy = self.local.trust.policy.load_full();
        let now = self.local.trust.now();
        let read = move || {
            let reloaded = Reloaded {
                cookies: sources.reread_cookies(&policy.cookies),
                candidates: Candidates::read(&sources, &policy, now),
                revocations: policy
                    .certs
                    .as_ref()
                    .map_or(Ok(Vec::new()), |_| sources.read_revocations()),
            };
            (sources.files_hash() == hash).then_some(reloaded)
        };
        spawn_blocking(read).await.ok()?
    }

    /// Applies the valid parts, and returns the subjects and errors of the others.
    async fn apply(
        &self,
        sources: &TrustSources,
        reloaded: Reloaded,
    ) -> Vec<(&'static str, String)> {
        let old = self.local.trust.policy.load_full();
        let mut policy = TrustPolicy { version: old.version + 1, ..TrustPolicy::clone(&old) };
        let mut errors = Vec::new();
        match reloaded.cookies {
            Ok(cookies) => policy.cookies = cookies,
            Err(error) => errors.push(("cluster secret", error)),
        }
        let in_files = reloaded.revocations.as_deref().ok();
        errors.extend(self.adopt(&mut policy, sources, reloaded.candidates, in_files));
        if let Some(certs) = &policy.certs {
            self.sign_revocations_again(certs).await;
            self.verify_revocations_again(certs).await;
            // A new CA must not admit its revoked nodes even for a moment.
            if old
                .certs
                .as_ref()
                .is_some_and(|previous| previous.verifier.authorities != certs.verifier.authorities)
            {
                for bytes in in_files.unwrap_or_default() {
                    log_ignored(self.verify_and_add(bytes, certs).err());
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
        self.replace_policy(&old, policy);
        match reloaded.revocations {
            Ok(entries) => {
                for entry in entries {
                    log_ignored(self.add_from_file(&entry).err());
                    tokio::task::coop::consume_budget().await;
                }
            }
            Err(error) => errors.push(("revocations", error.to_string())),
        }
        self.local.trust.changed.send_replace(());
        errors
    }

    fn add_from_file(&self, bytes: &[u8]) -> Result<(), RevokeError> {
        if !self.local.is_hidden() {
            return self.local.trust.add_revocation(bytes);
        }
        let policy = self.local.trust.policy.load();
        let certs = policy.certs.as_ref().ok_or(RevokeError::NoCertificate)?;
        self.verify_and_add(bytes, certs)
    }

    fn verify_and_add(&self, bytes: &[u8], certs: &CertFolder) -> Result<(), RevokeError> {
        let entry = Entry::verify(bytes, &certs.verifier)?;
        if self.local.is_hidden() {
            self.local.trust.revocations.lock().insert_private(entry)
        } else {
            self.local.trust.insert_revocation(entry, false)
        }
    }

    fn on_rules_changed(&self, certs: &CertFolder) {
        let orphaned = self.local.trust.revocations.lock().recheck_signers(&certs.verifier);
        if let Some(first) = orphaned.first() {
            tracing::warn!(
                target: "macula::trust",
                count = orphaned.len(),
                first = %Safe(&first.name),
                "the signer of revocations is no longer an admin; repeat them, or a restart \
                 drops them"
            );
        }
        self.cluster.forget_rejections();
    }

    fn replace_policy(&self, old: &TrustPolicy, policy: TrustPolicy) {
        let before = self.local.trust.status();
        let is_renewed = policy.credential != old.credential;
        let is_rolled_back = old.rejected_by_file.is_some() && policy.rejected_by_file.is_none();
        let certs = old.certs.as_ref().zip(policy.certs.clone());
        self.local.trust.policy.store(Arc::new(policy));
        if let Some((old, new)) = certs
            && old.verifier.rules != new.verifier.rules
        {
            self.on_rules_changed(&new);
        }
        let status = self.local.trust.status();
        if (&status.cookie, &status.accepted_cookie) != (&before.cookie, &before.accepted_cookie) {
            warn_of_suspect_cookies(&self.local.trust.policy.load().cookies);
            let accepted = status.accepted_cookie;
            tracing::info!(target: "macula::trust", secret = status.cookie, accepted, "cluster secrets reloaded");
        }
        if is_renewed || is_rolled_back {
            self.local.trust.is_distrusted.store(false, Relaxed);
        }
        if status.policy != before.policy {
            self.on_access_policy_changed(status.policy.as_ref());
        }
        if status.authorities != before.authorities {
            let dropped = self.local.trust.revocations.lock().set_authorities(&status.authorities);
            if let Some(first) = dropped.first() {
                // Their admin may have signed them again.
                self.request_revocations();
                tracing::warn!(
                    target: "macula::trust",
                    count = dropped.len(),
                    first = %Safe(&first.name),
                    "revocations dropped with the CA of their admin; repeat those that cover \
                     certificates of another CA"
                );
            }
            self.cluster.forget_rejections();
            tracing::info!(target: "macula::trust", count = status.authorities.len(), "CAs reloaded");
        }
        if let Some(certificate) = status.certificate.filter(|_| is_renewed) {
            self.publisher.update_record(|_| ());
            tracing::info!(target: "macula::trust", expires = %Utc(certificate.expires), "certificate reloaded");
        }
    }
}
