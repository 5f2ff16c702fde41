//! Programs and files of 0.1.4, for what is new since 0.1.3.
//!
//! They must compile and pass unedited with every later release. They assert on types, codes and
//! JSON keys, and on no text but their own, because messages are not part of the API.

mod fixture;
mod generate;
mod stored;

mod api {
    mod calls;
    mod nodes;
    mod rosters;
}

mod behavior {
    mod calls;
    mod gateway;
    mod lifecycle;
    mod rosters;
    mod state;
    mod version;
}

/// Every new public item, as `listed.py` wrote it.
#[rustfmt::skip]
mod listed {
    mod macula;
    mod nebula;
    mod nebula_voter;
}
