//! A member of the group `mailer`, for the cluster of `corduroy up`. Start several.
use corduroy_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let client = Client::builder().endpoints(["127.0.0.1:7001"]).connect().await?;
    let mut worker = client.group("mailer").topic("orders").join().await?;
    while let Some(batch) = worker.next().await {
        for record in batch?.records {
            println!("{}: {:?}", record.offset, record.value);
        }
    }
    Ok(())
}
