//! Options of the commands for cluster secrets, certificates and revocations.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand, ValueHint};
use clap_complete::ArgValueCandidates as Names;
use nebula::trust::Role;

use super::complete;
use crate::values::duration;

#[derive(Debug, Subcommand)]
pub(crate) enum CookieCommand {
    /// Print a new random cluster secret
    New,
    /// Print the fingerprint by which `doctor` names a cluster secret
    Fingerprint {
        /// File with the secret
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Create a CA for the realm in `--realm`
    ///
    /// The CA's directory can issue any certificate, so keep it off the nodes.
    New {
        #[command(flatten)]
        ca: CaOption,
        /// SPIFFE trust domain, which cannot be changed without stopping the cluster
        #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
        trust_domain: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CaOption {
    /// Directory of the CA [default: `REALM.ca` in the configuration directory]
    #[arg(long = "ca", value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Issue a certificate, and write `ca.crt`, `tls.crt` and `tls.key` to a directory
    New {
        /// Node name; a name that ends with `-` or `@` covers all names with that prefix
        name: String,
        /// Tag of the node, which must have exactly these tags (repeatable)
        #[arg(long = "tag", value_name = "TAG", value_delimiter = ',')]
        tags: Vec<String>,
        /// `member`, `admin` (can also revoke) or `leaf` (a device; calls only services opened to leaves)
        #[arg(long, default_value = "member")]
        role: Role,
        /// Validity, such as `30d`, or `forever` [default: forever, or 90d for an admin]
        #[arg(long, value_name = "DURATION", value_parser = validity)]
        valid: Option<Validity>,
        /// Certify the key of this signing request instead of a new key; its names are ignored
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        csr: Option<PathBuf>,
        /// Directory to write to [default: NAME]
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        out: Option<PathBuf>,
        #[command(flatten)]
        ca: CaOption,
    },
    /// Replace the certificate and key in a directory; a running node reloads them
    Renew {
        /// Directory with the certificate
        #[arg(value_hint = ValueHint::DirPath)]
        directory: PathBuf,
        /// Validity, such as `30d`, or `forever` [default: that of the current certificate]
        #[arg(long, value_name = "DURATION", value_parser = validity)]
        valid: Option<Validity>,
        /// Certify the key of this signing request instead of a new key; its names are ignored
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        csr: Option<PathBuf>,
        #[command(flatten)]
        ca: CaOption,
    },
    /// Print the token of a leaf: one secret string with its certificates, its key and each `--seed`
    Token {
        /// Directory with the certificate
        #[arg(value_hint = ValueHint::DirPath)]
        directory: PathBuf,
    },
    /// Verify the files in a directory, and show what the certificate states
    Show {
        /// Directory with the certificate
        #[arg(value_hint = ValueHint::DirPath)]
        directory: PathBuf,
        /// Do not check `tls.key`, which a directory lacks after `--csr`
        #[arg(long)]
        no_key: bool,
    },
}

/// How long a new certificate is valid.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Validity {
    For(Duration),
    Forever,
}

fn validity(text: &str) -> Result<Validity, &'static str> {
    if text == "forever" {
        return Ok(Validity::Forever);
    }
    let time = duration(text).ok().filter(|time| time.as_secs() > 0);
    time.map(Validity::For).ok_or("expected a duration of 1s to 366d, or `forever`")
}

#[derive(Args, Debug)]
pub(crate) struct RevokeCommand {
    /// Name in the certificates to revoke, or their key as `cert show` prints it: `sha256:…`
    #[arg(required_unless_present_any = ["list", "export"], add = Names::new(complete::nodes))]
    pub(crate) name: Option<String>,
    /// Revoke only those issued up to this time, such as `2027-01-31T09:30:00Z` [default: now]
    #[arg(long, value_name = "TIME", requires = "name", value_parser = time)]
    pub(crate) before: Option<SystemTime>,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "name")]
    pub(crate) yes: bool,
    /// List the revocations
    #[arg(long, conflicts_with_all = ["name", "export"])]
    pub(crate) list: bool,
    /// Print the revocations for the file `revoked.pem` in the nodes' certificate directories
    #[arg(long, conflicts_with = "name")]
    pub(crate) export: bool,
}

fn time(text: &str) -> Result<SystemTime, &'static str> {
    let time = text.parse::<jiff::Timestamp>().ok();
    let seconds = time.and_then(|time| u64::try_from(time.as_second()).ok());
    let seconds = seconds.ok_or("expected a time with a zone, such as `2027-01-31T09:30:00Z`")?;
    Ok(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds))
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Validate a policy file, and print its mode and the fingerprint that `doctor` shows
    Check {
        /// The file
        #[arg(default_value = "policy.toml")]
        file: PathBuf,
        /// Fail if a rule can never match
        #[arg(long)]
        strict: bool,
        /// Also find misspelled services, methods and events, by connecting to the cluster
        ///
        /// A name counts as misspelled if it resembles one in the cluster.
        #[arg(long)]
        live: bool,
    },
}
