//! Programs and files of 93d7a749, for what is new since c0a4ff2c.
//!
//! They must compile and pass unedited with every later release. They assert on types, codes and
//! JSON keys, and on no text but their own, because messages are not part of the API.

mod contracts;
mod generate;
mod stored;

mod api {
    mod dht;
    mod fleets;
    mod gateway;
    mod jobs;
    mod nodes;
    mod replicas;
    mod traits;
    mod unlisted;
}

/// Every new public item, as `listed.py` wrote it.
#[rustfmt::skip]
mod listed {
    mod macula;
    mod nebula;
    mod nebula_gateway;
    mod nebula_jobs;
}
