 # fn main() -> Result<(), Box<dyn std::error::Error>> { corduroy_runtime::testing::block_on(async {
 # let cluster = corduroy_runtime::testing::LocalCluster::start(3).await?;
 # let client = corduroy_client::Client::builder().endpoints(cluster.grpc()).connect().await?;
 # let admin = corduroy_client::Admin::new(cluster.admin(), std::time::Duration::from_secs(15))?;
 # admin.create_topic("orders", 2, None).await?;
