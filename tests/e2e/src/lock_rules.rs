//! Linearizability checker for the lock grants of a test: [`check_grants`].
//!
//! A lock is linearizable if each grant and each release can be assigned a linearization point such
//! that only one client holds the lock at a time. Fencing tokens give the order of the grants, so
//! such points exist if and only if no client was still holding a lock after another client had
//! acquired that lock with a higher token.
//!
//! A general search for an order does not scale: the checker of stateright 0.31 needs 0.6 GB of
//! memory for 1000 grants, growing quadratically, and an hour produces more than 10 000. The tests
//! compare this rule against that checker.
//!
//! A client takes the timestamp before it checks whether it still holds its lock. The result was
//! therefore valid at that time even if the process was suspended in between, so a suspension never
//! excuses a violation.

use std::collections::BTreeMap;

use crate::lock_log::Grant;

/// Grants that violate an invariant.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LockFault<'a> {
    /// Two grants have the same token.
    #[error("a fencing token was used twice: {0}; {1}")]
    RepeatedToken(&'a Grant, &'a Grant),
    /// The second grant was requested after the first was granted, but has a lower token.
    #[error("a later fencing token is smaller: {0}; {1}")]
    SmallerToken(&'a Grant, &'a Grant),
    /// Two clients held a lock at the same time.
    #[error("two clients held a lock concurrently: {0}; {1}")]
    HeldTwice(&'a Grant, &'a Grant),
    /// A register had seen a higher token while a client still held the lock.
    #[error("a fencing token was rejected although its client held the lock: {0}")]
    RefusedHolder(&'a Grant),
}

/// Checks the grants of a test, given in any order.
///
/// # Errors
///
/// The first violation.
pub fn check_grants(grants: &[Grant]) -> Result<(), LockFault<'_>> {
    let refused = |grant: &&Grant| grant.refused.is_some_and(|refused| refused < grant.held_until);
    if let Some(grant) = grants.iter().find(refused) {
        return Err(LockFault::RefusedHolder(grant));
    }
    let mut by_token: Vec<_> = grants.iter().collect();
    by_token.sort_by_key(|grant| grant.token);
    check_tokens(&by_token)?;
    let mut last_holders = BTreeMap::<&str, &Grant>::new();
    for grant in by_token {
        // Among the grants with lower tokens, the one whose hold ended last.
        let last = last_holders.entry(&grant.lock).or_insert(grant);
        if last.token < grant.token && last.held_until > grant.granted {
            return Err(LockFault::HeldTwice(last, grant));
        }
        if grant.held_until > last.held_until {
            *last = grant;
        }
    }
    Ok(())
}

/// Checks that tokens are unique and increasing. All locks share one token sequence.
fn check_tokens<'a>(by_token: &[&'a Grant]) -> Result<(), LockFault<'a>> {
    if let Some([a, b]) = by_token.array_windows().find(|[a, b]| a.token == b.token) {
        return Err(LockFault::RepeatedToken(a, b));
    }
    let Some(mut last_asked) = by_token.first() else { return Ok(()) };
    for grant in by_token {
        if grant.granted < last_asked.asked {
            return Err(LockFault::SmallerToken(grant, last_asked));
        }
        if grant.asked > last_asked.asked {
            last_asked = grant;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

    use super::*;
    use crate::Draw;
    use crate::lock_log::LockHistory;

    /// The violation in the logs of two clients.
    fn fault(one: &str, two: &str) -> String {
        let mut history = LockHistory::default();
        history.add("one", one);
        history.add("two", two);
        check_grants(&history.grants).err().map(|fault| fault.to_string()).unwrap_or_default()
    }

    #[test]
    fn faults_in_logs_are_found() {
        let one = "10 asks a\n20 granted 5\n30 holds\n40 holds\n50 released\n";
        // The client requests the lock early, and acquires it after the other client. Its log ends
        // there, so the final outcome is unknown.
        assert_eq!(fault(one, "15 asks a\n45 granted 6\n46 holds\n"), "");
        assert_eq!(fault(one, "15 asks a\n41 failed timeout\n41 asks a\n"), "");
        // Another lock may be held at the same time, even with a lower token.
        assert_eq!(fault(one, "15 asks b\n25 granted 4\n35 holds\n"), "");

        assert!(fault(one, "51 asks b\n60 granted 5\n").contains("used twice"));
        for lock in ["a", "b"] {
            let smaller = fault(one, &format!("51 asks {lock}\n60 granted 4\n"));
            assert!(smaller.contains("is smaller"), "{smaller}");
        }
        for token in [4, 6] {
            let both = fault(one, &format!("15 asks a\n35 granted {token}\n36 holds\n"));
            assert!(both.contains("concurrently"), "{token}: {both}");
        }

        let late = "10 asks a\n20 granted 5\n30 holds\n40 refused\n";
        assert_eq!(fault(&format!("{late}41 lost\n"), ""), "");
        let refused = fault(&format!("{late}41 holds\n42 refused\n"), "");
        assert!(refused.contains("although its client held the lock"), "{refused}");
    }

    /// A lock with increasing tokens.
    #[derive(Clone, Debug, Default)]
    struct LockModel {
        held: Option<u64>,
        last: u64,
    }

    /// A lock operation, with its fencing token.
    #[derive(Clone, Debug)]
    enum Step {
        Acquire(u64),
        Release(u64),
    }

    impl SequentialSpec for LockModel {
        type Op = Step;
        type Ret = bool;

        fn invoke(&mut self, step: &Step) -> bool {
            let (is_right, held, last) = match *step {
                Step::Acquire(token) => {
                    (self.held.is_none() && token > self.last, Some(token), token)
                }
                Step::Release(token) => (self.held == Some(token), None, self.last),
            };
            if is_right {
                *self = Self { held, last };
            }
            is_right
        }
    }

    /// Generates a random history in which three clients each acquire a lock once or twice, with
    /// tokens that may be slightly out of order. Returns the grants, and whether a search finds a
    /// linearization.
    fn random_history(draw: &mut Draw) -> (Vec<Grant>, bool) {
        let mut tester = LinearizabilityTester::new(LockModel::default());
        let (mut grants, mut next_steps) = (BTreeMap::<u64, Grant>::new(), [0; 3]);
        let mut last_tokens = [0; 3];
        let mut clients: Vec<_> = (0..14).map(|_| draw.below(3) as usize).collect();
        // A lock that is held at the end is lost at some later time.
        let is_held = |client: &usize| clients.iter().filter(|one| *one == client).count() % 4 == 2;
        clients.extend((0..3).filter(is_held).collect::<Vec<_>>());
        for (time, client) in (1..).zip(clients) {
            let token = last_tokens[client];
            match next_steps[client] {
                0 => {
                    // Usually the next token.
                    let mut free = (1..).filter(|token| !grants.contains_key(token));
                    let token = free.nth(draw.below(8).saturating_sub(5) as usize).unwrap();
                    last_tokens[client] = token;
                    grants.insert(token, Grant { token, asked: time, ..Grant::default() });
                    tester.on_invoke(client, Step::Acquire(token)).unwrap();
                }
                1 => {
                    grants.get_mut(&token).unwrap().granted = time;
                    tester.on_return(client, true).unwrap();
                }
                2 => {
                    grants.get_mut(&token).unwrap().held_until = time;
                    tester.on_invoke(client, Step::Release(token)).unwrap();
                }
                _ => drop(tester.on_return(client, true).unwrap()),
            }
            next_steps[client] = (next_steps[client] + 1) % 4;
        }
        // Whether a client's last request was granted is unknown.
        grants.retain(|_, grant| grant.granted > 0);
        (grants.into_values().collect(), tester.is_consistent())
    }

    #[test]
    fn checker_agrees_with_a_linearization_search() {
        let (mut draw, mut counts) = (Draw(29), [0; 2]);
        for _ in 0..5000 {
            let (grants, is_linearizable) = random_history(&mut draw);
            let checked = check_grants(&grants);
            assert_eq!(checked.is_ok(), is_linearizable, "{checked:?}: {grants:#?}");
            counts[usize::from(is_linearizable)] += 1;
        }
        assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
    }
}
