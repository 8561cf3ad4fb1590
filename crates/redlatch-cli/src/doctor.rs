//! The subcommand `doctor`, which checks the nodes and prints the result as a table or as JSON.
//!
//! The library runs the checks. Each *diagnostic* names a problem, its severity, and what to do.

use redlatch::{ClockReading, HealthReport, NodeHealth, Problem, Severity};
use serde::{Serialize, Serializer};

use crate::args::DoctorArgs;
use crate::config::Settings;
use crate::document::VERSION;
use crate::exit::{Exit, Failure};
use crate::output;

/// The maximum width of the table, in characters. A very long word can exceed it.
const MAX_TABLE_WIDTH: usize = 100;
/// The minimum width of the table's last column, in characters.
const MIN_TEXT_WIDTH: usize = 40;
/// The spaces between two columns.
const GAP: &str = "  ";
/// The placeholder for the node name if a problem concerns all nodes.
const ALL_NODES: &str = "(all)";

/// The JSON output of `doctor`.
#[derive(Serialize)]
struct Document<'a> {
    version: u32,
    /// The path of the configuration file; null if there is none.
    config: Option<String>,
    key_prefix: &'a str,
    nodes: Vec<NodeDocument<'a>>,
    diagnostics: &'a [Diagnostic<'a>],
}

#[derive(Serialize)]
struct NodeDocument<'a> {
    node: &'a str,
    /// Name and version of the server; null if the node does not report them.
    server: Option<&'a str>,
    /// The node's median response time, in microseconds; null if the node did not reply.
    latency_us: Option<u64>,
    /// How far the node's clock is ahead of this machine's; null if the node does not report its
    /// time.
    clock_ahead_us: Option<i64>,
    /// The maximum measurement error of `clock_ahead_us`; null if that field is null.
    clock_uncertainty_us: Option<u64>,
}

#[derive(Serialize)]
struct Diagnostic<'a> {
    /// The affected node; null if the problem concerns all nodes.
    node: Option<&'a str>,
    /// A stable name, such as `has_replicas`.
    kind: &'static str,
    /// `warning`, `unknown` or `advice`.
    #[serde(serialize_with = "serialize_severity")]
    severity: Severity,
    message: String,
    hint: String,
}

/// Checks the nodes.
pub(crate) async fn doctor(args: DoctorArgs) -> Result<Exit, Failure> {
    let mut settings = Settings::load(&args.common)?.with_ttl(args.ttl);
    // The report has this warning.
    settings.node_log = None;
    let report = settings.connect().await?.check_health(settings.options()).await?;
    let diagnostics = diagnostics(&report, settings.is_local());

    let text = if args.json {
        output::json(&document(&settings, &report, &diagnostics))?
    } else {
        format!("{}\n\n{}", settings.origin(), table(&report, &diagnostics))
    };
    output::print(&text)?;

    let has_only_advice =
        diagnostics.iter().all(|diagnostic| diagnostic.severity == Severity::Advice);
    Ok(if has_only_advice { Exit::Done } else { Exit::Problems })
}

/// Returns the problems in the report.
///
/// If there are several nodes, all on this machine (`is_local`) and all without persistence, they
/// count as a test setup. A test setup gets one piece of advice instead of a persistence warning
/// for each node.
fn diagnostics(report: &HealthReport, is_local: bool) -> Vec<Diagnostic<'_>> {
    let is_test_setup = is_local && has_only_volatile_nodes(report);

    let mut diagnostics = Vec::new();
    for diagnostic in &report.diagnostics {
        let problem = &diagnostic.problem;
        if is_test_setup && *problem == Problem::NotPersistent {
            continue;
        }

        diagnostics.push(Diagnostic {
            node: diagnostic.node.as_deref(),
            kind: problem.kind(),
            severity: problem.severity(),
            message: problem.to_string(),
            hint: problem.hint(),
        });
    }

    if is_test_setup {
        diagnostics.push(test_setup_advice());
    }
    diagnostics
}

/// Returns `true` if several nodes replied, and all of them lack persistence.
fn has_only_volatile_nodes(report: &HealthReport) -> bool {
    let problems = report.diagnostics.iter().map(|diagnostic| &diagnostic.problem);
    let volatile = problems.filter(|problem| **problem == Problem::NotPersistent).count();
    let responsive = report.nodes.iter().filter(|node| node.latency.is_some()).count();
    responsive > 1 && volatile == responsive
}

fn test_setup_advice() -> Diagnostic<'static> {
    Diagnostic {
        node: None,
        kind: "test_nodes",
        severity: Severity::Advice,
        message: "these nodes are good for tests only: they are all on this machine, and forget locks when they restart"
            .to_owned(),
        hint: "in production, use separate machines, with `appendonly yes` and `appendfsync always` or a restart guard"
            .to_owned(),
    }
}

/// Builds the JSON output.
fn document<'a>(
    settings: &'a Settings,
    report: &'a HealthReport,
    diagnostics: &'a [Diagnostic<'a>],
) -> Document<'a> {
    let micros =
        |duration: std::time::Duration| duration.as_micros().try_into().unwrap_or(u64::MAX);
    let nodes = report.nodes.iter().map(|node| NodeDocument {
        node: &node.node,
        server: node.server.as_deref(),
        latency_us: node.latency.map(micros),
        clock_ahead_us: node.clock.map(|clock| clock.ahead_us),
        clock_uncertainty_us: node.clock.map(|clock| micros(clock.uncertainty)),
    });

    Document {
        version: VERSION,
        config: settings.path.as_ref().map(|path| path.display().to_string()),
        key_prefix: settings.key_prefix.as_deref().unwrap_or_default(),
        nodes: nodes.collect(),
        diagnostics,
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn serialize_severity<S: Serializer>(
    severity: &Severity,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(severity_name(*severity))
}

const fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Warning => "warning",
        Severity::Unknown => "unknown",
        Severity::Advice => "advice",
    }
}

/// One row of the table.
struct Row<'a> {
    node: &'a str,
    severity: &'static str,
    /// The paragraphs of the last column.
    paragraphs: Vec<String>,
}

/// Creates the header, a row for each problem, and one for each node without problems.
fn rows<'a>(report: &'a HealthReport, diagnostics: &'a [Diagnostic<'a>]) -> Vec<Row<'a>> {
    let paragraphs = vec!["PROBLEM, AND WHAT TO DO".to_owned()];
    let mut rows = vec![Row { node: "NODE", severity: "STATE", paragraphs }];

    for node in &report.nodes {
        let problems = problem_rows(diagnostics, Some(&node.node));
        if problems.is_empty() {
            rows.push(Row {
                node: &node.node,
                severity: "ok",
                paragraphs: vec![describe_healthy_node(node)],
            });
        }
        rows.extend(problems);
    }

    rows.extend(problem_rows(diagnostics, None));
    rows
}

/// Creates a row for each problem of `node`. `None` selects the problems that concern all nodes.
fn problem_rows<'a>(diagnostics: &[Diagnostic<'_>], node: Option<&'a str>) -> Vec<Row<'a>> {
    let mut rows = Vec::new();
    for diagnostic in diagnostics.iter().filter(|diagnostic| diagnostic.node == node) {
        rows.push(Row {
            node: node.unwrap_or(ALL_NODES),
            severity: severity_name(diagnostic.severity),
            paragraphs: vec![diagnostic.message.clone(), format!("→ {}", diagnostic.hint)],
        });
    }
    rows
}

/// Describes a node without problems.
fn describe_healthy_node(node: &NodeHealth) -> String {
    let mut text = node.server.as_deref().unwrap_or("a server").to_owned();
    if let Some(latency) = node.latency {
        text += &format!(", answers in {:.1} ms", latency.as_secs_f64() * 1e3);
    }
    if let Some(ClockReading { ahead_us, uncertainty }) = node.clock {
        let ahead_ms = ahead_us / 1000;
        let uncertainty_ms = uncertainty.as_secs_f64() * 1e3;
        text += &format!(", clock {ahead_ms:+} ms from ours (± {uncertainty_ms:.1} ms)");
    }
    text
}

/// Formats the rows in three columns, and wraps the text of the last column.
fn table(report: &HealthReport, diagnostics: &[Diagnostic<'_>]) -> String {
    let rows = rows(report, diagnostics);

    let node_width = rows.iter().map(|row| row.node.chars().count()).max().unwrap_or_default();
    let severity_width = rows.iter().map(|row| row.severity.len()).max().unwrap_or_default();
    let indent = node_width + GAP.len() + severity_width + GAP.len();
    let text_width = MAX_TABLE_WIDTH.saturating_sub(indent).max(MIN_TEXT_WIDTH);
    let line_break = format!("\n{}", " ".repeat(indent));
    // Keep each word whole, so that users can copy a setting such as `maxmemory-policy`.
    let wrapping = textwrap::Options::new(text_width)
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);

    let mut table = String::new();
    for Row { node, severity, paragraphs } in &rows {
        let lines: Vec<_> =
            paragraphs.iter().flat_map(|text| textwrap::wrap(text, &wrapping)).collect();
        let text = lines.join(&line_break);
        table += &format!("{node:node_width$}{GAP}{severity:severity_width$}{GAP}{text}\n");
    }
    table
}
