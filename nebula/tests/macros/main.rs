//! Code that the macros accept. `tests/ui` has what they reject.

mod accepted;
mod existing_traits;
mod manual_expansion;
mod topology_corpus;
