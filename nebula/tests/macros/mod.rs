//! Code that the macros accept. The code that they reject is in `tests/builds/ui`.

mod accepted;
mod existing_traits;
mod manual_expansion;
mod topology_corpus;
