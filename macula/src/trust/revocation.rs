//! The set of revocations: a grow-only map from a certificate name or a key fingerprint to the
//! latest revocation of it.
//!
//! An admin signs a *statement*: the certificates of this name that were issued up to this time are
//! revoked. An [`Entry`] is that statement with its signature and the admin's certificate chain, so
//! any node can verify it. Of two entries for one name, the later *supersedes* the earlier.
//!
//! `mesh/trust/revocations.rs` replicates the set by anti-entropy. A node sends its `set_hash`, a
//! peer with another hash answers with its `digest`, and the node sends what is `missing_in` it.
//!
//! Merging is commutative, so nodes that received the same entries in any order are equal. For that
//! reason an entry stays valid if its signer is revoked later. An entry is dropped only when its
//! signer's CA is no longer trusted. Below [`MAX_REVOCATIONS`] names, no valid entry is rejected.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use nebula_util::discard::Discard as _;
use nebula_util::text::is_hidden;
use serde::{Deserialize, Serialize};

use super::certificates::signed::{MAX_SIGNED_BYTES, Statement, Verifier};
use super::certificates::time::system_time;
use super::files::folder::CertFolder;
use super::{Certificate, CertificateError, RevokeError, Role, unix_seconds};

pub(crate) const MAX_REVOCATIONS: usize = 4096;
const MAX_NAME_BYTES: usize = 255;
/// Maximum size of an encoded entry, in bytes.
pub(crate) const MAX_ENTRY_BYTES: usize = MAX_SIGNED_BYTES + MAX_NAME_BYTES + 16;

/// A hash that identifies a statement, or the encoding of a rejected entry.
type EntryId = [u8; 16];

/// The statement that the certificates of one name, or with one key, are no longer accepted.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Revocation {
    /// The [name](super::SpiffeId::name) in the revoked certificates, or the
    /// [fingerprint](Certificate::key) of their key.
    pub name: String,
    /// Certificates that were [issued](Certificate::issued) after this second are not revoked,
    /// unless `name` is the fingerprint of their key.
    pub issued_until: SystemTime,
    /// The name of the admin who signed the revocation.
    pub signer: String,
    /// The [CA](Certificate::authority) of that admin. A node drops the revocation when it stops
    /// trusting this CA, unless the admin's chain also leads to another trusted CA.
    #[serde(default)]
    pub authority: String,
}

/// An entry as it is sent and stored, in postcard.
#[derive(Deserialize, Serialize)]
pub(super) struct EncodedEntry<'a> {
    pub(super) name: &'a str,
    pub(super) issued_until: u64,
    /// The admin's signature with its certificate chain.
    signed: &'a [u8],
}

impl<'a> EncodedEntry<'a> {
    /// Parses an entry without verifying its signature. Returns `None` if it is malformed.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        match postcard::take_from_bytes::<Self>(bytes) {
            Ok((entry, [])) if bytes.len() <= MAX_ENTRY_BYTES && is_valid_name(entry.name) => {
                Some(entry)
            }
            _ => None,
        }
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(is_hidden)
}

/// A verified revocation.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) revocation: Revocation,
    /// The [`EncodedEntry`].
    pub(super) bytes: Bytes,
    /// Signatures and encodings are malleable, so only the statement identifies an entry.
    statement_id: EntryId,
    /// The hash of `bytes`, by which a node that has rejected this entry knows it.
    encoding_id: EntryId,
    /// This process has signed the entry. A signature alone does not prove that, because the key
    /// may have been stolen.
    is_own: bool,
    /// The signer's certificate, if only an identity rule of the policy makes the signer an admin.
    /// It is kept in order to check the signer again when those rules change.
    mapped_signer: Option<Arc<Certificate>>,
}

impl Entry {
    /// Signs a revocation with this node's certificate.
    pub(crate) fn sign(
        certs: &CertFolder,
        name: &str,
        issued_until: u64,
    ) -> Result<Self, RevokeError> {
        if !is_valid_name(name) {
            return Err(RevokeError::Name);
        }
        let statement = Statement::Revocation { name, issued_until };
        let signed = &certs.signer.sign(&certs.certificate.id.realm, statement)?;
        let bytes = postcard::to_vec(&EncodedEntry { name, issued_until, signed });
        let entry = Self::verify(&bytes.map_err(|_| RevokeError::Name)?, &certs.verifier)?;
        Ok(Self { is_own: true, ..entry })
    }

    /// Verifies that an admin has signed the entry. The admin's certificate must be valid at the
    /// entry's `issued_until` rather than now, so that the entry outlasts that certificate.
    pub(crate) fn verify(bytes: &[u8], verifier: &Verifier) -> Result<Self, RevokeError> {
        let EncodedEntry { name, issued_until, signed } =
            EncodedEntry::decode(bytes).ok_or(RevokeError::Name)?;
        let statement = Statement::Revocation { name, issued_until };
        let signer = verifier.verify(signed, statement, issued_until)?;
        let role = signer.id.role;
        if role != Role::Admin {
            let action = "revoke; use a certificate with the role `admin`";
            return Err(CertificateError::Role { role, action }.into());
        }

        let revocation = Revocation {
            name: name.to_owned(),
            issued_until: system_time(issued_until),
            signer: signer.id.name.clone(),
            authority: signer.authority.clone(),
        };
        Ok(Self {
            revocation,
            bytes: Bytes::copy_from_slice(bytes),
            statement_id: hash(&[b"s", &issued_until.to_le_bytes(), name.as_bytes()]),
            encoding_id: encoding_id(bytes),
            is_own: false,
            mapped_signer: (!signer.foreign_names.is_empty()).then(|| Arc::new(signer)),
        })
    }

    /// The error for a certificate that this entry revokes, or `None` if it does not apply.
    fn rejection(&self, certificate: &Certificate) -> Option<CertificateError> {
        let Revocation { name, issued_until, .. } = &self.revocation;
        if *name == certificate.key {
            let key = name.clone();
            return Some(CertificateError::KeyRevoked { name: certificate.id.name.clone(), key });
        }
        (*name == certificate.id.name && certificate.issued <= *issued_until)
            .then(|| CertificateError::Revoked { name: name.clone(), issued_until: *issued_until })
    }

    /// This entry's contribution to the hash of the set.
    fn statement_hash(&self) -> u64 {
        self.statement_id.first_chunk().map_or(0, |first| u64::from_le_bytes(*first))
    }
}

fn encoding_id(bytes: &[u8]) -> EntryId {
    hash(&[b"e", bytes])
}

fn hash(parts: &[&[u8]]) -> EntryId {
    let mut hasher = blake3::Hasher::new_derive_key("macula 2026-12 revocation id, version 1");
    for part in parts {
        hasher.update(part);
    }
    let mut id = EntryId::default();
    hasher.finalize_xof().fill(&mut id);
    id
}

/// Checks that none of the encoded entries of a file revokes this node's own certificate. Only the
/// entries that name the certificate or its key are verified.
pub(crate) fn check_own(certs: &CertFolder, entries: &[Bytes]) -> Result<(), CertificateError> {
    let Certificate { id, key, .. } = &*certs.certificate;
    let is_relevant = |bytes: &&Bytes| {
        EncodedEntry::decode(bytes).is_some_and(|entry| entry.name == id.name || entry.name == key)
    };
    let mut verified = entries
        .iter()
        .filter(is_relevant)
        .filter_map(|bytes| Entry::verify(bytes, &certs.verifier).ok());
    verified.find_map(|entry| entry.rejection(&certs.certificate)).map_or(Ok(()), Err)
}

/// The revocations that a node knows.
#[derive(Debug, Default)]
pub(crate) struct RevocationSet {
    /// The replicated entries: the latest for each name or key fingerprint.
    entries: BTreeMap<String, Entry>,
    /// Fallbacks, by revoked name and signer's CA. If an admin of CA B supersedes an entry from
    /// CA A, removing B must not lift A's revocation. So A's latest entry waits here, unreplicated,
    /// and returns to `entries` when B is removed.
    superseded: BTreeMap<(String, String), Entry>,
    /// Entries that this node enforces, but neither lists nor replicates. A hidden node (a tool
    /// such as the CLI) puts those of its files here, so that merely connecting never changes a
    /// cluster.
    private: BTreeMap<String, Entry>,
    /// The encoding ids of rejected entries. They are not requested or verified again until the CAs
    /// or the identity rules change.
    rejected: BTreeSet<EntryId>,
    /// The XOR of the statement hashes of `entries`.
    set_hash: u64,
    /// This hidden node has signed an entry, and no member has reported the same set since. The set
    /// is not stored meanwhile, so that an entry that reaches no member ends with the process.
    pub(crate) is_unconfirmed: bool,
}

impl RevocationSet {
    pub(crate) fn check(&self, certificate: &Certificate) -> Result<(), CertificateError> {
        self.find(certificate).map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Returns an entry that revokes the certificate, with the resulting error.
    pub(super) fn find(&self, certificate: &Certificate) -> Option<(&Entry, CertificateError)> {
        let names = [&certificate.id.name, &certificate.key];
        let entries =
            names.into_iter().flat_map(|name| [self.entries.get(name), self.private.get(name)]);
        entries.flatten().find_map(|entry| Some((entry, entry.rejection(certificate)?)))
    }

    /// Adds a private entry, unless one for its name is at least as late.
    pub(crate) fn insert_private(&mut self, entry: Entry) -> Result<(), RevokeError> {
        match self.private.get(&entry.revocation.name) {
            Some(known) if known.revocation.issued_until >= entry.revocation.issued_until => {}
            None if self.private.len() >= MAX_REVOCATIONS => return Err(RevokeError::Full),
            _ => drop(self.private.insert(entry.revocation.name.clone(), entry)),
        }
        Ok(())
    }

    /// The private revocations that no replicated one covers, sorted by name.
    pub(crate) fn only_private(&self) -> impl Iterator<Item = &Revocation> {
        self.private.values().map(|entry| &entry.revocation).filter(|private| {
            let replicated = self.entries.get(&private.name);
            replicated.is_none_or(|entry| entry.revocation.issued_until < private.issued_until)
        })
    }

    /// Whether an entry must be verified, because it may add to the set.
    pub(crate) fn wants(&self, bytes: &[u8]) -> bool {
        let is_covered = EncodedEntry::decode(bytes).is_some_and(|entry| self.covers(&entry));
        !is_covered && !self.rejected.contains(&encoding_id(bytes))
    }

    /// Whether a replicated entry for the same name is at least as late.
    pub(super) fn covers(&self, entry: &EncodedEntry<'_>) -> bool {
        let known = self.entries.get(entry.name);
        known.is_some_and(|known| unix_seconds(known.revocation.issued_until) >= entry.issued_until)
    }

    /// Adds an entry, and returns whether the replicated entries have changed.
    pub(crate) fn insert(&mut self, entry: Entry) -> Result<bool, RevokeError> {
        match self.entries.get(&entry.revocation.name) {
            Some(known) if known.revocation.issued_until >= entry.revocation.issued_until => {
                self.keep_superseded(entry);
                return Ok(false);
            }
            Some(known) => self.set_hash ^= known.statement_hash(),
            None if self.entries.len() >= MAX_REVOCATIONS => return Err(RevokeError::Full),
            None => {}
        }

        self.set_hash ^= entry.statement_hash();
        if let Some(earlier) = self.entries.insert(entry.revocation.name.clone(), entry) {
            self.keep_superseded(earlier);
        }
        Ok(true)
    }

    /// Keeps an entry as a fallback, unless a current or fallback entry from the same CA covers it.
    fn keep_superseded(&mut self, entry: Entry) {
        let Revocation { name, authority, issued_until, .. } = &entry.revocation;
        let key = (name.clone(), authority.clone());
        let covers = |Entry { revocation: known, .. }: &Entry| {
            known.authority == *authority && known.issued_until >= *issued_until
        };
        let is_covered = self.entries.get(name).is_some_and(covers)
            || self.superseded.get(&key).is_some_and(covers);
        if !is_covered {
            self.superseded.insert(key, entry);
        }
    }

    /// Remembers that this encoded entry was rejected. At the limit, an arbitrary other is
    /// forgotten.
    pub(crate) fn reject(&mut self, bytes: &[u8]) {
        if self.rejected.len() >= MAX_REVOCATIONS {
            self.rejected.pop_first();
        }
        self.rejected.insert(encoding_id(bytes));
    }

    /// The revocations that this process has signed with a certificate from a CA other than
    /// `authority`. After moving to a new CA, the node signs them again, to outlast the old CA.
    pub(crate) fn own_under_other_ca(&self, authority: &str) -> Vec<Revocation> {
        let own = self.entries.values().filter(|entry| entry.is_own).map(|entry| &entry.revocation);
        own.filter(|revocation| revocation.authority != authority).cloned().collect()
    }

    /// Replaces an entry by another signature of the same statement, unless it is superseded.
    pub(crate) fn replace_signature(&mut self, entry: Entry) {
        if let Some(known) = self.entries.get_mut(&entry.revocation.name)
            && known.statement_id == entry.statement_id
        {
            *known = entry;
        }
    }

    /// The encoded replicated, private and superseded entries whose signer's CA is not among these.
    /// `set_authorities` would drop them, so the node first tries to verify them under these CAs.
    pub(crate) fn under_other_cas(&self, authorities: &[String]) -> Vec<Bytes> {
        let all =
            self.entries.values().chain(self.private.values()).chain(self.superseded.values());
        let others = all.filter(|entry| !authorities.contains(&entry.revocation.authority));
        others.map(|entry| entry.bytes.clone()).collect()
    }

    /// Records the CA under which a known entry has been verified again.
    pub(crate) fn update_authority(&mut self, verified: &Entry) {
        let Revocation { name, authority, .. } = &verified.revocation;
        let known = self.entries.get_mut(name).into_iter().chain(self.private.get_mut(name));
        // The fallbacks for this name, under any CA, are adjacent in the map.
        let superseded = self.superseded.range_mut((name.clone(), String::new())..);
        let superseded =
            superseded.map_while(|((revoked, _), entry)| (revoked == name).then_some(entry));

        for entry in
            known.chain(superseded).filter(|entry| entry.encoding_id == verified.encoding_id)
        {
            entry.revocation.authority.clone_from(authority);
        }
    }

    /// Handles a change of the identity rules: forgets the rejected entries, which may now be
    /// valid, and returns the revocations whose signer is no longer an admin. Those stay in force
    /// here, but a node that starts cannot verify them.
    pub(crate) fn recheck_signers(&mut self, verifier: &Verifier) -> Vec<Revocation> {
        self.rejected.clear();
        let is_demoted = |mut signer: Arc<Certificate>| {
            verifier.remap(&mut signer).is_err() || signer.id.role != Role::Admin
        };
        let entries = self
            .entries
            .values()
            .filter(|entry| entry.mapped_signer.clone().is_some_and(is_demoted));
        entries.map(|entry| entry.revocation.clone()).collect()
    }

    /// Drops and returns the entries whose signer's CA is not among these. This undoes what a
    /// stolen admin key has revoked.
    pub(crate) fn set_authorities(&mut self, authorities: &[String]) -> Vec<Revocation> {
        let is_trusted = |entry: &Entry| authorities.contains(&entry.revocation.authority);
        self.private.retain(|_, entry| is_trusted(entry));
        let dropped = self.entries.extract_if(.., |_, entry| !is_trusted(entry));
        let dropped = dropped.map(|(_, entry)| entry.revocation).collect();

        // Fallbacks take the place of dropped entries. `insert` puts the others back into
        // `superseded`.
        self.set_hash = self.entries.values().fold(0, |all, entry| all ^ entry.statement_hash());
        for entry in std::mem::take(&mut self.superseded).into_values().filter(is_trusted) {
            self.insert(entry).discard("its name had a slot");
        }
        self.rejected.clear();
        dropped
    }

    /// A hash of the statements, which is zero for the empty set.
    pub(crate) fn set_hash(&self) -> u64 {
        self.set_hash
    }

    /// The concatenated ids of the entries that this node does not need: the statement ids of those
    /// that it has, and the encoding ids of those that it has rejected.
    pub(crate) fn digest(&self) -> Vec<u8> {
        let ids = self.entries.values().map(|entry| &entry.statement_id);
        ids.chain(&self.rejected).flatten().copied().collect()
    }

    /// The entries that a peer with this [digest](Self::digest) needs.
    pub(crate) fn missing_in(&self, digest: &[u8]) -> Vec<Bytes> {
        let (ids, _) = digest.as_chunks::<16>();
        // A valid digest has at most `MAX_REVOCATIONS` ids of each of its two kinds.
        let mut ids = Vec::from_iter(ids.iter().take(2 * MAX_REVOCATIONS));
        ids.sort_unstable();
        let has = |id: &EntryId| ids.binary_search(&id).is_ok();
        let missing = self
            .entries
            .values()
            .filter(|entry| !has(&entry.statement_id) && !has(&entry.encoding_id));
        missing.map(|entry| entry.bytes.clone()).collect()
    }

    /// The encoded entries, sorted by name.
    pub(crate) fn encoded(&self) -> Vec<Bytes> {
        self.missing_in(&[])
    }

    /// The [encoded](Self::encoded) entries, followed by the superseded ones.
    pub(crate) fn to_store(&self) -> Vec<Bytes> {
        let superseded = self.superseded.values().map(|entry| entry.bytes.clone());
        self.encoded().into_iter().chain(superseded).collect()
    }

    /// The revocations, sorted by name.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Revocation> {
        self.entries.values().map(|entry| &entry.revocation)
    }
}

#[cfg(test)]
mod tests;
