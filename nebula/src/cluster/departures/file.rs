//! Persists node departures next to the key file, so that the history survives even if every node
//! that observed them restarts.
//!
//! Format 1: the bytes `nebgone1`, then [`StoredDepartures`] in CBOR.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use macula::{IncidentKind, Mesh};
use nebula_codec::Format;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::cluster::live::LiveCluster;
use crate::cluster::logic::departures::Departure;
use crate::contract::codec;

const MAGIC: &[u8] = b"nebgone1";
/// Maximum file size in bytes.
const MAX_BYTES: u64 = 4 << 20;
/// Delay after each write.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize, Serialize)]
struct StoredDepartures {
    /// The reference time for the ages of the departures.
    written: SystemTime,
    departures: Vec<Departure>,
}

/// The path of the departures file, given the path of the node's key file.
pub(super) fn departures_path(key: &Path) -> PathBuf {
    key.with_added_extension("departures")
}

/// Returns the departures with their ages as of `now`, or an empty list if the file cannot be read.
pub(super) fn read_departures(path: &Path, now: SystemTime) -> Vec<Departure> {
    let mut bytes = Vec::new();
    let stored =
        match File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
            Err(error) => Err(error.to_string()),
            Ok(_) => decode_departures(&bytes),
        };
    match stored {
        Ok(StoredDepartures { written, mut departures }) => {
            let elapsed = now.duration_since(written).unwrap_or_default();
            departures
                .iter_mut()
                .for_each(|departure| departure.ago = departure.ago.saturating_add(elapsed));
            departures
        }
        Err(reason) => {
            let path = path.display();
            tracing::warn!(
                target: "nebula::diagnostics::recorder",
                %path,
                reason,
                "cannot read the departures file; starting with an empty list"
            );
            Vec::new()
        }
    }
}

fn decode_departures(bytes: &[u8]) -> Result<StoredDepartures, String> {
    let content = bytes.strip_prefix(MAGIC).ok_or("unknown file format")?;
    codec::decode(content, Format::Cbor).map_err(|error| error.to_string())
}

fn write_departures(path: &Path, stored: &StoredDepartures) -> io::Result<()> {
    if stored.departures.is_empty() {
        return fs::remove_file(path);
    }
    let content = codec::encode(stored, Format::Cbor).map_err(io::Error::other)?;
    macula::disk::replace(path, &[MAGIC, &content].concat())
}

/// Writes the file after each change, until the sender of `changes` is dropped.
pub(super) async fn persist_departures(
    path: PathBuf,
    live: Arc<LiveCluster>,
    mesh: Mesh,
    mut changes: watch::Receiver<u64>,
) {
    while changes.changed().await.is_ok() {
        let stored =
            StoredDepartures { written: SystemTime::now(), departures: live.all_departures() };
        let destination = path.clone();
        match spawn_blocking(move || write_departures(&destination, &stored)).await {
            // Not found: there is nothing to remove, or the whole directory was deleted.
            Ok(Err(error)) if error.kind() != io::ErrorKind::NotFound && !mesh.is_draining() => {
                let subject = path.display().to_string();
                mesh.note_incident(IncidentKind::Storage, &subject, &error.to_string());
                changes.mark_changed();
            }
            _ => {}
        }
        sleep(MIN_WRITE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use macula::directory::standing::service_hash;

    use super::*;

    const SAMPLE: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/samples/formats/departures-1");

    fn written() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_000_000)
    }

    #[test]
    fn file_of_format_1_is_read_with_the_time_that_has_passed() {
        let [lost] = &read_departures(Path::new(SAMPLE), written() + Duration::from_secs(60))[..]
        else {
            panic!("expected exactly one departure");
        };
        assert_eq!((&*lost.name, &*lost.machine, lost.ago.as_secs()), ("db-3", "b", 65));
        assert_eq!(lost.addr, Some(([10, 77, 0, 12], 9443).into()));
        assert!(lost.services == ["Orders"] && lost.was_voter && lost.is_missed());
    }

    #[test]
    fn stored_membership_keeps_a_withdrawn_service_and_omits_a_replaced_one() {
        let sample = Path::new(SAMPLE).with_file_name("departures-1-membership");
        let [lost] = &read_departures(&sample, written())[..] else {
            panic!("expected exactly one departure");
        };
        assert!(lost.all_services().eq(["Orders", "Stock"].map(service_hash)));
        assert!(lost.rosters().eq([service_hash("Stock")]));
        assert!(!lost.may_still_run(), "the departure has expired");
    }

    #[test]
    fn stored_membership_keeps_the_count_and_the_group() {
        let sample = Path::new(SAMPLE).with_file_name("departures-1-declarations");
        let departures = read_departures(&sample, written());
        assert_eq!(departures[0].declaration(service_hash("Stock")), (3, Some("db")));
    }

    #[test]
    fn truncated_or_foreign_file_counts_as_empty() {
        let (dir, sample) = (tempfile::tempdir().unwrap(), fs::read(SAMPLE).unwrap());
        let path = dir.path().join("key.departures");
        for content in (0..sample.len()).map(|end| &sample[..end]).chain([&b"nebgone2\xa0"[..]]) {
            fs::write(&path, content).unwrap();
            assert_eq!(read_departures(&path, written()), []);
        }
    }
}
