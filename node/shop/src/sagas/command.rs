//! `shop saga`: running checkouts.
use corduroy::cli::Request;

/// Show running checkouts, and the checkout of an order.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop saga list
  shop saga list --older 30s         only checkouts that started at least 30 s ago
  shop saga show OS000001-ORD        its state, and the service that it waits for
  shop why order/OS000001-ORD        every step of an order, with its time")]
pub(crate) enum Command {
    /// List running checkouts.
    List {
        /// Only checkouts in this state.
        #[arg(long, value_name = "STATE", value_parser = ["reserving", "releasing"], ignore_case = true)]
        state: Option<String>,
        /// Only checkouts that started at least this long ago, such as 30s.
        #[arg(long, value_name = "TIME")]
        older: Option<String>,
    },
    /// Show the checkout of an order.
    Show {
        /// Order id or reference, such as OS000001-ORD.
        order: String,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        match command {
            Command::List { state, older } => Request::get("/sagas").query("state", state).query("older", older),
            Command::Show { order } => Request::get("/sagas").at(order),
        }
    }
}
