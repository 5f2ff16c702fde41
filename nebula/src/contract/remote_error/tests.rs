use std::io::ErrorKind;

use nebula_codec::Format;
use nebula_codec::shape::shape_of;
use nebula_codec::wire::{decode, encode};

use super::*;

#[derive(Debug, thiserror::Error)]
#[error("cannot save")]
struct SaveError(#[source] io::Error);

fn full_disk() -> RemoteError {
    RemoteError::new(SaveError(io::Error::new(ErrorKind::StorageFull, "disk full")))
}

#[test]
fn wire_format_is_stable() {
    const POSTCARD: &[u8] = b"\x0bcannot save\0\0\x01\x09disk full\x01\x0bStorageFull";
    let mut bytes = Vec::new();
    encode(&full_disk(), Format::Postcard, &mut bytes).unwrap();
    assert_eq!(bytes, POSTCARD);
    let read: RemoteError = decode(POSTCARD, Format::Postcard).unwrap();
    assert_eq!(format!("{read:?}"), format!("{:?}", full_disk()));
    assert!(shape_of::<RemoteError>().is_ok(), "a known shape avoids sending field names");
}

#[test]
fn forwarding_keeps_the_chain_and_the_io_kinds() {
    let boxed: Box<dyn Error + Send + Sync> = full_disk().into();
    for forwarded in [
        RemoteError::new(boxed),
        RemoteError::new(crate::contract::error::Error::from(full_disk())),
    ] {
        assert_eq!(format!("{forwarded:#}"), "cannot save: disk full");
        let kinds: Vec<_> = forwarded.causes().map(RemoteError::io_kind).collect();
        assert_eq!(kinds, [Some(ErrorKind::StorageFull)]);
    }
}

#[test]
fn cyclic_chain_of_sources_is_truncated() {
    #[derive(Debug)]
    struct Cycle;
    impl fmt::Display for Cycle {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("again")
        }
    }
    impl Error for Cycle {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(self)
        }
    }
    assert_eq!(RemoteError::new(Cycle).causes().count(), MAX_CAUSES);
}

#[test]
fn long_chain_from_a_peer_is_truncated() {
    let causes = vec![(String::new(), Some("OfALaterRust".to_owned())); 100_000];
    let mut bytes = Vec::new();
    let sent = (String::new(), None::<String>, None::<Status>, causes);
    encode(&sent, Format::Postcard, &mut bytes).unwrap();
    let read: RemoteError = decode(&bytes, Format::Postcard).unwrap();
    let kinds: Vec<_> = read.causes().map(RemoteError::io_kind).collect();
    assert_eq!(kinds, [Some(ErrorKind::Other); MAX_CAUSES]);
}
