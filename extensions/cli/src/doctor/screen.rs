//! Formats a verdict for people. Without `--verbose`, details are dropped until it fits on a screen.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::verdict::{Cause, Health, Verdict};
use crate::output::{join_limited, pluralize, truncate};

/// A screen has 24 rows, and the last one says that `doctor` has failed.
const MAX_ROWS: usize = 23;
const MAX_TEXT_CHARS: usize = 1000;
/// A shortened finding keeps this much of its text, even in a narrow terminal.
const MIN_TEXT_CHARS: usize = 40;
const MAX_ROOTS: usize = 3;
const MAX_CONSEQUENCES: usize = 4;
/// Further causes are only counted, even if they are problems.
const MAX_CAUSES: usize = 10;

/// Each level also drops what the levels before it drop.
#[derive(Clone, Copy, Eq, PartialEq, PartialOrd)]
enum Brevity {
    Verbose,
    /// One line for the passed checks, and no remedies for consequences.
    Folded,
    /// One row for each of a few consequences, and for each unrelated notice.
    Short,
    /// One line for all unrelated notices.
    Minimal,
}

/// `width` is that of the terminal, which wraps longer lines.
pub(super) fn render(verdict: &Verdict, width: usize, is_verbose: bool) -> Vec<String> {
    let at = |brevity| Screen { brevity, width, lines: Vec::new() }.render(verdict);
    if is_verbose {
        return at(Brevity::Verbose);
    }
    let mut attempts = [Brevity::Folded, Brevity::Short].into_iter().map(at);
    attempts.find(|lines| rows(lines, width) <= MAX_ROWS).unwrap_or_else(|| at(Brevity::Minimal))
}

pub(super) fn rows(lines: &[String], width: usize) -> usize {
    lines.iter().map(|line| line.chars().count().div_ceil(width)).sum()
}

/// Each finding, followed by its remedy unless the next finding has the same remedy.
pub(super) fn with_remedies(findings: &[Finding], indent: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, finding) in findings.iter().enumerate() {
        lines.push(line(finding, indent, MAX_TEXT_CHARS));
        if findings.get(index + 1).is_none_or(|next| next.remedy != finding.remedy) {
            lines.extend(remedy(finding, indent));
        }
    }
    lines
}

fn line(finding: &Finding, indent: &str, max_chars: usize) -> String {
    let Finding { check, id, .. } = finding;
    let text = truncate(&finding.text, max_chars);
    match finding.remedy {
        None => format!("✓ {check}: {text}"),
        Some(_) if finding.is_ignored => format!("- {check}: {text} [{id}, ignored]"),
        Some(_) if finding.is_problem => format!("{indent}✗ {check}: {text} [{id}]"),
        Some(_) => format!("{indent}! {check}: {text} [{id}]"),
    }
}

fn remedy(finding: &Finding, indent: &str) -> Option<String> {
    let remedy = finding.remedy.as_ref().filter(|_| !finding.is_ignored)?;
    Some(format!("{:1$}    → {2}", "", indent.chars().count(), truncate(remedy, MAX_TEXT_CHARS)))
}

const NESTED: &str = "  ↳ ";

struct Screen {
    brevity: Brevity,
    width: usize,
    lines: Vec<String>,
}

impl Screen {
    fn render(mut self, verdict: &Verdict) -> Vec<String> {
        self.lines.push(truncate(&verdict.headline(), MAX_TEXT_CHARS));
        let mut omitted = Vec::new();
        for (index, cause) in verdict.causes.iter().enumerate() {
            let is_major = index == 0 || cause.health() == Health::Unhealthy;
            match self.brevity {
                Brevity::Short | Brevity::Minimal if index >= MAX_CAUSES => {
                    omitted.extend(cause.findings());
                }
                Brevity::Short if !is_major => {
                    cause.roots.iter().for_each(|root| self.shortened(root, ""));
                    omitted.extend(&cause.consequences);
                }
                Brevity::Minimal if !is_major => omitted.extend(cause.findings()),
                _ => self.cause(cause),
            }
        }

        match self.brevity {
            Brevity::Verbose | Brevity::Folded => {
                self.lines.extend(with_remedies(&verdict.ignored, ""));
            }
            Brevity::Short => {
                verdict.ignored.iter().for_each(|finding| self.shortened(finding, ""))
            }
            Brevity::Minimal => omitted.extend(&verdict.ignored),
        }
        self.count(omitted, "");
        self.passed(verdict);
        self.lines
    }

    fn cause(&mut self, Cause { roots, consequences }: &Cause) {
        if self.brevity >= Brevity::Short {
            let shown = roots.iter().take(MAX_ROOTS);
            self.lines.extend(shown.map(|root| line(root, "", MAX_TEXT_CHARS)));
            self.count(roots.iter().skip(MAX_ROOTS).collect(), "");
            self.lines.extend(roots.first().and_then(|root| remedy(root, "")));
            for finding in consequences.iter().take(MAX_CONSEQUENCES) {
                self.shortened(finding, NESTED);
            }
            return self.count(consequences.iter().skip(MAX_CONSEQUENCES).collect(), NESTED);
        }

        self.lines.extend(with_remedies(roots, ""));
        if self.brevity == Brevity::Verbose {
            self.lines.extend(with_remedies(consequences, NESTED));
        } else {
            self.lines
                .extend(consequences.iter().map(|finding| line(finding, NESTED, MAX_TEXT_CHARS)));
        }
    }

    fn shortened(&mut self, finding: &Finding, indent: &str) {
        let frame = line(finding, indent, 1).chars().count() - 1;
        let max_chars = self.width.saturating_sub(frame).clamp(MIN_TEXT_CHARS, MAX_TEXT_CHARS);
        self.lines.push(line(finding, indent, max_chars));
    }

    fn count(&mut self, omitted: Vec<&Finding>, indent: &str) {
        if !omitted.is_empty() {
            let ids = Vec::from_iter(BTreeSet::from_iter(omitted.iter().map(|finding| finding.id)));
            let count = omitted.len();
            self.lines.push(format!("{indent}… and {count} more [{}]", join_limited(&ids, 6)));
        }
    }

    fn passed(&mut self, verdict: &Verdict) {
        if self.brevity == Brevity::Verbose {
            return self.lines.extend(with_remedies(&verdict.passed, ""));
        }
        // A check can pass for one subject and fail for another.
        let mut checks = BTreeSet::from_iter(verdict.passed.iter().map(|finding| finding.check));
        for finding in verdict.causes.iter().flat_map(Cause::findings).chain(&verdict.ignored) {
            checks.remove(finding.check);
        }
        let cluster = verdict.passed.iter().find(|finding| finding.check == "cluster");
        let cluster =
            cluster.map(|finding| format!("; {}", truncate(&finding.text, MAX_TEXT_CHARS)));
        self.lines.push(format!(
            "✓ {} passed (see `--verbose`){}",
            pluralize(checks.len(), "check"),
            cluster.unwrap_or_default()
        ));
    }
}
