//! The seat booking, with a second read model: in a PostgreSQL database that all nodes share.
//!
//! ```text
//! CORDUROY_REPORTING_DATABASE='host=localhost user=postgres' cargo run --bin test-reporting -- up
//! ```
use booking::seats::{Event, Seats};
use corduroy::prelude::*;
use tokio_postgres::{Client, NoTls};

/// The timeout ends the transaction of a machine that has vanished, which holds the lock on `progress`.
const SCHEMA: &str = "SET idle_in_transaction_session_timeout = '10s';
    CREATE TABLE IF NOT EXISTS sales (customer TEXT, seat TEXT);
    CREATE TABLE IF NOT EXISTS progress AS SELECT '' AS position";

struct Report(Client);

async fn open(database: String) -> Result<Report, ProjectionError> {
    let (client, connection) = tokio_postgres::connect(&database, NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(SCHEMA).await?;
    Ok(Report(client))
}

impl Projection for Report {
    const NAME: &str = "report";
    const RUNS_ON: RunsOn = RunsOn::OneNode;
    const START: Start = Start::Earliest;
    type Source = Seats;

    async fn position(&mut self) -> Result<String, ProjectionError> {
        Ok(self.0.query_one("SELECT position FROM progress", &[]).await?.get(0))
    }

    async fn apply(&mut self, batch: Batch<Self>) -> Result<(), ProjectionError> {
        let transaction = self.0.transaction().await?;
        let advance = "UPDATE progress SET position = $1 WHERE position = $2";
        if transaction.execute(advance, &[&batch.position, &batch.previous]).await? == 0 {
            return Err("another node has moved the position".into());
        }
        for event in batch.events {
            if let Event::Sold(order) = event.data {
                transaction.execute("INSERT INTO sales VALUES ($1, $2)", &[&order.customer, &order.seat]).await?;
            }
        }
        Ok(transaction.commit().await?)
    }
}

fn main() -> ExitCode {
    let app = booking::app(Seats { refunds: true }).node(|node, settings| {
        let database = settings.get("reporting.database").unwrap_or("host=localhost user=postgres".to_owned());
        node.projection(move |_| open(database))
    });
    app.main()
}
