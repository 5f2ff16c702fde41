//! Options of `nebula call`.

mod headers;
mod multicast;
