//! Wrappers (*fences*) around the disk and the network that stop all writes and connections once the log has halted, that is,
//! has stopped itself after a fatal error. They matter if the process outlives the halt.
//!
//! The tasks of a log take a moment to end. Meanwhile they must not store or send a state that is known to be wrong. The stores of views
//! need no fence: they are verified when they are opened.
use super::{Connection, Disk, DiskFile, DiskLock, Env, Halter, Net, NetError, Purpose, TunnelEnd, select2, spawn};
use crate::{connection_audit::ConnectionAudit, id::NodeId};
use corduroy_proto::v1::Packet;
use futures::{StreamExt as _, future::BoxFuture};
use openraft_rt::Select2;
use std::{io, path::Path, sync::Arc};
use tokio::sync::mpsc;

impl Env {
    /// The same environment, in which all writes fail and all connections end once `halter` has halted.
    pub(crate) fn fenced_by(self, halter: &Halter) -> Self {
        let disk = Arc::new(Fenced { inner: self.disk, halter: halter.clone() });
        let net = Arc::new(Fenced { inner: self.net, halter: halter.clone() });
        Env { disk, net, ..self }
    }
}

#[derive(Debug)]
struct Fenced<T> {
    inner: T,
    halter: Halter,
}

fn check(halter: &Halter) -> io::Result<()> {
    match halter.reason() {
        Some(reason) => Err(io::Error::other(format!("the log has halted: {reason}"))),
        None => Ok(()),
    }
}

impl Fenced<Arc<dyn Disk>> {
    fn file(&self, inner: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(Fenced { inner, halter: self.halter.clone() })
    }
}

impl Disk for Fenced<Arc<dyn Disk>> {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        check(&self.halter)?;
        Ok(self.file(self.inner.create_new(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(self.file(self.inner.open(path)?))
    }

    fn open_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.inner.open_read(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.rename(from, to)
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.rename_new(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.inner.lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_bytes(path)
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.total_bytes(path)
    }
}

impl DiskFile for Fenced<Box<dyn DiskFile>> {
    fn write_all_at(&self, offset: u64, buffers: &[&[u8]]) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.write_all_at(offset, buffers)
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_exact_at(offset, buffer)
    }

    fn evict(&self, offset: u64, len: u64) {
        self.inner.evict(offset, len);
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.allocate(len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.truncate(len)
    }

    fn sync_data(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            check(&self.halter)?;
            self.inner.sync_data().await?;

            // The log may have halted because this very sync took too long. Then nothing is acknowledged for it.
            check(&self.halter)
        })
    }

    fn sync_all(&self) -> io::Result<()> {
        check(&self.halter)?;
        self.inner.sync_all()
    }
}

impl Net for Fenced<Arc<dyn Net>> {
    fn connect<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Connection, NetError>> {
        Box::pin(async move { Ok(fence(self.inner.connect(node, address, purpose).await?, &self.halter)) })
    }

    /// Needs no fence of its own: the connection that carries the tunnel has one.
    fn open_tunnel(&self, carrier: Connection, end: TunnelEnd) -> BoxFuture<'_, Result<Connection, NetError>> {
        self.inner.open_tunnel(carrier, end)
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        audit: ConnectionAudit,
    ) -> BoxFuture<'a, io::Result<mpsc::Receiver<Connection>>> {
        Box::pin(async move {
            let mut accepted = self.inner.listen(address, audit).await?;
            let (fenced, connections) = mpsc::channel(1);
            let halter = self.halter.clone();

            drop(spawn(async move {
                while let Select2::Second(Some(connection)) = select2(fenced.closed(), accepted.recv()).await {
                    fenced.send(fence(connection, &halter)).await.ok();
                }
            }));
            Ok(connections)
        })
    }
}

/// Makes a connection end at the halt, in both directions.
fn fence(connection: Connection, halter: &Halter) -> Connection {
    let (outgoing, packets) = mpsc::channel(1);
    drop(spawn(forward(packets, connection.outgoing, halter.clone())));

    let halter = halter.clone();
    let incoming = connection.incoming.take_until(async move { halter.halted().await }).boxed();
    Connection { outgoing, incoming, peer: connection.peer }
}

/// Passes packets on until the connection is lost or dropped, or the log halts.
async fn forward(mut packets: mpsc::Receiver<Packet>, connection: mpsc::Sender<Packet>, halter: Halter) {
    while let Select2::Second(Some(packet)) = select2(connection.closed(), packets.recv()).await {
        if halter.reason().is_some() || connection.send(packet).await.is_err() {
            return;
        }
    }
}
