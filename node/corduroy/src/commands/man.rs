//! `corduroy man`: the manual pages.
use crate::{
    exit::{self, Failure},
    output::Output,
};
use std::path::PathBuf;

/// Print or install the manual pages.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy man | man -l -
  corduroy man --dir /usr/local/share/man/man1     write one page per command")]
pub(super) struct Args {
    /// Existing directory for the pages. Default: print the main page.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(super) fn run(args: &Args, command: &clap::Command) -> Result<(), Failure> {
    let Some(dir) = &args.dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(command.clone())
            .render(&mut page)
            .map_err(|error| Failure::new(exit::FAILED, error.to_string()))?;
        let mut out = Output::new();
        out.line(String::from_utf8_lossy(&page).trim_end())?;
        return out.flush();
    };

    clap_mangen::generate_to(command.clone(), dir)
        .map_err(|error| Failure::new(exit::FAILED, format!("{}: {error}", dir.display())))
}
