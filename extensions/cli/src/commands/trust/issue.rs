//! The commands `ca` and `cert`, which work on local files.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nebula::extend::directory::{MAX_NODE_NAME_BYTES, MAX_TAG_BYTES, MAX_TAGS};
use nebula::extend::util::Utc;
use nebula::trust::{Certificate, Role, SpiffeId, Token};
use serde_json::json;

use super::authority::{Authority, default_dir, never_expires};
use crate::cli::{CaCommand, CaOption, CertCommand, Validity};
use crate::connect::{ClusterOptions, DEFAULT_REALM};
use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::output::{self, Output, escaped};

/// An admin's key is on a laptop, and can disconnect every node.
const ADMIN_VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);

pub(crate) fn ca(command: &CaCommand, options: &ClusterOptions) -> CommandResult {
    let CaCommand::New { ca, trust_domain } = command;
    let realm = options.realm.as_deref().unwrap_or(DEFAULT_REALM);
    SpiffeId::new(trust_domain, realm, Role::Member, "NAME", []).map_err(usage)?;
    let dir = ca_dir(ca, Some(realm))?;
    Authority::create(&dir, realm, trust_domain)?;
    eprintln!(
        "nebula: created the CA of realm `{realm}` in {}; keep it private, and back it up",
        dir.display()
    );
    Ok(())
}

pub(crate) fn cert(
    command: &CertCommand,
    options: &ClusterOptions,
    output: Output,
) -> CommandResult {
    let realm = options.realm.as_deref();
    match command {
        CertCommand::New { name, tags, role, valid, csr, out, ca } => {
            let authority = open_ca(ca, realm)?;
            let settings = &authority.settings;
            let id =
                SpiffeId::new(&settings.trust_domain, &settings.realm, *role, name, tags.clone());
            let id = id.map_err(usage)?;
            check_limits(&id)?;
            let dir = out.clone().unwrap_or_else(|| PathBuf::from(name));
            if dir.join("tls.crt").exists() || (csr.is_none() && dir.join("tls.key").exists()) {
                return Err(not_run(format!(
                    "{} has a certificate already; use `nebula cert renew`, or another `--out`",
                    dir.display()
                )));
            }
            let default = match role {
                Role::Admin => Validity::For(ADMIN_VALIDITY),
                _ => Validity::Forever,
            };
            authority.issue(&id, valid.unwrap_or(default), csr.as_deref(), &dir)?;
            show(&dir, output)
        }
        CertCommand::Renew { directory, valid, csr, ca } => {
            renew(directory, *valid, csr.as_deref(), ca)?;
            show(directory, output)
        }
        CertCommand::Token { directory } => {
            if options.seeds.is_empty() {
                return Err(usage("a token needs the address of the hubs; add `--seed HOST:PORT`"));
            }
            let token = Token::read(directory, &options.seeds)?;
            if token.certificate().expires < SystemTime::now() {
                return Err(not_run("the certificate has expired; renew it"));
            }
            // Never JSON, because the output is usually redirected to the device's file.
            output::line(token.expose())
        }
        CertCommand::Show { directory, no_key } => {
            if !no_key {
                read_with_key(directory, "--no-key")?;
            }
            show(directory, output)
        }
    }
}

fn renew(
    directory: &Path,
    valid: Option<Validity>,
    csr: Option<&Path>,
    ca: &CaOption,
) -> CommandResult {
    let old = match csr {
        Some(_) => Certificate::inspect(directory)?.0,
        None => read_with_key(directory, "--csr FILE")?,
    };
    if let Some(name) = old.foreign_names.first() {
        return Err(not_run(format!(
            "the certificate has the foreign identity `{name}`; renew it with its issuer"
        )));
    }

    let authority = open_ca(ca, Some(&old.id.realm))?;
    if authority.settings.trust_domain != old.id.trust_domain {
        return Err(not_run(format!(
            "the certificate has the trust domain `{}`, but the CA has `{}`; create the CA with `--trust-domain`",
            old.id.trust_domain, authority.settings.trust_domain
        )));
    }

    let previous_validity = match old.expires.duration_since(old.issued) {
        Ok(time) if !never_expires(old.expires) => Validity::For(time),
        _ => Validity::Forever,
    };
    authority.issue(&old.id, valid.unwrap_or(previous_validity), csr, directory)
}

fn ca_dir(ca: &CaOption, realm: Option<&str>) -> Result<PathBuf, CommandError> {
    ca.dir.clone().map_or_else(|| default_dir(realm), Ok)
}

fn open_ca(ca: &CaOption, realm: Option<&str>) -> Result<Authority, CommandError> {
    let authority = Authority::open(&ca_dir(ca, realm)?)?;
    match realm.filter(|realm| *realm != authority.settings.realm) {
        Some(realm) => {
            Err(usage(format!("the CA is for realm `{}`, not `{realm}`", authority.settings.realm)))
        }
        None => Ok(authority),
    }
}

/// No node could use a certificate beyond these limits.
fn check_limits(id: &SpiffeId) -> CommandResult {
    if id.name.len() > MAX_NODE_NAME_BYTES || id.name.contains(['/', '\\', ' ']) {
        return Err(usage(format!(
            "a name must have at most {MAX_NODE_NAME_BYTES} bytes, and no space or slash"
        )));
    }
    if id.tags.len() > MAX_TAGS || id.tags.iter().any(|tag| tag.len() > MAX_TAG_BYTES) {
        return Err(usage(format!("a node has at most {MAX_TAGS} tags of {MAX_TAG_BYTES} bytes")));
    }
    Ok(())
}

/// `keyless_option` is the command's option for a directory that was issued for a CSR.
fn read_with_key(dir: &Path, keyless_option: &str) -> Result<Certificate, CommandError> {
    if dir.join("tls.crt").exists() && !dir.join("tls.key").exists() {
        return Err(not_run(format!(
            "{} has no `tls.key`; if the key stays on its node, use `{keyless_option}`",
            dir.display()
        )));
    }
    Ok(Certificate::read(dir)?)
}

/// Fails for an expired certificate, after showing it.
fn show(dir: &Path, output: Output) -> CommandResult {
    let (certificate, warnings) = Certificate::inspect(dir)?;
    let Certificate { id, issued, expires, authority, key, foreign_names, .. } = certificate;
    let has_expired = expires < SystemTime::now();
    let issued = Utc(issued).to_string();
    let expires = (!never_expires(expires)).then(|| Utc(expires).to_string());
    match output {
        Output::Json => {
            let value = json!({
                "directory": dir.to_string_lossy(), "id": id.to_string(), "realm": id.realm, "name": id.name,
                "role": id.role, "tags": id.tags, "issued": issued, "expires": expires, "ca": authority,
                "key": key, "foreign_names": foreign_names, "warnings": warnings,
            });
            output::json(&value)?;
        }
        Output::Table => {
            for (label, value) in [
                ("directory", dir.display().to_string()),
                ("id", id.to_string()),
                ("issued", issued),
                ("expires", expires.unwrap_or_else(|| "never".to_owned())),
                ("CA", authority.chars().take(8).collect()),
                ("key", key),
            ] {
                output::line(&escaped(&format!("{label:10} {value}")))?;
            }
            if !foreign_names.is_empty() {
                output::text(&format!("{:10} from {}", "mapped", foreign_names.join(", ")))?;
            }
        }
    }
    for warning in warnings {
        output::note(&format!("warning: {warning}"));
    }
    if has_expired {
        return Err(CommandError::Failed("the certificate has expired".to_owned()));
    }
    Ok(())
}
