//! Each test changes a valid history so that it violates exactly one rule.

mod availability;
mod conservation;
mod events;
mod exclusion;
mod invalidation;
mod results;
mod state;
mod twins;

use std::time::Duration;

use super::{Rule, check};
use crate::history::*;

const WORK: Duration = Duration::from_millis(100);
/// The rules for load balancing do not apply, so one provider may serve all requests.
const CALL: Contract = Contract { targets: Targets::Listed, ..Contract::CALL };

/// A request every 100 ms for 20 s, each of which these providers serve.
fn served_by(providers: &[ProviderId], contract: Contract) -> History {
    let request = |id| {
        let started = WORK * (id as u32 + 1);
        let ended = Some(started + WORK);
        let execution = |&provider| Execution {
            provider,
            started,
            ended,
            is_complete: true,
            ..Execution::default()
        };
        let receipt = |&provider| Receipt { request: Some(id), provider };
        let receipts = providers.iter().map(receipt).collect();
        let outcome = Outcome { receipts, items: contract.items.into(), ..Outcome::ok() };
        let executions = providers.iter().map(execution).collect();
        Request {
            id,
            started,
            returned: ended.zip(Some(outcome)),
            executions,
            ..Request::default()
        }
    };
    History { requests: (0..200).map(request).collect(), ..History::new(contract) }
}

fn calls() -> History {
    served_by(&[1], CALL)
}

/// The providers serve the requests in turn.
fn balanced() -> History {
    let mut history = served_by(&[0], Contract::CALL);
    (0..history.requests.len()).for_each(|id| history.move_to(id, id % PROVIDERS));
    history
}

fn multicasts(targets: Targets, providers: &[ProviderId]) -> History {
    served_by(providers, Contract { targets, ..CALL })
}

/// `p0` publishes, and the caller receives everything.
fn events() -> History {
    let mut history = multicasts(Targets::Subscribers, &[0]);
    let publisher = Process { provider: Some(0), started: Time::ZERO };
    let received = Vec::from_iter(history.requests.iter().map(|it| (it.started, it.id)));
    history.publications.extend(received.iter().map(|&(at, request)| Publication {
        request,
        publisher,
        at,
    }));
    history.subscriptions.push(Subscription { received, ..Subscription::default() });
    history
}

impl History {
    /// Adds a fault of `p0` just as the first request starts, which runs there.
    fn under(mut self, kind: FaultKind) -> Self {
        self.faults.push(Fault::new(kind, vec![0], WORK));
        if !self.requests[0].executions.iter().any(|it| it.provider == 0) {
            self.move_to(0, 0);
        }
        self
    }

    /// Adds a fault that affects no provider.
    fn beside(mut self, kind: FaultKind) -> Self {
        self.faults.push(Fault::new(kind, Vec::new(), WORK));
        self
    }

    fn move_to(&mut self, id: RequestId, provider: ProviderId) {
        self.requests[id].executions[0].provider = provider;
        self.outcome(id).receipts[0].provider = provider;
    }

    fn outcome(&mut self, id: RequestId) -> &mut Outcome {
        &mut self.requests[id].returned.as_mut().unwrap().1
    }

    fn fail(&mut self, ids: impl IntoIterator<Item = RequestId>) {
        ids.into_iter().for_each(|id| *self.outcome(id) = Outcome::failed(None, "failed"));
    }

    fn delay(&mut self, id: RequestId, delay: Duration) {
        self.requests[id].returned.as_mut().unwrap().0 += delay;
    }
}

#[track_caller]
fn assert_rejects(rule: Rule, valid: &History, change: impl FnOnce(&mut History)) {
    let violated = |history| Vec::from_iter(check(history).into_iter().map(|(rule, _)| rule));
    let mut changed = valid.clone();
    change(&mut changed);
    assert_eq!(violated(valid), []);
    assert_eq!(violated(&changed), [rule]);
}
