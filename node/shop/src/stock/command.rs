//! `shop stock`: items of the demo shop.
use crate::terminal;
use corduroy::cli::Request;

/// Manage items and their stock.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop stock create 5.00      create an item with this price
  shop stock add 01a21ef5-ce1b-70b0-bb8d-827ed769e76a 50
  shop stock show 01a21ef5-ce1b-70b0-bb8d-827ed769e76a")]
pub(crate) enum Command {
    /// Create an item with no stock.
    Create {
        /// Price of one piece, with at most two decimal places.
        #[arg(value_parser = terminal::cents)]
        price: i64,
    },
    /// Add pieces to the stock of an item.
    Add {
        /// Item id, as printed by `create`.
        item: String,
        /// Number of pieces.
        amount: String,
    },
    /// Remove pieces from the stock of an item.
    Subtract {
        /// Item id, as printed by `create`.
        item: String,
        /// Number of pieces.
        amount: String,
    },
    /// Show the price and the free stock of an item.
    Show {
        /// Item id, as printed by `create`.
        item: String,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        let request = match command {
            Command::Create { price } => Request::post("/stock/item/create").at(price),
            Command::Add { item, amount } => Request::post("/stock/add").at(item).at(amount),
            Command::Subtract { item, amount } => Request::post("/stock/subtract").at(item).at(amount),
            Command::Show { item } => Request::get("/stock/find").at(item),
        };
        request.for_people(terminal::restyle)
    }
}
