//! The chart of docs/bench.md: each client's speed with healthy nodes, and with one hung node.

use std::fmt::Write as _;

use crate::record::Run;
use crate::report::{Figure, figure, figures};
use crate::scenario::Scenario;

const WIDTH: usize = 640;
/// The left edge of the bars, and their maximum length.
const LEFT: usize = 210;
const LONGEST: f64 = 330.0;
const ROW: usize = 26;

/// Clients with their names and styles, from top to bottom.
const CLIENTS: [(&str, &str, &str); 9] = [
    ("raw-1t", "redis-rs alone, without a lock", "raw"),
    ("ours-fenced", "Redlatch", "ours"),
    ("ours-plain", "Redlatch without fences", "ours"),
    ("rslock", "rslock 0.10.0", "other"),
    ("npm", "Redlatch in Node", "ours"),
    ("node-redlock", "node-redlock 5", "other"),
    ("redlock-rs", "redlock 2.0.0 (Rust)", "other"),
    ("redlock-py", "redlock-py 1.0.8", "other"),
    ("pottery", "pottery 3.0.1", "other"),
];

/// The style of the docs' other pictures, for light and dark mode.
const STYLE: &str = "\
text{fill:#1f2328}.t{font-weight:600}.s{fill:#59636e;font-size:12px}.raw{fill:#8b949e}.ours{fill:#c2410c}.other{fill:#3f73b8}
@media(prefers-color-scheme:dark){text{fill:#f0f6fc}.s{fill:#9198a1}.ours{fill:#f0733a}.other{fill:#6a9fe0}}";

/// One half of the chart.
struct Panel {
    title: &'static str,
    scenario: &'static str,
    figure: Figure,
    label: fn(f64) -> String,
}

const PANELS: [Panel; 2] = [
    Panel {
        title: "Locks a second, for 64 workers with a lock each (longer is better)",
        scenario: "many",
        figure: figures::rate,
        label: |rate| format!("{rate:.0}"),
    },
    Panel {
        title: "Uncontended lock and unlock while one of five servers hangs (shorter is better)",
        scenario: "hung1",
        figure: figures::p50,
        label: |micros| match micros / 1_000.0 {
            short if short < 10.0 => format!("{short:.2} ms"),
            long => format!("{long:.0} ms"),
        },
    },
];

/// Renders the chart as SVG.
///
/// # Errors
/// If the chart cannot be drawn.
pub fn svg(run: &Run) -> Result<String, String> {
    let panel_height = 36 + ROW * CLIENTS.len();
    let height = PANELS.len() * (panel_height + 16) + 16;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" \
         font-family=\"ui-sans-serif,system-ui,sans-serif\" font-size=\"14\">\n<style>{STYLE}</style>\n"
    );
    for (number, panel) in PANELS.iter().enumerate() {
        draw(run, panel, number * (panel_height + 16), &mut out)?;
    }
    let machine = quick_xml::escape::minimal_escape(&run.machine);
    text(&mut out, "s", 0, height - 6, &format!("{machine}. Made by `just bench`."));
    out.push_str("</svg>\n");
    Ok(out)
}

fn draw(run: &Run, panel: &Panel, top: usize, out: &mut String) -> Result<(), String> {
    let scenario: Scenario = panel.scenario.parse()?;
    text(out, "t", 0, top + 16, panel.title);
    let value = |client| figure(run, scenario, client, panel.figure).map(|ratio| ratio.median);
    let values = CLIENTS.map(|(client, ..)| value(client));
    let most = values.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
    for (row, ((client, name, class), value)) in CLIENTS.iter().zip(values).enumerate() {
        let y = top + 46 + ROW * row;
        text(out, "", 0, y, name);
        let Some(value) = value else {
            let was_tried =
                run.records.iter().any(|it| it.subject == *client && it.scenario == scenario);
            text(out, "s", LEFT, y, if was_tried { "no lock in time" } else { "not measured" });
            continue;
        };
        let width = (LONGEST * value / most).max(2.0) as usize;
        let bar = y - 12;
        let _ = writeln!(
            out,
            "<rect class=\"{class}\" x=\"{LEFT}\" y=\"{bar}\" width=\"{width}\" height=\"15\" rx=\"2\"/>"
        );
        text(out, "", LEFT + width + 6, y, &(panel.label)(value));
    }
    Ok(())
}

fn text(out: &mut String, class: &str, x: usize, y: usize, text: &str) {
    let _ = writeln!(out, "<text class=\"{class}\" x=\"{x}\" y=\"{y}\">{text}</text>");
}
