//! Seeded simulation of the limiter in virtual time, with open-loop load on a pool or the CPU.

mod cpu;
mod model;
mod scenarios;
