//! `corduroy completions`: a script with which a shell completes commands and flags.
use crate::{exit::Failure, output::Output};
use clap_complete::Shell;

/// Print a shell completion script.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy completions bash > /etc/bash_completion.d/corduroy
  corduroy completions zsh > ~/.zfunc/_corduroy
  corduroy completions fish > ~/.config/fish/completions/corduroy.fish")]
pub(super) struct Args {
    /// Shell to complete commands in.
    shell: Shell,
}

pub(super) fn run(args: &Args, mut command: clap::Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, corduroy_runtime::program::name(), &mut script);
    let mut out = Output::new();
    out.line(String::from_utf8_lossy(&script).trim_end())?;
    out.flush()
}
