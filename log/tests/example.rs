//! The first example of `docs/use/embedding.md`.

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "an application has a runtime")]
async fn single_log_keeps_its_records() -> Result<(), Box<dyn std::error::Error>> {
    use corduroy_log::{Log, NewRecord, NewTopic};
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let log = Log::open_single(dir).await?;
    log.create_topic(NewTopic::new("notes", 1)).await?;
    log.append("notes", vec![NewRecord::new("hello")]).await?;
    log.shutdown().await;
    let log = Log::open_single(dir).await?;
    assert_eq!(log.subscribe("notes", 0, 0)?.next().await?[0].value, "hello");
    log.shutdown().await;
    Ok(())
}
