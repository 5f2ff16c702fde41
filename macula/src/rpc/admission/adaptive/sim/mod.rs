//! Seeded simulation of the limiter in virtual time, with open-loop load on a hidden pool.

mod model;
mod scenarios;
