//! Opens the contract files of 93d7a749. Each test depends on one of their new keys.

use std::panic::catch_unwind;

use nebula::testing::{assert_contract, assert_event_contract};
use released_93d7a749::{Device, Log, Samples, ledgers};

/// Declares a module with a service and an event, whose type `Customer` has these fields.
macro_rules! version {
    ($name:ident { $($fields:tt)* }) => {
        pub mod $name {
            use nebula::prelude::*;
            use serde::{Deserialize, Serialize};

            #[nebula::event]
            #[derive(Deserialize, Serialize)]
            pub struct Customer { $($fields)* }

            #[service(global)]
            pub trait Customers {
                #[api]
                async fn save(&self, _customer: Customer) {}
            }

            pub struct Store;

            impl Customers for Store {}
        }
    };
}

version!(released { #[serde(alias = "discount")] rebate: Option<u32>, fax: Option<String> });
version!(aliased { #[serde(alias = "rebate")] discount: Option<u32>, fax: Option<String> });
version!(intended { #[serde(alias = "discount")] rebate: Option<u32>, mobile: Option<String> });
version!(renamed { #[serde(alias = "discount")] rebate: Option<u32>, telefax: Option<String> });

/// Checks the service and the event of a version, and returns whether each is compatible.
macro_rules! check {
    ($version:ident) => {{
        let samples = Samples::copy();
        let [service, event] = ["customers.toml", "customer.toml"].map(|it| samples.add(it, it));
        [
            catch_unwind(|| assert_contract($version::Store, service)).is_ok(),
            catch_unwind(|| assert_event_contract::<$version::Customer>(event)).is_ok(),
        ]
    }};
}

#[test]
fn unchanged_contracts_match() {
    assert_eq!(check!(released), [true; 2]);
    let samples = Samples::copy();
    assert_contract(Device(1), samples.add("till.toml", "till.toml"));
    assert_contract(ledgers(&Log::default()), samples.add("ledger.toml", "ledger.toml"));
}

#[test]
fn field_may_take_a_recorded_alias() {
    assert_eq!(check!(aliased), [true; 2]);
}

#[test]
fn only_the_intended_field_may_replace_another() {
    assert_eq!(check!(intended), [true; 2]);
    assert_eq!(check!(renamed), [false; 2]);
}
