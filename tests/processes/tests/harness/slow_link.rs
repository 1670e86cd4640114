//! A TCP proxy on this machine that can delay everything.
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    time::{Instant, sleep_until},
};

/// Runs as long as the runtime of its test.
#[derive(Clone, Default)]
pub struct SlowLink(Arc<Mutex<Duration>>);

impl SlowLink {
    /// Forwards connections from one port to another, without a delay at first.
    pub async fn start(from: u16, to: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", from)).await.expect("the port is free");
        let link = SlowLink::default();
        let shared = link.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(("127.0.0.1", to)).await else { continue };
                let _ = (client.set_nodelay(true), server.set_nodelay(true));
                let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
                tokio::spawn(shared.clone().forward(from_client, to_server));
                tokio::spawn(shared.clone().forward(from_server, to_client));
            }
        });
        link
    }

    /// Sets the delay of each direction.
    pub fn set_delay(&self, delay: Duration) {
        *self.0.lock().unwrap() = delay;
    }

    async fn forward(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let (sender, mut on_the_way) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
        tokio::spawn(async move {
            while let Some((due, bytes)) = on_the_way.recv().await {
                sleep_until(due).await;
                to.write_all(&bytes).await.ok()?;
            }
            Some(())
        });
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + *self.0.lock().unwrap();
            if sender.send((due, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    }
}
