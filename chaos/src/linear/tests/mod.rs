//! Tests the linearizability checker with known histories, a reference implementation and individual rules.
mod others;
mod rules;
mod vectors;
