 # fn main() -> Result<(), Box<dyn std::error::Error>> { corduroy_node::testing::block_on(async {
 # let cluster = corduroy_shop::testing::cluster(1).await?;
 # let client = corduroy_client::Client::builder().endpoints(cluster.grpc()).connect().await?;
 # let shop = corduroy_shop::client::Shop::new(&client);
