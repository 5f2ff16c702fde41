//! The strictest crate: nothing generated may trip a lint.
#![deny(warnings, missing_docs, missing_debug_implementations, unreachable_pub)]
#![deny(rust_2018_idioms, single_use_lifetimes, unused_qualifications, unused_results)]
#![deny(let_underscore_drop, non_local_definitions, private_interfaces, trivial_casts)]
#![deny(missing_copy_implementations, unit_bindings, unused_lifetimes, unused_import_braces)]
#![deny(absolute_paths_not_starting_with_crate, explicit_outlives_requirements)]
#![forbid(unsafe_code)]

use nebula::{Context, api, service};

/// Public and documented.
#[service(global, stragglers = "finish", max_extensions = 3, transparent)]
pub trait Public {
    /// Finds.
    #[api(idempotent, stragglers = "cancel", max_extensions = 0)]
    async fn find(&self, id: u64) -> Result<u64, Failure>;
}

/// An application error.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub struct Failure;

impl From<nebula::CallError> for Failure {
    fn from(_: nebula::CallError) -> Self {
        Self
    }
}

/// An error with several variants.
#[derive(Debug, thiserror::Error, nebula::IntoStatus)]
pub enum Several<T> {
    /// An application error.
    #[error("{0}")]
    #[status(code = 409, public)]
    Own(#[status(data = "own")] T),
    /// A call error.
    #[error(transparent)]
    #[status(transparent)]
    Call(#[from] nebula::CallError<nebula::Status>),
    /// A deprecated variant.
    #[deprecated]
    #[error("old")]
    Old {
        /// How old.
        #[status(data)]
        years: u8,
    },
}

/// An uninhabited error.
#[derive(Debug, Clone, Copy, nebula::IntoStatus)]
pub enum Never {}

/// A unit struct error.
#[derive(Debug, Clone, Copy, nebula::IntoStatus)]
#[status(code = 404, message = "Not found", public)]
pub struct Missing;

mod private {
    use nebula::{api, service};

    // Never called, never served.
    #[service]
    trait Unused {
        #[api]
        async fn find(&self, cx: &nebula::Context, alias: super::Alias) -> super::Alias {
            drop(cx.clone());
            alias
        }
        async fn helper(&self, _text: &str) {}
    }
}

type Alias = Option<u8>;

#[service]
trait Bare {
    #[api]
    async fn find(&self, cx: &Context) -> Alias;
}

struct Store;

impl Bare for Store {
    async fn find(&self, _cx: &Context) -> Alias {
        None
    }
}

nebula::topology!(pub mod cluster = "tests/topologies/nebula.toml");

mod unused {
    nebula::topology!("tests/topologies/nebula.toml");
}

nebula::on_nodes!(* {
    /// A function compiled for all nodes.
    #[must_use]
    pub fn everywhere() -> u8 {
        nebula::on_nodes!(if !* { 0 } else if * { 1 } else { 2 })
    }
    /// A module compiled for all nodes.
    pub mod there {}
} else {
    compile_error!("is left out");
});

fn main() {
    let _selector = cluster::sel!(&db !@db-2);
    let mut seen = everywhere();
    nebula::on_nodes!(if * { seen += 1; });
    nebula::on_nodes!(if !* { no_such_function() });
    assert_eq!(seen, 2);
    #[service]
    trait Inner {
        #[api(idempotent)]
        async fn find(&self, id: u64) -> u64;
    }
    impl Inner for Store {
        async fn find(&self, id: u64) -> u64 {
            id
        }
    }
    let _client = InnerClient::local(Store);
    let _client = BareClient::local(Store);
}
