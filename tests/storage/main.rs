//! Black-box tests of the storage layer's durability and recovery guarantees.

mod damage;
mod directory;
mod kill;
mod model;
mod mutations;
mod snapshots;
mod support;
mod torn;
