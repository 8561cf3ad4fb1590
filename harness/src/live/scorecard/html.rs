//! Renders the scorecard as a web page, with a row for each scenario and a column for each client.

use std::fmt::Write as _;

use quick_xml::escape::escape;

use super::{Cell, Scorecard, Status, footnote};
use crate::live::scenario::SCENARIOS;

const PAGE_START: &str = "\
    <!doctype html><html lang=en><meta charset=utf-8><title>Scorecard</title><style>\
    body{font:14px system-ui,sans-serif;margin:2em;color:#222}\
    table{border-collapse:collapse}\
    td,th{border:1px solid #ccc;padding:.3em .6em;text-align:left;vertical-align:top}\
    td.passed{background:#e6f4ea}\
    td.failed{background:#fdecc8}\
    td.none{color:#777}\
    small{color:#555}\
    </style><h1>Scorecard</h1>";

/// Renders the scorecard as a standalone page. Its cells link to their timelines.
#[must_use]
pub(crate) fn html(card: &Scorecard) -> String {
    let mut out = PAGE_START.to_owned();
    let _ = write!(
        out,
        "<p>{}; {}; {}; at least {} runs for each cell; {}.</p>",
        escape(&card.nodes),
        escape(&card.shape),
        card.describe_guards(),
        card.runs,
        escape(&card.harness)
    );

    out.push_str("<table>");
    write_header_row(card, &mut out);
    write_scenario_rows(card, &mut out);
    out.push_str("</table></html>\n");
    out
}

fn write_header_row(card: &Scorecard, out: &mut String) {
    out.push_str("<tr><th>scenario</th>");
    for client in &card.clients {
        let versions = client.versions.join(", ");
        let _ = write!(
            out,
            "<th>{}<br><small>{}</small></th>",
            escape(client.name()),
            escape(&versions)
        );
    }
    out.push_str("</tr>");
}

fn write_scenario_rows(card: &Scorecard, out: &mut String) {
    for scenario in SCENARIOS {
        let _ = write!(
            out,
            "<tr><th title=\"{}\">{}{}</th>",
            escape(scenario.fault),
            scenario.name,
            footnote(scenario)
        );
        for client in &card.clients {
            match client.cell(scenario) {
                Some(cell) => write_cell(cell, out),
                None => out.push_str("<td class=none>–</td>"),
            }
        }
        out.push_str("</tr>");
    }
}

/// Writes a cell's result as a link to its timeline, followed by the command that repeats it.
fn write_cell(cell: &Cell, out: &mut String) {
    let class = match cell.status() {
        Status::Passed => "passed",
        Status::Failed => "failed",
        Status::Untested => "none",
    };
    let _ = write!(out, "<td class={class} title=\"{}\">", escape(tooltip(cell)));

    let text = escape(cell.text());
    let _ = match &cell.timeline {
        Some(timeline) => write!(out, "<a href=\"{}\">{text}</a>", escape(timeline)),
        None => write!(out, "{text}"),
    };
    let _ = write!(
        out,
        "<details><summary><small>repeat</small></summary><code>{}</code></details></td>",
        escape(&cell.replay)
    );
}

/// Describes all findings of a cell, including those that were too rare to appear in its text.
fn tooltip(cell: &Cell) -> String {
    let mut text = cell.replay.clone();
    for finding in &cell.found {
        let _ = write!(
            text,
            "\n{} in {} of {} runs: {}",
            finding.problem, finding.seen, cell.runs, finding.story
        );
    }

    if let Some(why_untested) = &cell.unknown {
        let _ = write!(text, "\n{why_untested}");
    }
    text
}
