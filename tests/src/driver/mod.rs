//! The driver of all simulators, which those of programs use, too; and the command line of the project's own ones.
mod bug;
mod seeds;

pub use bug::Bug;
pub use corduroy_runtime::testing::driver::*;
pub use seeds::Options;

/// [`Simulator::replay`] for the simulator that these arguments of the program `sim` select.
pub(crate) fn replay(arguments: &str, seed: u64) -> String {
    let command = format!("cargo run --bin sim -- {arguments} --seed {seed}");
    format!("replay: {command} --trace\nshrink: {command} --shrink")
}
