use std::assert_matches;

use super::*;
use crate::call::error::attempt::tests::attempt;

const ZERO: SignatureKey = SignatureKey::from_bytes([0; 8]);

fn all_variants(log: &AttemptLog) -> Vec<CallError<String>> {
    let log = || log.clone();
    vec![
        CallError::App("read only".to_owned()),
        CallError::NoProvider(CandidateReport::new("Users", "find")),
        CallError::Deadline(log()),
        CallError::Cancelled(log()),
        CallError::Disconnected(log()),
        CallError::Overloaded { retry_after: Duration::from_millis(50), log: log() },
        CallError::Incompatible { ours: ZERO, theirs: ZERO, log: log() },
        CallError::Denied(log()),
        CallError::TooLarge { limit: 1024, log: log() },
        CallError::Panicked { message: "index out of bounds".into(), log: log() },
        CallError::Protocol(log()),
    ]
}

fn log(attempts: &[Executed]) -> AttemptLog {
    attempts.iter().fold(AttemptLog::default(), |mut log, executed| {
        log.push(attempt("db@h1", *executed));
        log
    })
}

#[test]
fn call_error_takes_at_most_32_bytes_when_the_method_error_is_small() {
    assert_eq!(size_of::<CallError>(), 32);
    assert!(size_of::<CallError<String>>() <= 32);
    assert!(size_of::<CallError<[u64; 3]>>() <= 64);
}

#[test]
fn call_error_derives_executed_from_its_kind_and_attempts() {
    use Executed::{No, Unknown, Yes};
    let table: [(&[Executed], Executed); 5] = [
        (&[], No),
        (&[No, No], No),
        (&[Unknown, No], Unknown),
        (&[No, Unknown], Unknown),
        (&[Yes, No], Yes),
    ];
    for (attempts, from_log) in table {
        for error in all_variants(&log(attempts)) {
            let expected = match error {
                CallError::App(_) | CallError::Panicked { .. } => Yes,
                CallError::NoProvider(_) => No,
                _ => from_log,
            };
            assert_eq!(error.executed(), expected, "{error:?} after {attempts:?}");
        }
    }
}

#[test]
fn rejections_alone_prove_that_nothing_ran() {
    for error in all_variants(&log(&[Executed::No])) {
        if matches!(
            error,
            CallError::Overloaded { .. } | CallError::Incompatible { .. } | CallError::Denied(_)
        ) {
            assert_eq!(error.executed(), Executed::No, "{error}");
        }
    }
}

#[test]
fn call_error_returns_the_attempts_of_its_log() {
    for error in all_variants(&log(&[Executed::No, Executed::Unknown])) {
        let bare = matches!(error, CallError::App(_) | CallError::NoProvider(_));
        assert_eq!(error.attempts().len(), if bare { 0 } else { 2 }, "{error}");
        assert_eq!(error.log().map(AttemptLog::attempts).unwrap_or_default(), error.attempts());
    }
}

#[test]
fn call_error_conversions_keep_the_text() {
    for error in all_variants(&log(&[Executed::No])) {
        let text = format!("{error:#}");

        match error.split() {
            Ok(app) => assert_eq!(app, "read only"),
            Err(rest) => assert_eq!(format!("{:#}", rest.widen::<String>()), text),
        }
    }
}

#[test]
fn into_app_keeps_the_method_error_and_converts_call_failures() {
    #[derive(Debug, PartialEq)]
    enum Put {
        ReadOnly,
        Call(CallError),
    }
    impl From<CallError> for Put {
        fn from(error: CallError) -> Self {
            Self::Call(error)
        }
    }
    assert_eq!(CallError::App(Put::ReadOnly).into_app(), Put::ReadOnly);
    let lost: CallError<Put> = CallError::Disconnected(AttemptLog::default());
    assert_eq!(lost.into_app(), Put::Call(CallError::Disconnected(AttemptLog::default())));
    let none: CallError<Put> = NoTarget(CandidateReport::new("S", "m")).into();
    assert_eq!(none.into_app(), Put::Call(CallError::NoProvider(CandidateReport::new("S", "m"))));
}

#[test]
fn call_error_shows_one_sentence_then_the_attempts() {
    for error in all_variants(&log(&[Executed::Unknown])) {
        let (short, long) = (error.to_string(), format!("{error:#}"));
        assert!(!short.contains('\n') && !short.is_empty(), "{short}");
        assert!(long.starts_with(&short), "{long}");
        assert_eq!(long.lines().count(), 1 + error.attempts().len(), "{long}");
    }
}

#[test]
fn call_error_sentences_name_the_cause_and_the_remedy() {
    let table = [
        (
            CallError::Deadline(log(&[Executed::Unknown])),
            "timed out waiting for a reply from db@h1, and the method may have run; allow more \
             time with `.timeout(..)`; retrying is safe only if the method is idempotent",
        ),
        (
            CallError::Deadline(AttemptLog::default()),
            "the call timed out before it was sent, so the method did not run; allow more time \
             with `.timeout(..)`",
        ),
        (
            CallError::Disconnected(log(&[Executed::No])),
            "the connection to db@h1 failed, and the method did not run; retrying is safe",
        ),
        (
            CallError::TooLarge { limit: 1024, log: log(&[Executed::Yes]) },
            "the reply is larger than the limit of 1024 bytes, and the method ran; split the \
             data, or raise the limit on both sides",
        ),
        (
            CallError::TooLarge { limit: 1024, log: log(&[Executed::No]) },
            "the arguments are larger than the limit of 1024 bytes, and the method did not run; \
             split the data, or raise the limit on both sides",
        ),
    ];
    for (error, sentence) in table {
        let error: CallError = error;
        assert_eq!(error.to_string(), sentence);
    }
}

/// The error says whether the request or the response was too large, even if an earlier attempt may
/// have run.
#[test]
fn too_large_error_names_arguments_or_reply_by_the_last_attempt() {
    let sentence = |earlier, outcome, executed| {
        let mut log = log(&[earlier]);
        log.push(Attempt { outcome, executed, ..attempt("db@h1", executed) });
        CallError::<String>::TooLarge { limit: 9, log }.to_string()
    };
    let reply = sentence(Executed::No, Outcome::ReplyTooLarge, Executed::Unknown);
    assert!(
        reply.starts_with("the reply is larger than the limit of 9 bytes, and the method may"),
        "{reply}"
    );
    let request = sentence(Executed::Yes, Outcome::RequestTooLarge, Executed::No);
    assert!(request.starts_with("the arguments are larger than the limit of 9 bytes"), "{request}");
}

#[test]
fn call_error_converts_into_a_boxed_error() {
    fn method() -> Result<(), CallError<String>> {
        Err(CallError::App("read only".to_owned()))
    }
    fn caller() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(method()?)
    }
    assert_eq!(caller().unwrap_err().to_string(), "read only");
}

#[test]
fn call_error_text_contains_no_control_characters_from_other_nodes() {
    let evil = "\u{1b}[2Jdb\r\nroot\u{202e}";
    let failed = |outcome: Outcome| {
        let mut attempt = attempt(evil, Executed::Unknown);
        attempt.outcome = outcome;
        AttemptLog::from(attempt)
    };
    let log = || failed(Outcome::Reset(evil.into()));
    let mut all = all_variants(&log());
    all.extend([
        CallError::Panicked { message: evil.into(), log: log() },
        CallError::NoProvider(
            CandidateReport::new("Users", "find").node(evil, evil).tried_address(evil, evil),
        ),
        CallError::NoProvider(CandidateReport::new("Users", "find").with_attempts(&log())),
        CallError::Disconnected(failed(Outcome::Unreachable(evil.into()))),
        CallError::Protocol(failed(Outcome::Unreadable(evil.into()))),
        CallError::Protocol(failed(Outcome::Unwritable(evil.into()))),
        CallError::Protocol(failed(Outcome::Untaken(evil.into()))),
        CallError::Protocol(failed(Outcome::ReplyUnwritable(evil.into()))),
        CallError::Protocol(failed(Outcome::Malformed(evil.into()))),
    ]);
    for error in all {
        for shown in [format!("{error}"), format!("{error:#}")] {
            let hidden = |c| c != '\n' && nebula_util::text::is_hidden(c);
            assert!(!shown.contains(hidden) && !shown.contains("\nroot"), "{shown:?}");
        }
        assert!(!format!("{error}").contains('\n'), "{error}");
    }
}

#[test]
fn serialized_call_error_keeps_variant_message_and_executed() {
    use nebula_codec::Format;
    use nebula_codec::wire::{decode, encode};

    let denied = Outcome::Denied(Some(Status::forbidden("no")));
    let denied = AttemptLog::from(Attempt::unsent(None, Duration::ZERO, denied));
    let logs = [Executed::No, Executed::Unknown, Executed::Yes].map(|executed| log(&[executed]));
    let errors = logs.iter().chain([&denied]).flat_map(all_variants);
    for error in errors.filter_map(|error| error.split().err()) {
        for format in [Format::Postcard, Format::Cbor] {
            let mut bytes = Vec::new();
            encode(&error, format, &mut bytes).unwrap();
            let read: CallError = decode(&bytes, format).unwrap();
            assert_eq!(std::mem::discriminant(&read), std::mem::discriminant(&error));
            assert_eq!((read.to_string(), read.executed()), (error.to_string(), error.executed()));
            assert_eq!(read.denial(), error.denial());
            let mut again = Vec::new();
            encode(&read, format, &mut again).unwrap();
            assert_eq!(again, bytes);
        }
    }
    assert!(nebula_codec::shape::shape_of::<CallError>().is_ok());
}

#[test]
fn call_error_of_a_later_release_is_read_as_protocol() {
    use nebula_codec::Format;
    use nebula_codec::wire::decode;

    let read: CallError = decode(b"\x03new\x03a\nb\x01\x01\0\0\0\0\0", Format::Postcard).unwrap();
    assert_matches!(read, CallError::Protocol(_));
    assert_eq!((read.to_string().as_str(), read.executed()), ("a\\nb", Executed::Yes));
}
