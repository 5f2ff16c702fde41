//! A test for applications that compares the current contract with that of the last release.

mod file;
mod release;
mod tree;

use std::fmt::Write as _;
use std::path::Path;

use self::file::ContractFile;
use self::release::{compare, describe};
use crate::service::serve::Serve;

/// Checks that a service is compatible with the clients and servers of the last release, whose
/// contract is in the file at `path` (relative to the package, as in any test). Keep the file in
/// the repository of the service.
///
/// If the file does not exist, it is written, and the test fails once with a message. After a
/// release, or to accept a breaking change, delete the file and run the test again.
///
/// The file contains samples of all arguments and replies. The current types must be able to read
/// them, and must still send each field that the last release requires. Incompatibilities that
/// depend on the value are not detected: a variant that old nodes do not know, or a number that is
/// too large for them. If the `samples` of a method are empty, no values of its types could be
/// generated, and only its signature is compared.
///
/// ```no_run
/// # use nebula::prelude::*;
/// # #[service(global)]
/// # pub trait Users {
/// #     #[api(idempotent)]
/// #     async fn find(&self, id: u64) -> Option<String>;
/// # }
/// # struct Store;
/// # impl Users for Store {
/// #     async fn find(&self, id: u64) -> Option<String> { None }
/// # }
/// #[test]
/// fn users_talk_to_the_last_release() {
///     nebula::testing::assert_contract(Store, "contracts/users.toml");
/// }
/// ```
///
/// # Panics
///
/// If the contracts are incompatible, with a line for each reason. Also if there was no file, or it
/// cannot be read.
#[track_caller]
pub fn assert_contract<S: 'static>(service: impl Serve<S>, path: impl AsRef<Path>) {
    if let Err(reason) = check(service, path.as_ref()) {
        panic!("{reason}");
    }
}

fn check<S: 'static>(service: impl Serve<S>, path: &Path) -> Result<(), String> {
    let service = service.erase();
    let (name, file) = (service.info().service_name(), path.display());
    let Some(last) = ContractFile::load(path)? else {
        let methods = service.info().methods().iter().filter_map(|info| describe(&*service, info));
        ContractFile::new(service.info(), methods.collect()).save(path)?;
        return Err(format!(
            "there was no contract of `{name}` to compare with: today's is now in {file}; add that file to the \
             repository and run the test again"
        ));
    };
    let breaks = compare(&last, &*service);
    if breaks.is_empty() {
        return Ok(());
    }
    let mut report =
        format!("the service `{name}` cannot talk to nodes of the release in {file}:\n");
    for reason in breaks {
        let _ = writeln!(report, "  - {reason}");
    }
    report.push_str(
        "Give what is new a default (`#[serde(default)]`), keep what the old release needs, and add a second \
         method for another signature: see \"Changing a contract\" in the guide. To accept all of this, \
         delete the file and run the test again.",
    );
    Err(report)
}
