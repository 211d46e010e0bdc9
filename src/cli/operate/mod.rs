//! Commands that run and maintain a cluster, and generate shell files.
pub(crate) mod cluster;
pub(crate) mod doctor;
pub(crate) mod health;
pub(crate) mod manual;
pub(crate) mod serve;
mod unit;
