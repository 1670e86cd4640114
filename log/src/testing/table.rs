//! Tables in memory, for tests of state machines.
use crate::{Table, world::DiskFile};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::{io, sync::Mutex};

/// Builds a table from rows, as a checkpoint would write it.
///
/// # Panics
/// When the rows are not in ascending order of their keys.
pub fn table(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Table {
    crate::partition::table_of(Box::new(MemoryFile::default()), rows.into_iter()).expect("rows ascend by key")
}

/// A file in memory.
#[derive(Debug, Default)]
struct MemoryFile(Mutex<Vec<u8>>);

impl DiskFile for MemoryFile {
    fn write_all_at(&self, offset: u64, buffers: &[&[u8]]) -> io::Result<()> {
        let mut file = self.0.lock().expect("not poisoned");
        file.truncate(offset as usize);
        buffers.iter().for_each(|buffer| file.extend_from_slice(buffer));
        Ok(())
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let file = self.0.lock().expect("not poisoned");
        let range = offset as usize..offset as usize + buffer.len();
        buffer.copy_from_slice(file.get(range).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().expect("not poisoned").len() as u64)
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}
