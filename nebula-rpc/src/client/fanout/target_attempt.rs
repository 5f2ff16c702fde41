//! The deadlines of the attempts of a multicast call.

use macula::rpc::{CallControl, DeadlineExtension};
use tokio::time::Instant;

/// The deadline of one attempt.
#[derive(Debug)]
pub(crate) enum AttemptDeadline {
    /// The deadline of a handler in this process.
    Local(CallControl),
    /// The deadline of a request to another node.
    Remote(Instant, DeadlineExtension),
}

impl AttemptDeadline {
    fn at(&self) -> Instant {
        match self {
            Self::Local(control) => control.deadline(),
            Self::Remote(initial, extension) => *initial + extension.by(),
        }
    }

    /// Whether the deadline has passed. After that, no handler can extend it.
    fn is_expired(&self, now: Instant) -> bool {
        match self {
            Self::Local(control) => control.expire(),
            Self::Remote(..) => self.at() <= now,
        }
    }
}

/// The deadlines of the attempts that are still open, by the index of their target.
#[derive(Debug, Default)]
pub(crate) struct InFlightDeadlines {
    by_target: Vec<Option<AttemptDeadline>>,
    in_flight: usize,
    /// A lower bound of the deadlines, so that a reply costs no pass over all attempts.
    earliest: Option<Instant>,
}

impl InFlightDeadlines {
    /// The time before which no attempt expires; `None` when no attempt is open.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.earliest.filter(|_| self.in_flight > 0)
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight
    }

    pub(crate) fn is_in_flight(&self, index: usize) -> bool {
        matches!(self.by_target.get(index), Some(Some(_)))
    }

    /// Adds the deadline of a target's only attempt.
    pub(crate) fn insert(&mut self, index: usize, deadline: AttemptDeadline) {
        self.earliest = self.next().into_iter().chain([deadline.at()]).min();
        self.by_target.resize_with(self.by_target.len().max(index + 1), || None);
        self.by_target[index] = Some(deadline);
        self.in_flight += 1;
    }

    /// Removes the deadline of a finished attempt. Returns whether the attempt was open.
    pub(crate) fn close(&mut self, index: usize) -> bool {
        let was_in_flight = self.by_target.get_mut(index).and_then(Option::take).is_some();
        self.in_flight -= usize::from(was_in_flight);
        was_in_flight
    }

    /// Removes and returns the attempts whose deadlines have passed.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<usize> {
        if self.next().is_none_or(|next| now < next) {
            return Vec::new();
        }
        let expired = self.by_target.iter_mut().enumerate().filter_map(|(index, deadline)| {
            deadline.take_if(|deadline| deadline.is_expired(now)).map(|_| index)
        });
        let expired = Vec::from_iter(expired);
        self.in_flight -= expired.len();
        self.earliest = self.by_target.iter().flatten().map(AttemptDeadline::at).min();
        expired
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use macula::rpc::DeadlineBudget;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn next_deadline_is_the_earliest_of_the_open_attempts() {
        let start = Instant::now();
        let control = CallControl::new(DeadlineBudget::new(start + 100 * MS, 900 * MS, 9));
        let remote = |ms| AttemptDeadline::Remote(start + ms * MS, DeadlineExtension::default());
        let mut deadlines = InFlightDeadlines::default();
        let all = [AttemptDeadline::Local(control.clone()), remote(100), remote(100), remote(300)];
        all.into_iter().enumerate().for_each(|(index, it)| deadlines.insert(index, it));
        assert_eq!(deadlines.next(), Some(start + 100 * MS));
        control.extend(100 * MS).unwrap();
        deadlines.close(2);
        deadlines.close(9);
        tokio::time::sleep(100 * MS).await;
        assert_eq!(deadlines.take_expired(Instant::now()), [1]);
        assert!(deadlines.take_expired(Instant::now()).is_empty());
        assert_eq!(deadlines.next(), Some(start + 200 * MS));
        tokio::time::sleep(200 * MS).await;
        assert_eq!(deadlines.take_expired(Instant::now()), [0, 3]);
        assert_eq!(deadlines.next(), None);
        assert!(control.extend(MS).is_err(), "an expired deadline must not be extended");
    }
}
