//! A simulated file that loses unsynced data in a crash.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use crate::journal::disk::JournalDisk;
use crate::journal::empty_file;

/// By default, the disk of a new voter.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk(Arc<Mutex<SimulatedFile>>, Arc<AtomicBool>);

#[derive(Debug, Default)]
struct SimulatedFile {
    synced: Vec<u8>,
    /// The bytes appended since the last sync.
    appended: Vec<u8>,
    /// The header written since the last sync.
    header: Vec<u8>,
    fails_syncs: bool,
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        Self::with(&empty_file().unwrap())
    }
}

impl SimulatedDisk {
    /// The content after a crash in which only `unsynced` of the appended bytes reached the disk.
    /// Unless that is zero, the header has reached it too.
    pub(crate) fn after_crash(&self, unsynced: usize) -> Vec<u8> {
        let SimulatedFile { synced, appended, header, .. } = &*self.0.lock().unwrap();
        let header = if unsynced > 0 { &header[..] } else { &[] };
        [header, &synced[header.len()..], &appended[..unsynced.min(appended.len())]].concat()
    }

    /// The disk as the next process finds it after a crash. The current process keeps its own copy.
    pub(crate) fn restarted(&self) -> Self {
        Self::with(&self.after_crash(0))
    }

    /// A disk with this content.
    pub(crate) fn with(content: &[u8]) -> Self {
        let file = SimulatedFile { synced: content.to_vec(), ..SimulatedFile::default() };
        Self(Arc::new(Mutex::new(file)), Arc::default())
    }

    /// Whether the disk currently hangs. Writers must check this flag themselves.
    pub(crate) fn hangs(&self) -> &AtomicBool {
        &self.1
    }

    pub(crate) fn fail_syncs(&self) {
        self.0.lock().unwrap().fails_syncs = true;
    }
}

impl JournalDisk for SimulatedDisk {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.lock().unwrap().appended.extend_from_slice(bytes);
        Ok(())
    }

    fn write_header(&mut self, header: &[u8]) -> io::Result<()> {
        self.0.lock().unwrap().header = header.to_vec();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let SimulatedFile { synced, appended, header, fails_syncs } = &mut *self.0.lock().unwrap();
        if *fails_syncs {
            return Err(io::Error::other("simulated disk failure"));
        }
        synced[..header.len()].copy_from_slice(header);
        header.clear();
        synced.append(appended);
        Ok(())
    }

    fn replace(&mut self, content: &[u8]) -> io::Result<()> {
        *self.0.lock().unwrap() =
            SimulatedFile { synced: content.to_vec(), ..SimulatedFile::default() };
        Ok(())
    }
}
