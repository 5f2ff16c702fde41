//! Traces, spans, metrics and events of a program, on nodes of an in-memory network in virtual
//! time.

mod durations;
mod events;
mod first_contact;
mod intercept;
mod node_metrics;
mod pubsub;
mod raw;
mod span_recorder;
mod spans;
mod trace;
mod warnings;
mod withheld;
mod work;
