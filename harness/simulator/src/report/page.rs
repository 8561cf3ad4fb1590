//! Builds `timeline.html` for one run (a [`Case`]), as a single self-contained file.
//!
//! The style, the scripts and the run's history as JSON replace placeholders in a template. If the
//! history is too long for a page, `excerpt` selects the events to show.

use serde_json::json;

use super::excerpt::Excerpt;
use super::{Axis, Case, Effect, Fault, Occurrences};
use crate::check::Violation;

/// The maximum size of a page. Only events are dropped to fit, so a page with very long strings can
/// exceed the limit.
pub const MAX_PAGE_BYTES: usize = 300_000;

const EVENT_SEPARATOR: &str = ",\n";

const TEMPLATE: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
/// The page's scripts, in dependency order.
const SCRIPTS: [&str; 3] = [
    include_str!("page/history.mjs"),
    include_str!("page/timeline.mjs"),
    include_str!("page/page.mjs"),
];

/// Returns the timeline of a case as one self-contained HTML page. If the history is long, the page
/// drops events to fit into 300 kB. It keeps the events around the violation, or else the part with
/// the most faults.
#[must_use]
pub fn timeline_html(case: &Case) -> String {
    // The scripts are concatenated into one scope, so strip their imports.
    let is_not_import = |line: &&str| !line.starts_with("import ");
    let script: Vec<&str> =
        SCRIPTS.iter().flat_map(|script| script.lines()).filter(is_not_import).collect();
    let page =
        TEMPLATE.replace("/* page.css */", STYLE).replace("/* page.mjs */", &script.join("\n"));

    let history = json(case, MAX_PAGE_BYTES.saturating_sub(page.len()));
    // Escape `<`, so that no string can close the script element.
    page.replace("/* history */", &history.replace('<', "\\u003c"))
}

/// Returns the timeline's data as JSON, for another page that calls `show` or `draw` in `page/`.
#[must_use]
pub fn timeline_json(case: &Case) -> String {
    json(case, MAX_PAGE_BYTES)
}

/// Returns the JSON for the page's scripts, with as many events as fit into `max_bytes`.
fn json(case: &Case, max_bytes: usize) -> String {
    let history = case.history.to_json_lines();
    let lines: Vec<&str> = history.lines().collect();

    // Estimate the metadata's size with an empty excerpt: the metadata contains two counts from the
    // real excerpt, which is not selected yet.
    let available_bytes = max_bytes.saturating_sub(metadata(case, &Excerpt::default()).len());
    let event_sizes = lines.iter().map(|line| line.len() + EVENT_SEPARATOR.len());
    let excerpt = Excerpt::select(case, event_sizes, available_bytes);

    let metadata = metadata(case, &excerpt);
    let shown: Vec<&str> =
        excerpt.indices().filter_map(|index| lines.get(index).copied()).collect();
    // The events are JSON text already, so the object around them is assembled by hand.
    format!("{{{metadata},\n\"events\":[\n{}\n]}}", shown.join(EVENT_SEPARATOR))
}

/// Returns everything except the events, as the members of a JSON object.
fn metadata(case: &Case, excerpt: &Excerpt) -> String {
    let shape = &case.shape;
    let report = json!({
        "tier": case.tier,
        "title": case.title,
        "seed": case.seed.map(|seed| format!("{seed:#x}")),
        "commit": case.commit,
        "replay": case.replay,
        "proven": case.proven,
        "nodes": shape.nodes,
        "clients": shape.clients,
        "resources": shape.resources,
        "majority": shape.majority,
        "guarded": shape.guarded,
        "faults": shape.faults.iter().map(fault_json).collect::<Vec<_>>(),
        "axis": match case.axis {
            Axis::Time => "time",
            Axis::Steps => "steps",
        },
        "violation": case.violation.as_ref().map(violation_json),
        "problems": case.problems.iter().map(problem_json).collect::<Vec<_>>(),
        "story": case.story,
        // The number of leading events that only provide context: the state before the window that
        // the page shows.
        "standing": excerpt.context.len(),
        "left_out": excerpt.omitted,
    });

    // Strip the braces, so that the caller can add the events.
    let object = report.to_string();
    object[1..object.len() - 1].to_owned()
}

fn violation_json(violation: &Violation) -> serde_json::Value {
    json!({
        "invariant": violation.invariant.to_string(),
        "rule": violation.invariant.rule(),
        "time_ns": violation.time,
        "client": violation.client,
        "story": violation.story,
    })
}

fn problem_json(problem: &Occurrences) -> serde_json::Value {
    json!({
        "name": problem.name,
        "is_warning": problem.is_warning,
        "example": violation_json(&problem.example),
        "repeats": problem.repeats,
    })
}

fn fault_json(fault: &Fault) -> serde_json::Value {
    let effect = match fault.effect {
        Effect::Stops => "stops",
        Effect::Moment => "moment",
        Effect::Lasts => "lasts",
    };
    json!({ "who": fault.targets, "text": fault.text, "effect": effect })
}
