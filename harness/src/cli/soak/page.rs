//! Renders the report of the `soak` command as Markdown, with a function for each section.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::SystemTime;

use super::{CheckTotals, Failure, Round, Totals, Verdict};
use crate::check::Situation;
use crate::live::count;

/// The maximum number of rounds in the table. Longer runs show evenly spaced rounds.
const MAX_ROWS: usize = 20;
const SECONDS_PER_MINUTE: u64 = 60;
const SECONDS_PER_HOUR: f64 = 3600.0;

const INTRODUCTION: &str = "\
# Long runs

`redlatch-harness soak --for 2h` runs the checks of Redlatch again and again, with new seeds each time, and writes this page. The model
checker is not among them: it tries everything, so once is enough.
";

const CHECKS: &str = "
## Checks

The last two columns say what a check gets through in a second of this machine. That is why there is a simulator.

| check | runs | hours tested | locks granted | faults | locks a second | faults a second |
| --- | --: | --: | --: | --: | --: | --: |
";

const NEAR_MISSES: &str = "
## Near misses

What came about in simulated runs, and in how many of them. A lock that is careless in one of these situations has two holders, blocks
others, or lets old data win. Clocks and nodes were also worse than Redlatch promises to withstand; then only fencing tokens must hold.

| situation | runs |
| --- | --: |
";

const OVER_TIME: &str = "
## Over time

A combination is the set of situations above that came about in one run. As long as new ones appear, the runs differ from those before.

| minutes | runs | locks granted | faults | combinations | failures |
| --: | --: | --: | --: | --: | --: |
";

pub(super) fn markdown(totals: &Totals, commit: Option<&str>) -> String {
    let mut out = INTRODUCTION.to_owned();
    write_verdict(totals, commit, &mut out);
    write_checks(&totals.checks, &mut out);
    write_faults(&totals.checks, &mut out);
    write_near_misses(totals, &mut out);
    write_rounds(&totals.rounds, &mut out);
    out
}

fn write_verdict(totals: &Totals, commit: Option<&str>, out: &mut String) {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let (day, _) = now.split_once('T').unwrap_or_default();
    let verdict = match totals.verdict() {
        Verdict::Valid => "no failure".to_owned(),
        Verdict::Unknown => "unknown".to_owned(),
        Verdict::Violation => count(totals.failures.len(), "failure"),
    };
    let minutes =
        totals.rounds.last().map_or(0, |round| round.elapsed.as_secs() / SECONDS_PER_MINUTE);
    let commit = commit.map(|commit| format!(", commit {commit}")).unwrap_or_default();

    let _ = writeln!(out, "\n**{minutes} minutes on {day}{commit}: {verdict}.**");
    for (check, why) in totals.unknown_checks() {
        let _ = writeln!(out, "\n- {check}: no run proved anything: {why}");
    }
    for Failure { description, replay } in &totals.failures {
        let _ = writeln!(out, "\n- {description}. Repeat it: `{replay}`");
    }
}

fn write_near_misses(totals: &Totals, out: &mut String) {
    out.push_str(NEAR_MISSES);
    for situation in Situation::ALL {
        let mut runs = 0;
        for (combination, run_count) in &totals.situations {
            if combination.contains(situation) {
                runs += run_count;
            }
        }
        let _ = writeln!(out, "| {} | {runs} |", situation.about().trim_end_matches('.'));
    }
}

fn write_rounds(rounds: &[Round], out: &mut String) {
    // Step backwards from the last round, so that it is always shown.
    let step = rounds.len().div_ceil(MAX_ROWS).max(1);
    let mut shown: Vec<_> = rounds.iter().rev().step_by(step).collect();
    shown.reverse();

    out.push_str(OVER_TIME);
    for round in shown {
        let _ = writeln!(out, "{}", format_round(round));
    }
}

fn write_checks(checks: &BTreeMap<String, CheckTotals>, out: &mut String) {
    out.push_str(CHECKS);
    for (name, CheckTotals { runs, wall_time, tested_seconds, grants, faults, .. }) in checks {
        let hours = tested_seconds / SECONDS_PER_HOUR;
        let faults: u64 = faults.values().sum();
        let per_second = |number: u64| number as f64 / wall_time.as_secs_f64();
        let _ = writeln!(
            out,
            "| {name} | {runs} | {hours:.1} | {grants} | {faults} | {:.1} | {:.1} |",
            per_second(*grants),
            per_second(faults),
        );
    }
}

/// Writes the table of fault counts, with a row for each kind and a column for each check.
fn write_faults(checks: &BTreeMap<String, CheckTotals>, out: &mut String) {
    let names: Vec<&str> = checks.keys().map(String::as_str).collect();
    let _ = writeln!(out, "\n## Faults\n\n| fault | {} |", names.join(" | "));
    let _ = writeln!(out, "| --- |{}", " --: |".repeat(names.len()));

    let kinds: BTreeSet<&str> =
        checks.values().flat_map(|check| check.faults.keys().copied()).collect();
    for kind in kinds {
        let format_cell =
            |check: &CheckTotals| check.faults.get(kind).map_or("–".to_owned(), u64::to_string);
        let cells: Vec<String> = checks.values().map(format_cell).collect();
        let _ = writeln!(out, "| {kind} | {} |", cells.join(" | "));
    }
}

pub(super) fn format_round(round: &Round) -> String {
    let Round { elapsed, runs, grants, faults, combinations, failures } = round;
    let minutes = elapsed.as_secs() / SECONDS_PER_MINUTE;
    format!("| {minutes} | {runs} | {grants} | {faults} | {combinations} | {failures} |")
}
