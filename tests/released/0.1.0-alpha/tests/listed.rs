//! Each thing that ec25fa9 offered, by its name: see `listed.py`.

#[rustfmt::skip]
#[path = "listed/macula.rs"]
mod macula_crate;
#[rustfmt::skip]
#[path = "listed/nebula.rs"]
mod nebula_crate;
