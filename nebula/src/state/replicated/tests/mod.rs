//! Simulations and conformance cases of the replicated data types.

mod exchange_simulation;
mod macula_cases;
mod simulation;
mod writer_ids;
