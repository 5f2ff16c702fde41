//! Code that the macros accept. `tests/ui` has what they reject.

mod accepted;
mod manual_expansion;
mod topology_corpus;
