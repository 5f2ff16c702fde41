//! What may cross a bridge, and who proves it.

mod audiences;
mod boundaries;
mod certificates;
