 # fn main() -> Result<(), Box<dyn std::error::Error>> { corduroy_runtime::testing::block_on(async {
 # let cluster = corduroy_runtime::testing::LocalCluster::start(3).await?;
