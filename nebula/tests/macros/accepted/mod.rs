//! Code that the macros must accept: traits and other items are expanded, compiled and called.

mod arguments;
mod attributes;
mod declaration_sites;
mod names;
mod policies;
mod return_types;
mod selectors;
mod shadowed;
mod statuses;
mod topology_macro;
mod transparent;
