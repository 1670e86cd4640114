//! `shop account`: customer accounts of the demo shop, and their history.
use crate::terminal;
use corduroy::cli::Request;

/// Show customer accounts and their history.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop account show ada
  shop account events ada
  shop account events ada --after 12")]
pub(crate) enum Command {
    /// Show a customer's balance, orders and vouchers.
    Show {
        /// Customer id.
        customer: String,
    },
    /// List a customer's events, oldest first.
    Events {
        /// Customer id.
        customer: String,
        /// Only events after this sequence number.
        #[arg(long, value_name = "SEQ")]
        after: Option<u64>,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        match command {
            Command::Show { customer } => Request::get("/accounts").at(customer).for_people(terminal::restyle),
            Command::Events { customer, after } => {
                Request::get("/accounts").at(customer).at("events").query("after", after.map(|seq| seq.to_string()))
            }
        }
    }
}
