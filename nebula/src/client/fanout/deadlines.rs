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
            Self::Remote(first, moved) => *first + moved.by(),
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
pub(crate) struct OpenDeadlines(pub(super) Vec<Option<AttemptDeadline>>);

impl OpenDeadlines {
    /// The earliest of the open deadlines; `None` when no attempt is open.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.0.iter().flatten().map(AttemptDeadline::at).min()
    }

    /// Removes the deadline of a finished attempt.
    pub(crate) fn close(&mut self, index: usize) {
        if let Some(deadline) = self.0.get_mut(index) {
            *deadline = None;
        }
    }

    /// Removes and returns the attempts whose deadlines have passed.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<usize> {
        let over = |deadline: &mut Option<AttemptDeadline>| {
            deadline.take_if(|deadline| deadline.is_expired(now)).is_some()
        };
        let attempts = self.0.iter_mut().enumerate();
        attempts.filter_map(|(index, deadline)| over(deadline).then_some(index)).collect()
    }
}

#[cfg(test)]
impl FromIterator<AttemptDeadline> for OpenDeadlines {
    fn from_iter<I: IntoIterator<Item = AttemptDeadline>>(deadlines: I) -> Self {
        Self(deadlines.into_iter().map(Some).collect())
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
        let there = |ms| AttemptDeadline::Remote(start + ms * MS, DeadlineExtension::default());
        let mut deadlines: OpenDeadlines =
            [AttemptDeadline::Local(control.clone()), there(100), there(100), there(300)]
                .into_iter()
                .collect();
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
