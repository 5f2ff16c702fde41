//! Compaction, and recovery after crashes and corruption.

use std::{assert_matches, fs};

use super::format::{HEADER_BYTES, MAGIC, encode_record, recover};
use super::*;
use crate::tests::forgetful_disk::SimulatedDisk;

fn changes(number: u64) -> Vec<Change> {
    match number % 5 {
        4 => vec![Change::Truncate(number - 1), Change::Purge(number / 2)],
        _ => vec![
            Change::Entry(number, vec![7; number as usize]),
            Change::Value("vote".into(), vec![number as u8]),
        ],
    }
}

fn open(disk: &SimulatedDisk) -> Journal<SimulatedDisk> {
    Journal::read(disk.clone(), &disk.after_crash(usize::MAX)).unwrap()
}

/// The file and its content after `writes` acknowledged writes.
fn written(writes: u64) -> (Vec<u8>, JournalContent) {
    let disk = SimulatedDisk::default();
    let mut journal = open(&disk);
    (0..writes).for_each(|number| journal.write(changes(number)).unwrap());
    (disk.after_crash(usize::MAX), journal.content)
}

/// A fresh and a grown log, and logs that were just compacted by a restart and by a write.
fn logs() -> [(&'static str, Vec<u8>); 5] {
    let disk = SimulatedDisk::with(&written(20).0);
    let mut journal = open(&disk);
    let restarted = disk.after_crash(usize::MAX);
    journal.write(vec![Change::Entry(99, vec![1; MIN_COMPACTION_BYTES - 1000])]).unwrap();
    journal.write(vec![Change::Entry(99, vec![2; 1000])]).unwrap();
    let compacted = disk.after_crash(usize::MAX);
    assert!(compacted.len() < 2000, "not compacted");
    [
        ("empty", written(0).0),
        ("fresh", written(1).0),
        ("grown", written(20).0),
        ("restarted", restarted),
        ("compacted", compacted),
    ]
}

/// The file as a release with format 1 would have written it.
fn without_header(file: &[u8]) -> Vec<u8> {
    [MAGIC, &file[HEADER_BYTES..]].concat()
}

fn assert_each_flip_is_detected(name: &str, file: &[u8]) {
    assert!(recover(file).is_ok(), "{name}");
    for at in 0..file.len() {
        // The last mask sets the byte to zero.
        for mask in [0x01, 0x80, 0xff, file[at]].into_iter().filter(|mask| *mask != 0) {
            let mut damaged = file.to_vec();
            damaged[at] ^= mask;
            assert!(recover(&damaged).is_err(), "{name}: byte {at} ^ {mask:#x}");
        }
    }
}

#[test]
fn every_flipped_byte_is_detected() {
    for (name, file) in logs() {
        assert_each_flip_is_detected(name, &file);
    }
}

#[test]
fn every_flipped_byte_is_detected_in_format_1() {
    assert_each_flip_is_detected(
        "sample",
        include_bytes!("../../../../tests/stored/samples/formats/votes-1"),
    );
    for (name, file) in logs() {
        assert_each_flip_is_detected(name, &without_header(&file));
    }
}

#[test]
fn every_truncation_and_every_zeroed_tail_is_detected() {
    for (name, file) in logs() {
        for length in 0..file.len() {
            assert!(recover(&file[..length]).is_err(), "{name}: truncated to {length}");
            let mut zeroed = file.clone();
            zeroed[length..].fill(0);
            assert!(zeroed == file || recover(&zeroed).is_err(), "{name}: zeros from {length}");
        }
    }
}

#[test]
fn torn_write_is_dropped_in_both_formats() {
    let (file, content) = written(20);
    let record = encode_record(&[Change::Entry(30, vec![9; 1500])]).unwrap();
    for file in [without_header(&file), file] {
        let whole = [&file[..], &record].concat();
        for length in file.len()..whole.len() {
            assert_eq!(recover(&whole[..length]).as_ref(), Ok(&content), "torn at {length}");
        }
        // The file has its new size, but one sector did not reach the disk.
        for sector in file.len() / 512..whole.len().div_ceil(512) {
            let mut torn = whole.clone();
            torn[file.len().max(sector * 512)..whole.len().min((sector + 1) * 512)].fill(0);
            assert_eq!(recover(&torn).as_ref(), Ok(&content), "without sector {sector}");
        }
        assert_eq!(recover(&[&file[..], &[0xab; 100]].concat()).as_ref(), Ok(&content));
    }
}

/// After a power loss, the header may be one write behind.
#[test]
fn flipped_byte_is_detected_in_a_record_beyond_the_synced_length() {
    let disk = SimulatedDisk::default();
    let mut journal = open(&disk);
    (0..4).for_each(|number| journal.write(changes(number)).unwrap());
    assert_ne!(disk.after_crash(0), disk.after_crash(usize::MAX));
    assert_each_flip_is_detected("power loss", &disk.after_crash(0));
}

#[test]
fn corrupt_file_is_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("votes");
    let (file, _) = written(20);
    for damaged in [&file[..file.len() - 1], &file[1..], &[]] {
        fs::write(&path, damaged).unwrap();
        assert_matches!(Journal::open(&path), Err(OpenError::Corrupt(_)));
        assert_eq!(fs::read(&path).unwrap(), damaged);
    }
}

#[test]
fn file_on_disk_equals_the_simulated_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("votes");
    let mut journal = Journal::open(&path).unwrap();
    (0..20).for_each(|number| journal.write(changes(number)).unwrap());
    assert_eq!(fs::read(&path).unwrap(), written(20).0);
}

#[test]
fn journal_is_compacted_when_values_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("votes");
    let mut journal = Journal::open(&path).unwrap();
    for number in 0..100 {
        journal.write(vec![Change::Value("table".into(), vec![number; 100_000])]).unwrap();
    }
    assert!(fs::metadata(&path).unwrap().len() < 2_000_000);
    let content = journal.content().clone();
    drop(journal);
    assert_eq!(*Journal::open(&path).unwrap().content(), content);
}

#[test]
fn journal_stays_small_when_no_run_doubles_it() {
    let disk = SimulatedDisk::default();
    for run in 0..20 {
        open(&disk).write(vec![Change::Value("table".into(), vec![run; 100_000])]).unwrap();
        assert!(disk.after_crash(0).len() < 201_000, "run {run}");
    }
}

#[test]
fn acknowledged_writes_survive_loss_of_unsynced_data() {
    let disk = SimulatedDisk::default();
    let mut journal = open(&disk);
    for number in 0..200 {
        journal.write(changes(number)).unwrap();
        assert_eq!(recover(&disk.after_crash(0)).as_ref(), Ok(journal.content()));
    }
}

/// The disk may write the header before the record, unless a sync separates them.
#[test]
fn header_is_never_ahead_of_the_durable_records() {
    let disk = SimulatedDisk::default();
    let mut journal = open(&disk);
    journal.write(changes(0)).unwrap();
    let acknowledged = journal.content().clone();
    disk.fail_syncs();
    journal.write(changes(1)).unwrap_err();
    assert_eq!(recover(&disk.after_crash(1)), Ok(acknowledged));
}

#[test]
fn recovered_records_survive_loss_of_unsynced_data() {
    let disk = SimulatedDisk::default();
    let mut journal = open(&disk);
    for number in 0..50 {
        journal.write(changes(number)).unwrap();
        // The process is killed before it syncs the next record, and the machine loses power later.
        let record = encode_record(&changes(number + 1)).unwrap();
        disk.clone().append(&record[..record.len() - number as usize % 3]).unwrap();
        journal = open(&disk);
        assert_eq!(recover(&disk.after_crash(0)).as_ref(), Ok(journal.content()));
    }
}

/// The synced length in the header is only a lower bound.
#[test]
fn records_beyond_the_synced_length_are_recovered() {
    let (mut file, _) = written(20);
    for number in 20..25 {
        file.extend(encode_record(&changes(number)).unwrap());
    }
    assert_eq!(recover(&file), Ok(written(25).1));
}

#[test]
fn format_1_is_migrated_to_the_sample_of_format_2() {
    let old = include_bytes!("../../../../tests/stored/samples/formats/votes-1");
    let new = include_bytes!("../../../../tests/stored/samples/formats/votes-2");
    let disk = SimulatedDisk::with(old);
    assert_eq!(Ok(open(&disk).content), recover(new));
    assert_eq!(disk.after_crash(0), new);
}

#[test]
fn journal_cannot_be_opened_twice() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("votes");
    let _journal = Journal::open(&path).unwrap();
    assert_matches!(Journal::open(&path), Err(OpenError::Io(_)));
}
