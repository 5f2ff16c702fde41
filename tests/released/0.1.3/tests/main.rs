//! Programs and files of 0.1.3, for what is new since 0.1.2.
//!
//! They must compile and pass unedited with every later release. They assert on types, codes and
//! JSON keys, and on no text but their own, because messages are not part of the API.

mod fixture;
mod generate;
mod stored;

mod api {
    mod calls;
    mod events;
    mod gateway;
    mod jobs;
    mod policy;
}

mod behavior {
    mod options;
    mod version;
}

/// Every new public item, as `listed.py` wrote it.
#[rustfmt::skip]
mod listed {
    mod macula;
    mod nebula;
    mod nebula_gateway;
    mod nebula_jobs;
}
