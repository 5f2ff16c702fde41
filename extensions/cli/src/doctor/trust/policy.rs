//! Checks that all members enforce the same access policy.

use std::collections::BTreeMap;

use nebula::trust::{PolicyMode, PolicyStatus};

use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::output::join_limited;
use crate::survey::ClusterSnapshot;

pub(crate) fn check_policy(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    // The names of the members, by the description of their policy, which may be "no policy".
    let mut holders = BTreeMap::<String, Vec<&str>>::new();
    let mut policies = Vec::new();
    let mut unknown = Vec::new();
    for response in &snapshot.responses {
        match response.report.as_ref().map(|report| &report.trust) {
            Ok(Some(status)) => {
                holders.entry(describe(status.policy.as_ref())).or_default().push(&response.name);
                policies.extend(&status.policy);
            }
            Ok(None) | Err(_) => unknown.push(&response.name),
        }
    }

    // A cluster in which neither a member nor the CLI has a policy gets no finding.
    let cli_policy = snapshot.cli.as_ref().and_then(|cli| cli.status.policy.as_ref());
    if policies.is_empty() && cli_policy.is_none() {
        return Vec::new();
    }

    if holders.len() > 1 {
        let each =
            holders.iter().map(|(policy, names)| format!("{policy} on {}", join_limited(names, 8)));
        let text = format!("the nodes differ: {}", Vec::from_iter(each).join("; "));
        let remedy = "copy the same `policy.toml` into the certificate directory of each node";
        return vec![problem(FindingId::PolicyDiffers, text, remedy)];
    }
    if holders.is_empty() {
        return Vec::new();
    }

    // All members that have responded agree. `None` means that none of them has a policy.
    let common = policies.first().copied();
    let mut text = format!("all nodes have {}", describe(common));
    if !unknown.is_empty() {
        text += &format!(", except perhaps {}", join_limited(&unknown, 8));
    }
    let mut findings = vec![if common.is_some_and(|policy| policy.mode == PolicyMode::Audit) {
        let remedy = "set `mode = \"deny\"` once the audit log shows no legitimate action";
        notice(FindingId::PolicyAuditOnly, text, remedy)
    } else {
        passed("policy", text)
    }];

    if snapshot.cli.is_some() && cli_policy != common {
        let text = format!("this CLI has {}, unlike the nodes", describe(cli_policy));
        let remedy = "give its certificate directory the same `policy.toml`; it decides which \
            providers the CLI calls";
        findings.push(notice(FindingId::PolicyNotInCli, text, remedy));
    }
    findings
}

fn describe(policy: Option<&PolicyStatus>) -> String {
    let describe =
        |policy: &PolicyStatus| format!("the policy {} ({})", policy.fingerprint, policy.mode);
    policy.map_or_else(|| "no policy".to_owned(), describe)
}
