//! Programs and files of c0a4ff2c, for what is new since be3309f1.
//!
//! They must compile and pass unedited with every later release. They assert on types, codes and
//! JSON keys, and on no text but their own, because messages are not part of the API.

mod generate;
mod stored;

mod api {
    mod actors;
    mod calls;
    mod gateway;
    mod jobs;
    mod traits;
    mod trust;
    mod unlisted;
}

/// Every new public item, as `listed.py` wrote it.
#[rustfmt::skip]
mod listed {
    mod macula;
    mod nebula;
    mod nebula_federation;
    mod nebula_gateway;
    mod nebula_jobs;
}
