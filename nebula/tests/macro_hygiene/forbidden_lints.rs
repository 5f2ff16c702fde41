//! `#[forbid]` rejects any nested `#[allow]`, so generated code must not need one.
#![forbid(dead_code, deprecated, missing_copy_implementations, missing_debug_implementations)]
#![forbid(non_camel_case_types, non_snake_case, unnameable_types, unreachable_code)]
#![forbid(unreachable_pub, unused_imports, unused_mut, unused_qualifications, unused_variables)]
#![forbid(clippy::manual_async_fn, clippy::unwrap_used, clippy::use_self)]
#![deny(warnings, clippy::pedantic, clippy::nursery)]
// Proving that a client is `Send` must leave most of the default limit of 128 to users' types.
#![recursion_limit = "72"]

extern crate nebula;

use std::io;

use nebula::stream::{Incoming, Stream};
use nebula::{Context, api, service};

/// Never served, never called.
#[service(global)]
pub trait Files {
    /// Takes a stream.
    #[api]
    async fn import(&self, cx: &Context, ids: Incoming<u64>, tags: &[&str]) -> io::Result<u64>;
    /// Returns a stream.
    #[api]
    async fn list(&self, prefix: Option<&str>) -> impl Stream<Item = io::Result<String>>;
    /// Has a body that diverges.
    #[api(idempotent)]
    async fn _sort(&self, mut ids: Vec<u64>) -> Vec<u64> {
        ids.sort_unstable();
        std::process::exit(ids.len().try_into().unwrap_or(1))
    }
}

/// Services that are not public.
pub mod restricted {
    #[nebula::service(transparent)]
    pub(crate) trait Store {
        #[api]
        async fn get(&self, key: &str) -> std::io::Result<Vec<u8>>;
    }

    #[nebula::service(keyed)]
    trait Cart {
        #[api]
        async fn add(&mut self, item: &str);
    }
}

macro_rules! queue {
    () => {
        #[nebula::service]
        trait Queue {
            #[nebula::api]
            async fn length(&self) -> u32;
            #[$crate::nebula::api]
            async fn clear(&self);
        }
    };
}

queue!();

const fn assert_send<T: Send>() {}
const _: () = assert_send::<(FilesClient, nebula::Node, nebula::keyed::Key)>();

fn main() {
    use nebula::api;

    #[service]
    trait Local {
        #[api]
        async fn find(&self) -> u64;
    }
}
