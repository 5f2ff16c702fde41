//! Tests the compatibility check of a contract against the last release's contract, which is stored
//! in a file.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use nebula::server::Serve;
use nebula::testing::assert_contract;
use tempfile::tempdir;

/// Returns the panic message of the check, if it has failed.
fn check<S: 'static>(service: impl Serve<S>, path: &Path) -> Result<(), String> {
    let checked = catch_unwind(AssertUnwindSafe(|| assert_contract(service, path)));
    checked.map_err(|panic| *panic.downcast::<String>().unwrap())
}

/// Declares releases of one contract.
macro_rules! release {
    ($release:ident { $($item:item)* } $($method:ident($($arg:ident: $type:ty),*) -> $reply:ty;)*) => {
        mod $release {
            #[allow(unused_imports)]
            use std::collections::BTreeMap;

            use serde::{Deserialize, Serialize};

            use nebula::prelude::*;

            $(#[derive(Deserialize, Serialize)] $item)*

            #[service(global, name = "Users")]
            pub(crate) trait Users {
                $(#[api] async fn $method(&self, $($arg: $type),*) -> $reply;)*
            }

            pub(crate) struct Store;

            impl Users for Store {
                $(async fn $method(&self, $($arg: $type),*) -> $reply {
                    $(let _ = $arg;)*
                    unreachable!("never called")
                })*
            }
        }
    };
}

release! {
    first {
        pub(crate) struct User { pub(crate) name: String, pub(crate) age: u32 }
        pub(crate) enum Find { Name(String), Age { from: u32 } }
    }
    find(by: Find) -> Vec<User>;
    store(user: User) -> Result<(), String>;
}

release! {
    fine {
        pub(crate) struct User {
            #[serde(default)]
            pub(crate) mail: Option<String>,
            pub(crate) age: u64,
            pub(crate) name: String,
        }
        pub(crate) enum Find { Mail(String), Age { from: u32, #[serde(default)] to: u32 }, Name(String) }
    }
    find(by: Find, limit: Option<u32>) -> Vec<User>;
    store(user: User) -> Result<(), String>;
    count() -> u64;
}

release! {
    broken {
        pub(crate) struct User { pub(crate) name: String, pub(crate) mail: String }
        pub(crate) enum Find { Name(String), Age { from: f64 } }
    }
    find(by: Find) -> Vec<User>;
    store(user: User, force: bool) -> Result<(), String>;
}

#[test]
fn contract_is_accepted_when_both_releases_can_read_each_other() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("contracts/users.toml");
    let written = check(first::Store, &path).unwrap_err();
    assert!(written.contains("add that file to the repository"), "{written}");
    assert_eq!(check(first::Store, &path), Ok(()));
    assert_eq!(check(fine::Store, &path), Ok(()));
    let lines = fs::read_to_string(&path).unwrap().replace('\n', "\r\n");
    fs::write(&path, format!("\u{feff}{lines}")).unwrap();
    assert_eq!(check(fine::Store, &path), Ok(()));
}

#[test]
fn contract_is_rejected_with_each_reason_when_it_breaks() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("users.toml");
    check(first::Store, &path).unwrap_err();
    let report = check(broken::Store, &path).unwrap_err();
    for reason in [
        "the arguments of `find`: `by/Age/from` is now a floating-point number",
        "the reply of `find`: the current types cannot decode old values: ",
        "missing field `mail`",
        "the reply of `find`: the old types require `[]/age`, which is no longer sent",
        "the signature of `store` changed from `(User)->Result<(),String>` to \
         `(User,bool)->Result<(),String>`\n",
        "delete the file",
    ] {
        assert!(report.contains(reason), "{reason} is not in\n{report}");
    }
    check(fine::Store, &folder.path().join("fine.toml")).unwrap_err();
    let gone = check(first::Store, &folder.path().join("fine.toml")).unwrap_err();
    assert!(gone.contains("`count` was removed"), "{gone}");
}

release! {
    strict {
        #[serde(deny_unknown_fields)]
        pub(crate) struct User { pub(crate) name: String, pub(crate) marks: BTreeMap<String, Mark> }
        pub(crate) struct Mark { pub(crate) text: String }
    }
    store(user: User) -> Option<User>;
}

release! {
    wider {
        pub(crate) struct User {
            pub(crate) name: String,
            #[serde(default)]
            pub(crate) mail: Option<String>,
            pub(crate) marks: BTreeMap<String, Mark>,
        }
        pub(crate) struct Mark { pub(crate) text: String, #[serde(default)] pub(crate) by: Option<String> }
    }
    store(user: User) -> Option<User>;
}

/// The same service, but not announced to other nodes.
mod hidden {
    use nebula::prelude::*;

    #[service(name = "Users")]
    pub(crate) trait Users {
        #[api(version = 2)]
        async fn count(&self) -> u64;
    }

    pub(crate) struct Store;

    impl Users for Store {
        async fn count(&self) -> u64 {
            unreachable!("never called")
        }
    }
}

#[test]
fn contract_is_rejected_for_fields_that_old_types_deny_and_for_a_hidden_service() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("users.toml");
    check(strict::Store, &path).unwrap_err();
    assert_eq!(check(strict::Store, &path), Ok(()));
    let report = check(wider::Store, &path).unwrap_err();
    let closed = "is new, and the old type rejects it (`deny_unknown_fields`)";
    assert!(report.contains(&format!("`user/mail` {closed}")), "{report}");
    assert!(!report.contains("by` is new"), "{report}");

    let path = folder.path().join("fine.toml");
    check(fine::Store, &path).unwrap_err();
    let report = check(hidden::Store, &path).unwrap_err();
    assert!(report.contains("no longer `#[service(global)]`"), "{report}");
    assert!(report.contains("`count` has a different version"), "{report}");
}

/// Declares releases of a streaming contract whose item type has the given fields.
macro_rules! streams {
    ($release:ident { $($field:tt)* }) => {
        mod $release {
            use nebula::prelude::*;
            use nebula::stream;
            use serde::{Deserialize, Serialize};

            #[derive(Deserialize, Serialize)]
            pub(crate) struct Line { $($field)* }

            #[service(global)]
            pub(crate) trait Log {
                #[api]
                async fn tail(&self) -> impl Stream<Item = Line>;
                #[api]
                async fn write(&self, lines: Incoming<Line>) -> u64;
            }

            pub(crate) struct Store;

            impl Log for Store {
                async fn tail(&self) -> impl Stream<Item = Line> {
                    stream::empty()
                }

                async fn write(&self, _: Incoming<Line>) -> u64 {
                    0
                }
            }
        }
    };
}

streams!(lines { pub(crate) text: String });
streams!(timed_lines { pub(crate) text: String, pub(crate) time: u64 });

#[test]
fn contract_is_rejected_when_the_items_of_its_streams_change() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("log.toml");
    check(lines::Store, &path).unwrap_err();
    assert_eq!(check(lines::Store, &path), Ok(()));
    let report = check(timed_lines::Store, &path).unwrap_err();
    for stream in ["the stream of `write`", "the reply of `tail`"] {
        let reason = format!("{stream}: the current types cannot decode old values: ");
        assert!(report.contains(&reason), "{reason} is not in\n{report}");
    }
}

#[test]
fn invalid_contract_file_is_rejected() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("users.toml");
    for (text, reason) in [
        ("", "missing field"),
        ("{}", "invalid contract file"),
        ("format = 9\nservice = \"\"", "has format 9"),
    ] {
        fs::write(&path, text).unwrap();
        let refused = check(first::Store, &path).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    assert!(check(first::Store, folder.path()).unwrap_err().contains("cannot read"));
}
