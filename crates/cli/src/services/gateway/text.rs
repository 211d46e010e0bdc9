//! The help and output that several subcommands share.
use crate::shared::{failure::Failure, output};
use ringfence_gateway::Preset;

pub(super) fn preset_help() -> String {
    let [others @ .., last] = Preset::ALL.map(Preset::name);
    format!("One of {} and {last}", others.join(", "))
}

pub(crate) fn print(text: &str) -> Result<(), Failure> {
    output::line(text).map_err(Failure::of_output)
}
