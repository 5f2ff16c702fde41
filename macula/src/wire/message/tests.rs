use proptest::prelude::*;

use super::*;
use crate::wire::headers::tests::headers;

fn micros() -> impl Strategy<Value = Duration> {
    any::<u64>().prop_map(Duration::from_micros)
}

fn body() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..100).prop_map(Bytes::from)
}

fn status() -> impl Strategy<Value = ReplyStatus> {
    prop_oneof![
        micros().prop_map(|retry_after| ReplyStatus::Overloaded { retry_after }),
        any::<[u8; 8]>().prop_map(|theirs| ReplyStatus::Incompatible { theirs }),
        any::<u64>().prop_map(|limit| ReplyStatus::RequestTooLarge { limit }),
        any::<u64>().prop_map(|limit| ReplyStatus::ReplyTooLarge { limit }),
        prop::sample::select(vec![
            ReplyStatus::Done,
            ReplyStatus::UnknownMethod,
            ReplyStatus::Draining,
            ReplyStatus::Expired,
            ReplyStatus::Denied,
            ReplyStatus::Malformed,
            ReplyStatus::Panicked,
            ReplyStatus::Aborted,
            ReplyStatus::Overran,
            ReplyStatus::InputUnreadable,
            ReplyStatus::Idle,
            ReplyStatus::OutcomeUnknown,
            ReplyStatus::TimedOut,
            ReplyStatus::ReplyUnwritable,
            ReplyStatus::Replaced,
            ReplyStatus::CallerDeclaredDead,
        ]),
    ]
}

fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        (any::<(u64, u64, [u8; 8], u32)>(), micros(), micros(), headers(), body()).prop_map(
            |((id, method, key, extensions), remaining, extension_budget, headers, body)| {
                Message::Request {
                    id,
                    method,
                    key,
                    remaining,
                    extension_budget,
                    extensions,
                    headers,
                    body,
                }
            }
        ),
        (any::<u64>(), any::<u16>(), status(), headers(), body()).prop_map(
            |(id, load, status, headers, body)| Message::Reply { id, load, status, headers, body }
        ),
        any::<u64>().prop_map(|id| Message::Cancel { id }),
        (any::<u64>(), micros()).prop_map(|(id, by)| Message::Extend { id, by }),
        any::<u64>().prop_map(Message::Ping),
        any::<u64>().prop_map(Message::Pong),
        body().prop_map(Message::Record),
        any::<u64>().prop_map(Message::Summary),
        body().prop_map(Message::Digest),
        prop::collection::vec(any::<[u8; 32]>().prop_map(NodeId::from_bytes), 0..5)
            .prop_map(Message::Pull),
        body().prop_map(Message::Members),
        Just(Message::GetMembers),
        body().prop_map(Message::LoadReports),
        body().prop_map(Message::Labels),
        Just(Message::Goodbye),
        Just(Message::Done),
        (any::<(u64, bool)>(), headers(), body()).prop_map(
            |((call, is_aborted), headers, items)| {
                let state =
                    if is_aborted { StreamReplyState::Aborted } else { StreamReplyState::Open };
                Message::StreamReply { call, state, headers, items }
            }
        ),
        any::<(u64, bool)>()
            .prop_map(|(call, is_input)| Message::Items(ItemStreamId { call, is_input })),
        any::<(u64, bool, u64)>().prop_map(|(call, is_input, bytes)| {
            Message::Credit { id: ItemStreamId { call, is_input }, bytes }
        }),
        any::<u32>().prop_map(Message::ItemLimit),
        any::<(u64, bool)>().prop_map(|(id, is_stalled)| Message::Stalled { id, is_stalled }),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip(message in message()) {
        let mut out = Vec::new();
        message.encode(&mut out);
        prop_assert_eq!(Message::decode(out.clone().into()), Ok(message.clone()));
        let (head, body) = message.split();
        prop_assert_eq!([&head[..], &body[..]].concat(), &out[..]);
    }

    #[test]
    fn truncated_message_is_an_error_or_another_message_but_never_panics(
        message in message(), keep in 0.0..1.0,
    ) {
        let mut out = Vec::new();
        message.encode(&mut out);
        out.truncate((out.len() as f64 * keep) as usize);
        if let Ok(shorter) = Message::decode(out.into()) {
            prop_assert_ne!(shorter, message);
        }
    }

    #[test]
    fn decoding_messages_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Message::decode(Bytes::from(bytes));
    }
}

#[test]
fn empty_headers_take_no_bytes_and_invalid_headers_are_rejected() {
    let reply = |headers, body: &'static [u8]| Message::Reply {
        id: 5,
        load: 2,
        status: ReplyStatus::Done,
        headers,
        body: Bytes::from_static(body),
    };
    let encoded = |message: &Message| {
        let mut out = Vec::new();
        message.encode(&mut out);
        out
    };
    assert_eq!(encoded(&reply(Headers::new(), b"it")), [2, 5, 2, 0, 0, b'i', b't']);
    let mut headers = Headers::new();
    headers.insert("k", "v").unwrap();
    let whole = [15, 5, 2, 0, 0, 5, 1, 1, 0, b'k', b'v', b'i', b't'];
    assert_eq!(encoded(&reply(headers, b"it")), whole);

    let refused = |bytes: &[u8], error| {
        assert_eq!(Message::decode(Bytes::copy_from_slice(bytes)), Err(error), "{bytes:?}");
    };
    // An empty header block where the kind requires headers, then lengths that exceed the input.
    refused(&[15, 5, 2, 0, 0, 0, b'i', b't'], WireError::BadField);
    refused(&[15, 5, 2, 0, 0, 8, 1, 1, 0, b'k', b'v', b'i', b't'], WireError::Truncated);
    let endless = [&[15, 5, 2, 0, 0][..], &[0xff; 9], &[1]].concat();
    refused(&endless, WireError::Truncated);
    refused(&[15, 5, 2, 0, 0, 5, 1, 1, 0, b'K', b'v', b'i', b't'], WireError::BadField);
    refused(&[15, 5, 2, 0, 0, 4, 1, 1, 0, b'k', b'v', b'i', b't'], WireError::BadField);
    assert_eq!(Message::peek_call_id(&whole), Some(Err(5)));
    assert_eq!(Message::peek_call_id(&[14, 6]), Some(Ok(6)));
}

#[test]
fn reply_with_an_unknown_status_is_an_unknown_outcome_whatever_follows() {
    for frame in [&[2, 5, 2, 0, 99][..], &[15, 5, 2, 0, 99, 0xff, 0xff]] {
        let (status, headers) = (ReplyStatus::OutcomeUnknown, Headers::new());
        let body = "the node replied with the unknown status 99".into();
        let expected = Message::Reply { id: 5, load: 2, status, headers, body };
        assert_eq!(Message::decode(Bytes::copy_from_slice(frame)), Ok(expected));
    }
}

/// The sample of protocol version 7. These bytes must never change.
#[test]
fn item_limit_keeps_its_encoding() {
    let sample = Bytes::from_static(&[33, 0, 0x50, 0, 1]);
    assert_eq!(Message::decode(sample), Ok(Message::ItemLimit(0x0100_5000)));
}

/// The sample of protocol version 8. These bytes must never change.
#[test]
fn stalled_keeps_its_encoding() {
    let sample = Bytes::from_static(&[34, 6, 1]);
    assert_eq!(Message::decode(sample), Ok(Message::Stalled { id: 6, is_stalled: true }));
}
