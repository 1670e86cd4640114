//! A read model in SQLite, on each node: the seats of each customer.
use crate::seats::{Event, Seats};
use corduroy::{ProblemKind, prelude::*};
use rusqlite::Connection;

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS sales (customer TEXT, seat TEXT);
    CREATE TABLE IF NOT EXISTS progress AS SELECT '' AS position";

pub struct Sales(Connection);

pub async fn open(dir: DataDir) -> Result<Sales, ProjectionError> {
    let db = Connection::open(dir.join("sales.db"))?;
    db.execute_batch(SCHEMA)?;
    Ok(Sales(db))
}

impl Projection for Sales {
    const NAME: &str = "sales";
    const RUNS_ON: RunsOn = RunsOn::AllNodes;
    const START: Start = Start::Earliest;
    type Source = Seats;

    async fn position(&mut self) -> Result<String, ProjectionError> {
        Ok(self.0.query_row("SELECT position FROM progress", [], |row| row.get(0))?)
    }

    async fn apply(&mut self, batch: Batch<Self>) -> Result<(), ProjectionError> {
        let transaction = self.0.transaction()?;
        for event in batch.events {
            if let Event::Sold(order) = event.data {
                transaction.execute("INSERT INTO sales VALUES (?, ?)", [order.customer, order.seat])?;
            }
        }
        transaction.execute("UPDATE progress SET position = ?", [batch.position])?;
        Ok(transaction.commit()?)
    }
}

pub async fn seats_of(dir: Extension<DataDir>, Path(customer): Path<String>) -> Result<Json<Vec<String>>, Problem> {
    let seats = Connection::open(dir.join("sales.db")).and_then(|db| {
        db.prepare("SELECT seat FROM sales WHERE customer = ?")?.query_map([customer], |row| row.get(0))?.collect()
    });
    seats.map(Json).map_err(|error| Problem::new(ProblemKind::FAULT, error.to_string()))
}
