//! `shop payment`: users of the demo shop, and their credit.
use crate::terminal;
use corduroy::cli::Request;

/// Manage users and their credit.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop payment create-user
  shop payment add-funds 01a21ef5-cd77-761e-b784-7b246e8ea7a0 15.00
  shop payment show 01a21ef5-cd77-761e-b784-7b246e8ea7a0

JSON has amounts in cents: 1500 is 15.00.")]
pub(crate) enum Command {
    /// Create a user without credit.
    CreateUser,
    /// Add credit to a user's account.
    AddFunds {
        /// User id, as printed by `create-user`.
        user: String,
        /// Amount, with at most two decimal places.
        #[arg(value_parser = terminal::cents)]
        amount: i64,
    },
    /// Take credit from a user's account.
    Pay {
        /// User id, as printed by `create-user`.
        user: String,
        /// Amount, with at most two decimal places.
        #[arg(value_parser = terminal::cents)]
        amount: i64,
    },
    /// Show a user's credit.
    Show {
        /// User id, as printed by `create-user`.
        user: String,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        let request = match command {
            Command::CreateUser => Request::post("/payment/create_user"),
            Command::AddFunds { user, amount } => Request::post("/payment/add_funds").at(user).at(amount),
            Command::Pay { user, amount } => Request::post("/payment/pay").at(user).at(amount),
            Command::Show { user } => Request::get("/payment/find_user").at(user),
        };
        request.for_people(terminal::restyle)
    }
}
