use super::*;

fn unsigned(name: usize, issued_until: u64) -> Entry {
    let issued_until = system_time(issued_until);
    Entry {
        revocation: Revocation {
            name: name.to_string(),
            issued_until,
            signer: String::new(),
            authority: String::new(),
        },
        bytes: Bytes::new(),
        statement_id: EntryId::default(),
        encoding_id: EntryId::default(),
        is_own: false,
        mapped_signer: None,
    }
}

#[test]
fn full_set_accepts_only_known_names() {
    let mut set = RevocationSet::default();
    assert!((0..MAX_REVOCATIONS).all(|name| set.insert(unsigned(name, 1)) == Ok(true)));
    assert_eq!(set.insert(unsigned(MAX_REVOCATIONS, 1)), Err(RevokeError::Full));
    assert_eq!(set.insert(unsigned(0, 2)), Ok(true));
}

fn signed_under(authority: &str, issued_until: u64) -> Entry {
    let mut entry = unsigned(0, issued_until);
    entry.revocation.authority = authority.to_owned();
    entry
}

#[test]
fn latest_superseded_entry_returns_when_the_other_ca_is_removed() {
    let entries = [("old", 9), ("new", 5), ("new", 3), ("old", 7)];
    for first in 0..entries.len() {
        let mut set = RevocationSet::default();
        for (authority, time) in entries.iter().cycle().skip(first).take(entries.len()) {
            set.insert(signed_under(authority, *time)).unwrap();
        }
        assert!(set.to_store().len() >= 2 && set.encoded().len() == 1);
        assert_eq!(set.set_authorities(&["new".into()]), [signed_under("old", 9).revocation]);
        assert!(set.iter().eq([&signed_under("new", 5).revocation]), "from {first}: {set:?}");
    }
}

#[test]
fn entry_that_its_own_ca_has_superseded_is_not_kept() {
    let mut set = RevocationSet::default();
    assert_eq!(
        [3, 5, 4].map(|time| set.insert(signed_under("ca", time))),
        [true, true, false].map(Ok)
    );
    assert_eq!(set.to_store().len(), 1);
}

#[test]
fn private_entries_are_bounded_and_the_latest_wins() {
    let mut set = RevocationSet::default();
    assert!((0..MAX_REVOCATIONS).all(|name| set.insert_private(unsigned(name, 1)).is_ok()));
    assert_eq!(set.insert_private(unsigned(MAX_REVOCATIONS, 1)), Err(RevokeError::Full));
    assert!([3, 2].iter().all(|time| set.insert_private(unsigned(0, *time)).is_ok()));
    let time = set.private.get("0").map(|it| it.revocation.issued_until);
    assert_eq!(time, Some(system_time(3)));
}
