use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Wake;

use super::*;

#[tokio::test]
async fn full_lane_makes_callers_wait_until_it_is_closed() {
    let lane = Arc::new(LaneSender::with_initial_bytes(Vec::new()));
    assert_eq!(lane.ready().await, Ok(()));
    let body = vec![0; limits::LANE_HIGH_WATER].into();
    lane.push(&Message::Record(body)).unwrap();
    let waiting = tokio::spawn({
        let lane = lane.clone();
        async move { lane.ready().await }
    });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    lane.close();
    assert_eq!(waiting.await.unwrap(), Err(LaneClosed));
    assert_eq!(lane.push(&Message::Goodbye), Err(LaneClosed));
}

#[test]
fn push_wakes_the_writer_only_while_it_waits() {
    #[derive(Default)]
    struct WakeCounter(AtomicUsize);
    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let (lane, woken) = (LaneSender::with_initial_bytes(Vec::new()), Arc::<WakeCounter>::default());
    let (waker, mut batch) = (woken.clone().into(), Vec::new());
    let mut poll = || lane.poll_filled(&mut batch, &Context::from_waker(&waker));
    assert!(poll().is_pending());
    lane.push(&Message::Goodbye).unwrap();
    lane.push(&Message::Goodbye).unwrap();
    assert_eq!((woken.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(true)));
    lane.take(&mut Vec::new());
    assert!(poll().is_pending());
    lane.clear_writer_waker();
    lane.push(&Message::Goodbye).unwrap();
    assert_eq!((woken.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(true)));
    lane.take(&mut Vec::new());
    assert!(poll().is_pending());
    lane.close();
    assert_eq!((woken.0.load(Ordering::Relaxed), poll()), (2, Poll::Ready(false)));
}

#[test]
fn full_lane_has_capacity_again_when_its_batch_is_taken() {
    let lane = LaneSender::with_initial_bytes(Vec::new());
    assert!(lane.has_capacity());
    lane.push(&Message::Record(vec![0; limits::LANE_HIGH_WATER].into())).unwrap();
    assert!(!lane.has_capacity());
    lane.take(&mut Vec::new());
    assert!(lane.has_capacity());
    lane.close();
    assert!(!lane.has_capacity());
}

#[test]
fn lane_frees_capacity_that_it_does_not_need() {
    let lane = LaneSender::with_initial_bytes(Vec::new());
    let allocation = || {
        let buffer = lane.buffer.lock();
        (buffer.bytes.capacity(), buffer.spare.capacity())
    };
    *lane.buffer.lock() = LaneBuffer {
        bytes: Vec::with_capacity(64 << 10),
        spare: Vec::with_capacity(MIN_CAPACITY / 2),
        longest_batch: 20 << 10,
        ..LaneBuffer::default()
    };
    lane.trim();
    assert!(allocation().0 >= 64 << 10, "capacity used since the last trim is kept");
    lane.trim();
    assert!(allocation().0 + allocation().1 <= 2 * MIN_CAPACITY);
    lane.push(&Message::Record(vec![0; 4 << 10].into())).unwrap();
    lane.trim();
    assert!(allocation().0 >= 4 << 10, "queued bytes are kept");
}

#[test]
fn lane_is_closed_at_its_capacity_when_the_peer_does_not_read() {
    let lane = LaneSender::with_initial_bytes(Vec::new());
    let message = Message::Record(vec![0; limits::LANE_CAPACITY / 4].into());
    let pushed = (0..5).take_while(|_| lane.push(&message).is_ok()).count();
    assert_eq!(pushed, 3);
    assert_eq!(lane.push(&Message::Goodbye), Err(LaneClosed));
}
