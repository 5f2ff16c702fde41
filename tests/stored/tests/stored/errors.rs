//! Errors that a program has serialized.

use std::assert_matches;
use std::error::Error as _;
use std::{fs, io};

use nebula::RemoteError;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use stored::{read, sample};

#[derive(Deserialize, Serialize)]
struct Errors {
    remote: RemoteError,
    #[serde(with = "nebula::remote_error")]
    io: io::Error,
    no_provider: CallError,
    denied: CallError,
}

#[test]
fn errors_keep_their_kinds_and_causes() {
    let decode = |name, format| -> Errors {
        codec::decode(&fs::read(sample("0.1.1", name)).unwrap(), format).unwrap()
    };
    for errors in [
        decode("errors.cbor", Format::Cbor),
        decode("errors.postcard", Format::Postcard),
        serde_json::from_str(&read("0.1.1", "errors.json")).unwrap(),
    ] {
        assert_eq!(errors.remote.to_string(), "cannot open");
        assert_eq!(errors.remote.source().unwrap().to_string(), "no file");
        assert_eq!(errors.io.kind(), io::ErrorKind::TimedOut);
        assert_matches!(errors.no_provider, CallError::NoProvider(_));
        assert_matches!(errors.denied, CallError::Denied(_));
        assert_eq!(errors.denied.executed(), Executed::No);
        assert_eq!(errors.denied.denial(), Some(&Status::unauthorized("Log in first")));
    }
}
