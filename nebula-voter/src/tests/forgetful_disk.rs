//! A simulated file that loses unsynced data in a crash.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use crate::disk::JournalDisk;

/// The durable content, and the bytes appended since the last sync.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedDisk(Arc<Mutex<(Vec<u8>, Vec<u8>)>>, Arc<AtomicBool>);

impl SimulatedDisk {
    /// The content after a crash in which only `unsynced` bytes of the unsynced data reached the
    /// disk.
    pub(crate) fn after_crash(&self, unsynced: usize) -> Vec<u8> {
        let (synced, pending) = &*self.0.lock().unwrap();
        [synced, &pending[..unsynced.min(pending.len())]].concat()
    }

    /// The disk as the next process finds it after a crash. The current process keeps its own copy.
    pub(crate) fn restarted(&self) -> Self {
        Self::with(&self.after_crash(0))
    }

    /// A disk with this content.
    pub(crate) fn with(content: &[u8]) -> Self {
        Self(Arc::new(Mutex::new((content.to_vec(), Vec::new()))), Arc::default())
    }

    /// Whether the disk currently hangs. Writers must check this flag themselves.
    pub(crate) fn hangs(&self) -> &AtomicBool {
        &self.1
    }
}

impl JournalDisk for SimulatedDisk {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.lock().unwrap().1.extend_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let (synced, pending) = &mut *self.0.lock().unwrap();
        synced.append(pending);
        Ok(())
    }

    fn replace(&mut self, content: &[u8]) -> io::Result<()> {
        *self.0.lock().unwrap() = (content.to_vec(), Vec::new());
        Ok(())
    }
}
